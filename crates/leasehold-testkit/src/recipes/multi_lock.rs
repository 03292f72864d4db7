//! The conformance suite for the multi-lock, with all members on the same service.
//!
//! The workspace's tests cover members on different services. These cases prove:
//!
//! * Members are always waited for in the order of label, namespace and name, so overlapping sets
//!   do not deadlock.
//! * Each member is exclusive and has an increasing fencing token, looked up by label and name.
//! * A failed attempt releases all members before returning.
//! * A single deadline covers all members.
//! * Acquiring, waiting and releasing are cancel safe.
//! * When a member is lost, it is reported by name and the work is dropped. The remaining members
//!   stay held until they are released.
//! * A member lost during the acquisition is acquired again, after the later members are released.
//! * The shutdown of any member's coordinator triggers the cancellation token.
//! * Empty sets, duplicate members and invalid names are refused before any request.

use std::time::{Duration, Instant};

use leasehold_core::composite::{CompositeHeld, MultiLock};
use leasehold_core::config::Namespace;
use leasehold_core::{Coordinator, ErrorKind, LossReason};

use super::table;
use crate::fixture::{
    ExclusionChecker, Fixture, SHORT_TIMEOUT, TEST_TIMEOUT, acquire_and_release, assert_fails,
    assert_lost_with_session, assert_timed_out, granted, joined, soon, spawn,
};
use crate::is_busy;
use crate::polls::{poll_counts, poll_times};
use crate::recipes::helpers::spawn_lock;

table! {
    locking_in_opposite_orders_does_not_deadlock
    a_ring_of_overlapping_sets_does_not_deadlock
    members_are_identified_by_label_namespace_and_name
    acquisition_is_all_or_nothing
    a_large_set_only_holds_earlier_members_while_it_waits
    failing_to_lock_one_member_releases_the_others
    one_timeout_covers_all_members
    lock_and_release_can_be_dropped_at_every_poll
    losing_one_member_loses_the_multi_lock
    losing_one_member_cancels_the_work
    a_member_lost_while_waiting_is_reacquired
    shutting_down_one_coordinator_asks_the_holder_to_stop
    invalid_member_sets_are_rejected
}

/// Returns a multi-lock of the named mutexes, all with the same label.
fn multi_lock_of(coordinator: &Coordinator, names: &[&str]) -> MultiLock {
    names.iter().fold(MultiLock::new(), |multi, name| multi.member("service", coordinator.mutex(name)))
}

async fn locking_in_opposite_orders_does_not_deadlock(fixture: Fixture) {
    const ROUNDS: usize = 20;
    let one = fixture.coordinator().await;
    let two = fixture.coordinator().await;
    let checkers = [ExclusionChecker::default(), ExclusionChecker::default()];

    let rounds = |multi: MultiLock| {
        let checkers = checkers.clone();
        spawn(async move {
            for _ in 0..ROUNDS {
                let guard = multi.lock().await.expect("locked");
                assert_eq!(guard.members().iter().map(|m| m.name()).collect::<Vec<_>>(), ["left", "right"]);
                for (checker, member) in checkers.iter().zip(guard.members()) {
                    checker.enter(&member.held().expect("a hold"));
                }
                tokio::task::yield_now().await;
                checkers.iter().for_each(ExclusionChecker::leave);
                guard.release().await.expect("released");
            }
        })
    };

    let tasks =
        [rounds(multi_lock_of(&one, &["left", "right"])), rounds(multi_lock_of(&two, &["right", "left"]))];
    for task in tasks {
        joined("no deadlock", task).await;
    }

    assert_eq!(checkers.map(|checker| checker.hold_count()), [2 * ROUNDS; 2]);
    fixture.wait_until_empty().await;
}

async fn a_ring_of_overlapping_sets_does_not_deadlock(fixture: Fixture) {
    const ROUNDS: usize = 20;
    const NAMES: [&str; 4] = ["a", "b", "c", "d"];
    let checkers: [ExclusionChecker; 4] = Default::default();

    let mut tasks = Vec::new();
    for (left, name) in NAMES.into_iter().enumerate() {
        let right = (left + 1) % NAMES.len();
        let multi = multi_lock_of(&fixture.coordinator().await, &[name, NAMES[right]]);
        let checkers = [left, right].map(|at| (NAMES[at], checkers[at].clone()));

        tasks.push(spawn(async move {
            for _ in 0..ROUNDS {
                let entered = checkers.clone();
                let work = |held: CompositeHeld| async move {
                    for (name, checker) in &entered {
                        checker.enter(&held.member("service", name).and_then(|m| m.held()).expect("a hold"));
                    }
                    tokio::task::yield_now().await;
                    entered.iter().for_each(|(_, checker)| checker.leave());
                };
                multi.with(work).await.expect("done");
            }
        }));
    }

    for task in tasks {
        joined("no deadlock", task).await;
    }
    for checker in checkers {
        assert_eq!(checker.hold_count(), 2 * ROUNDS);
    }
    fixture.wait_until_empty().await;
}

async fn members_are_identified_by_label_namespace_and_name(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let beside = Namespace::parse(&format!("{}-2", coordinator.namespace().as_str())).expect("valid");
    let beside = fixture.connect(coordinator.to_builder().namespace(beside)).await;
    let multi = MultiLock::new()
        .member("b", coordinator.mutex("x"))
        .member("a", beside.mutex("y"))
        .member("a", coordinator.mutex("z"))
        .member("b", coordinator.mutex("w"))
        .member("a", coordinator.mutex("y"));

    let guard = multi.lock().await.expect("locked");
    let members = guard.members();
    let order: Vec<_> = members.iter().map(|m| (m.label(), m.namespace(), m.name())).collect();
    let here = coordinator.namespace();
    let there = beside.namespace();
    assert_eq!(
        order,
        [("a", here, "y"), ("a", here, "z"), ("a", there, "y"), ("b", here, "w"), ("b", here, "x")]
    );

    assert_eq!(guard.member_fencing_token("b", "x"), members[4].fencing_token());
    for (label, name) in [("a", "x"), ("c", "x"), ("a", "y")] {
        assert_eq!(guard.member_fencing_token(label, name), None, "{label} {name} is unknown or ambiguous");
    }

    guard.release().await.expect("released");
    let again = multi.try_lock().await.expect("free");
    assert!(
        members.iter().zip(again.members()).all(|(first, then)| then.fencing_token() > first.fencing_token())
    );
    drop(again);
    fixture.wait_until_empty().await;
}

async fn acquisition_is_all_or_nothing(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let multi = multi_lock_of(&coordinator, &["a", "b", "c"]);

    for busy in ["a", "b", "c"] {
        let held = other.mutex(busy).lock().await.expect("locked");
        assert!(is_busy(multi.try_lock().await), "{busy} is busy");
        assert_eq!(fixture.list_keys().await.len(), 1, "all members are released before the call returns");
        assert!(is_busy(multi.try_lock_for(Duration::ZERO).await));
        assert_eq!(fixture.list_keys().await.len(), 1);
        if busy == "c" {
            assert_timed_out(multi.try_lock_for(SHORT_TIMEOUT).await);
        }

        for name in ["a", "b", "c"].into_iter().filter(|name| *name != busy) {
            drop(soon("given back in the background", other.mutex(name).lock()).await.expect("locked"));
        }
        held.release().await.expect("released");
        fixture.wait_until_empty().await;
    }

    let guard = multi.try_lock().await.expect("free");
    drop(guard);
    fixture.wait_until_empty().await;
}

async fn a_large_set_only_holds_earlier_members_while_it_waits(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let multi = multi_lock_of(&coordinator, &["a", "b", "c", "d", "e", "f"]);
    let busy = other.mutex("c").lock().await.expect("locked");

    let error = multi.try_lock().await.expect_err("busy");
    assert_eq!((error.kind(), error.name()), (ErrorKind::Busy, Some("c")), "{error}");
    assert_eq!(fixture.list_keys().await.len(), 1, "all members are released before the call returns");

    let waiting = spawn(async move { multi.lock().await });
    observer.wait_for_len("c", 2).await;
    for name in ["a", "b"] {
        assert!(is_busy(other.mutex(name).try_lock().await), "{name} stays locked");
    }
    for name in ["d", "e", "f"] {
        acquire_and_release("a later member is released", other.mutex(name).lock()).await;
    }

    busy.release().await.expect("released");
    let guard = granted("all are held", waiting).await;
    guard.release().await.expect("released");
    fixture.wait_until_empty().await;
}

async fn failing_to_lock_one_member_releases_the_others(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let closed = fixture.coordinator().await;
    closed.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    let multi = MultiLock::new()
        .member("1", coordinator.mutex("one"))
        .member("2", closed.mutex("two"))
        .member("3", coordinator.mutex("three"));
    for error in [multi.lock().await.map(drop), multi.try_lock().await.map(drop)] {
        let error = error.expect_err("a member's coordinator is closed");
        assert_eq!((error.kind(), error.name()), (ErrorKind::Closed, Some("two")), "{error}");
        assert!(error.to_string().contains("member \"2\""), "{error}");
        assert!(fixture.list_keys().await.is_empty(), "all members are released before the call returns");
    }
    assert_fails(multi.try_lock_for(TEST_TIMEOUT).await, ErrorKind::Closed);
    fixture.wait_until_empty().await;
}

async fn one_timeout_covers_all_members(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let first = other.mutex("a").lock().await.expect("locked");
    let second = other.mutex("b").lock().await.expect("locked");

    let start = Instant::now();
    let multi = multi_lock_of(&coordinator, &["a", "b"]);
    let waiting = spawn(async move { multi.try_lock_for(SHORT_TIMEOUT).await });
    observer.wait_for_len("a", 2).await;
    first.release().await.expect("released");
    assert_timed_out(joined("the call times out", waiting).await);
    assert!(start.elapsed() >= SHORT_TIMEOUT, "{:?}", start.elapsed());

    observer.wait_for_len("a", 0).await;
    observer.wait_for_len("b", 1).await;
    second.release().await.expect("released");
    fixture.wait_until_empty().await;

    // Each of two waits is shorter than the timeout, but their sum is longer. A timeout per member
    // would grant the lock. On a busy machine, the grant of `b` may overtake the timer, but no time
    // is left for the free member `c`.
    let held = [other.mutex("a").lock().await, other.mutex("b").lock().await];
    let release_slowly = async {
        for guard in held {
            tokio::time::sleep(SHORT_TIMEOUT * 3 / 5).await;
            guard.expect("locked").release().await.expect("released");
        }
    };

    let multi = multi_lock_of(&coordinator, &["a", "b", "c"]);
    // `join!` polls in order, so the deadline is set before the first sleep begins.
    let (outcome, ()) = futures::join!(multi.try_lock_for(SHORT_TIMEOUT), release_slowly);
    assert_timed_out(outcome);
    fixture.wait_until_empty().await;

    let guard = multi_lock_of(&coordinator, &["b", "a"]).try_lock_for(Duration::MAX).await.expect("free");
    guard.release().await.expect("released");
    fixture.wait_until_empty().await;
}

async fn lock_and_release_can_be_dropped_at_every_poll(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let multi = multi_lock_of(&coordinator, &["a", "b", "c"]);
    let same = multi_lock_of(&other, &["c", "b", "a"]);
    let poll_interval = Duration::from_micros(200);

    let probe = || acquire_and_release("the next waiter acquires", same.lock());
    fixture
        .drop_acquisition_at_every_poll(poll_interval, async || multi.lock().await.expect("locked"), probe)
        .await;

    // Another coordinator holds the last member.
    for polls in (1..30).chain([60, 120, 240, 480]) {
        let held = other.mutex("c").lock().await.expect("locked");
        assert!(
            poll_times(multi.lock(), polls, poll_interval).await.is_none(),
            "granted while another holds"
        );
        assert!(poll_times(multi.try_lock_for(TEST_TIMEOUT), polls, poll_interval).await.is_none());
        held.release().await.expect("released");
        probe().await;
    }
    fixture.wait_until_empty().await;

    // `try_lock` finds the last member busy. Also drop it while it releases the earlier members.
    let held = other.mutex("c").lock().await.expect("locked");
    for polls in poll_counts() {
        let tried = poll_times(multi.try_lock(), polls, poll_interval).await;
        for name in ["a", "b"] {
            let mutex = other.mutex(name);
            drop(soon("the acquired members are released", mutex.lock()).await.expect("locked"));
        }
        if let Some(tried) = tried {
            assert!(is_busy(tried), "granted while another holds");
            break;
        }
    }
    held.release().await.expect("released");

    // A release continues after its future is dropped.
    for polls in 1..20 {
        let guard = multi.lock().await.expect("locked");
        if let Some(released) = poll_times(guard.release(), polls, poll_interval).await {
            released.expect("released");
        }
        probe().await;
    }
    fixture.wait_until_empty().await;
}

/// Returns a multi-lock with a member on each of two coordinators.
fn multi_lock_across(one: &Coordinator, two: &Coordinator) -> MultiLock {
    MultiLock::new().member("one", one.mutex("a")).member("two", two.mutex("b"))
}

async fn losing_one_member_loses_the_multi_lock(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let one = fixture.coordinator().await;
    let two = fixture.coordinator().await;
    let other = fixture.coordinator().await;

    let guard = multi_lock_across(&one, &two).lock().await.expect("locked");
    let held = guard.held();
    let lost = guard.lost();
    let stop = guard.cancellation_token();
    assert!(guard.is_held() && !stop.is_cancelled());

    fixture.expire(&two).await;
    let loss = soon("the loss is reported", lost).await.reason();
    let losses: Vec<_> = held.members().iter().map(|member| member.loss_reason()).collect();
    assert_eq!(losses, [None, Some(loss)]);
    assert_lost_with_session(loss);

    assert!(!guard.is_held() && !held.is_held());
    soon("the work is asked to stop", stop.cancelled()).await;
    assert!(held.member("one", "a").expect("a member").is_held(), "the remaining member is still held");
    assert!(is_busy(other.mutex("a").try_lock().await));

    let worked = guard.run_ignoring_stop(async { panic!("no work is begun after a loss") }).await;
    let error = worked.expect_err("lost");
    assert_eq!((error.kind(), error.loss_reason()), (ErrorKind::Lost, Some(loss)));
    assert!(error.to_string().contains("member \"two\""), "{error}");

    let error = guard.release().await.expect_err("a member was lost");
    assert_eq!((error.loss_reason(), error.name()), (Some(loss), Some("b")), "{error}");
    assert!(error.detail().starts_with("member \"two\"") && !error.detail().contains("\"one\""), "{error}");
    assert_eq!(soon("the first loss is kept", held.lost()).await, loss);

    let next = other.mutex("a").try_lock().await.expect("the remaining member was released");
    next.release().await.expect("released");
    fixture.wait_until_empty().await;

    // If nothing was lost, the reason is `Released`.
    let guard = soon("the next sessions", multi_lock_across(&one, &two).lock()).await.expect("locked");
    let held = guard.held();
    guard.release().await.expect("released");
    assert!(!held.is_held());
    assert_eq!(held.lost().await, LossReason::Released);
    fixture.wait_until_empty().await;
}

async fn losing_one_member_cancels_the_work(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let one = fixture.coordinator().await;
    let two = fixture.coordinator().await;
    let multi = multi_lock_across(&one, &two);

    let (begun, beginning) = tokio::sync::oneshot::channel();
    let working = spawn(async move {
        let work = |held| async move {
            begun.send(held).expect("the receiver is alive");
            std::future::pending::<()>().await
        };
        multi.with(work).await
    });
    let held: CompositeHeld = soon("the work begins", beginning).await.expect("begun");
    assert!(held.is_held());

    fixture.expire(&one).await;
    let error = joined("the work is dropped", working).await.expect_err("lost");
    assert_eq!((error.kind(), error.name()), (ErrorKind::Lost, Some("a")), "{error}");
    assert!(error.to_string().contains("member \"one\""), "{error}");
    fixture.wait_until_empty().await;

    let sum = soon("a new session opens", multi_lock_across(&one, &two).with(|_| async { 1 + 1 }))
        .await
        .expect("done");
    assert_eq!(sum, 2);
    fixture.wait_until_empty().await;
}

async fn a_member_lost_while_waiting_is_reacquired(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let loser = fixture.coordinator().await;
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;

    let last = other.mutex("c").lock().await.expect("locked");
    let multi = MultiLock::new()
        .member("service", coordinator.mutex("a"))
        .member("service", loser.mutex("b"))
        .member("service", coordinator.mutex("b2"))
        .member("service", coordinator.mutex("c"));

    let waiting = spawn(async move { multi.lock().await });
    observer.wait_for_len("c", 2).await;
    let behind = spawn_lock(other.mutex("b"));
    observer.wait_for_len("b", 2).await;

    fixture.expire(&loser).await;
    let between = granted("the lost member is granted to the next waiter", behind).await;
    observer.wait_for_len("b", 2).await;

    // Members before the lost member stay held. Later members were released.
    observer.wait_for_len("a", 1).await;
    observer.wait_for_len("c", 1).await;
    acquire_and_release("free", other.mutex("b2").lock()).await;

    last.release().await.expect("released");
    assert!(!waiting.is_finished(), "no guard without the lost member");
    let between_token = between.fencing_token();
    between.release().await.expect("released");

    let guard = granted("all are held", waiting).await;
    assert!(guard.is_held());
    assert!(
        guard.member_fencing_token("service", "b") > Some(between_token),
        "the lost member was acquired again"
    );
    guard.release().await.expect("released");
    fixture.wait_until_empty().await;
}

async fn shutting_down_one_coordinator_asks_the_holder_to_stop(fixture: Fixture) {
    let one = fixture.coordinator().await;
    let two = fixture.coordinator().await;
    let guard = multi_lock_across(&one, &two).lock().await.expect("locked");
    let stop = guard.cancellation_token();
    let shutdown = spawn(async move { two.shutdown(TEST_TIMEOUT).await });
    soon("the work is asked to stop", stop.cancelled()).await;
    assert!(guard.is_held(), "the holder may finish its work");
    guard.release().await.expect("released");
    joined("the shutdown has waited", shutdown).await.expect("nothing is held");
    fixture.wait_until_empty().await;
}

async fn invalid_member_sets_are_rejected(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let again = fixture.coordinator().await;
    let sibling = fixture.connect(coordinator.to_builder()).await;

    let twice = |label, mutex| multi_lock_of(&coordinator, &["a", "one"]).member(label, mutex);
    let bad = [
        (MultiLock::new(), ErrorKind::InvalidArgument, "no members"),
        (twice("service", coordinator.mutex("one")), ErrorKind::InvalidArgument, "listed twice"),
        (twice("service", again.mutex("one")), ErrorKind::InvalidArgument, "listed twice"),
        (
            twice("other", coordinator.mutex("one")),
            ErrorKind::InvalidArgument,
            "listed twice, also as member",
        ),
        (twice("other", sibling.mutex("one")), ErrorKind::InvalidArgument, "listed twice, also as member"),
        (twice("z", coordinator.mutex("\0")), ErrorKind::InvalidName, "member \"z\""),
    ];

    for (multi, kind, says) in bad {
        let errors = [
            multi.lock().await.expect_err(says),
            multi.try_lock().await.expect_err(says),
            multi.try_lock_for(TEST_TIMEOUT).await.expect_err(says),
            multi.with(|_| async {}).await.expect_err(says),
        ];
        for error in errors {
            assert_eq!(error.kind(), kind, "{error}");
            assert!(error.to_string().contains(says), "{error}");
        }
    }

    assert!(fixture.list_keys().await.is_empty(), "no request was sent");
    assert!(!is_busy(twice("service", coordinator.mutex("two")).try_lock().await));
    fixture.wait_until_empty().await;
}
