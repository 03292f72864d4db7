//! Acquisition with busy, hung, dead or refusing members.

use std::time::Duration;

use leasehold::composite::QuorumLock;
use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{Coordinator, ErrorKind};
use leasehold_core::backend::LockBackend;
use leasehold_testkit::hooks::HookedBackend;
use leasehold_testkit::is_busy;
use tokio::time::Instant;

use super::fixture::*;

#[tokio::test(start_paused = true)]
async fn invalid_member_sets_are_rejected() {
    let members = Members::paused(4);
    let coordinators = members.coordinators(TTL).await;
    let set = |labels: [&'static str; 3], coordinators: [&Coordinator; 3]| {
        QuorumLock::new(labels.into_iter().zip(coordinators.map(Clone::clone)), "x")
    };

    let a = &coordinators[0];
    let b = &coordinators[1];
    let c = &coordinators[2];
    let sibling = a.to_builder().connect().await.unwrap();

    let bad = [
        (QuorumLock::new([("a", a.clone()), ("b", b.clone())], "x"), "at least 3"),
        (QuorumLock::new(Vec::<(&str, Coordinator)>::new(), "x"), "members, but got 0"),
        (set(["a", "b", "a"], [a, b, c]), "two members have the label \"a\""),
        (set(["a", "b", "c"], [a, b, a]), "members \"a\" and \"c\" use the same service"),
        (set(["a", "b", "c"], [a, b, &sibling]), "members \"a\" and \"c\" use the same service"),
    ];
    for (set, says) in bad {
        let error = set.unwrap_err();
        assert_eq!((error.kind(), error.name()), (ErrorKind::InvalidArgument, Some("x")), "{error}");
        assert!(error.to_string().contains(says), "{error}");
    }

    let error = QuorumLock::new(["a", "b", "c"].into_iter().zip(coordinators.clone()), "a\0").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidName, "{error}");

    let lock = QuorumLock::new(["d", "c", "b", "a"].into_iter().zip(coordinators), "x").unwrap();
    assert_eq!((lock.majority(), lock.labels().collect::<Vec<_>>()), (3, vec!["a", "b", "c", "d"]));
}

/// Checks the lock's `safe_deadline` for different numbers of members without a safe deadline.
#[tokio::test(start_paused = true)]
async fn safe_deadline_requires_all_majorities_to_overlap_in_a_safe_member() {
    for (members, unsafe_members, is_safe) in
        [(3, 0, true), (3, 1, false), (4, 1, true), (4, 2, false), (5, 0, true), (5, 1, false)]
    {
        let mut coordinators = Vec::new();
        for at in 0..members {
            let service = MemoryService::with_tokio_time();
            let mut capabilities = service.backend().capabilities();
            if at < unsafe_members {
                capabilities.safe_deadline = false;
                capabilities.min_ttl = secs(1);
            }
            coordinators.push(
                builder_for(HookedBackend::new(service.backend(), capabilities)).connect().await.unwrap(),
            );
        }

        let capabilities = Contender::over(coordinators).lock.capabilities();
        assert_eq!(capabilities.safe_deadline, is_safe, "{unsafe_members} of {members}");
        assert!(!capabilities.durable_tokens);
        assert_eq!(capabilities.min_ttl >= secs(1), unsafe_members > 0);
    }
}

#[tokio::test(start_paused = true)]
async fn holder_acquires_and_releases_all_members() {
    for count in [3, 4, 5] {
        let members = Members::paused(count);
        let one = members.contender().await;
        let other = members.contender().await;

        let guard = one.lock_all().await;
        assert_eq!(held(&guard), vec![true; count], "members beyond the majority are acquired too");
        assert!(guard.is_held());
        assert!(is_busy(other.lock.try_lock().await));

        let max_wait = millis(1234);
        let start = Instant::now();
        assert!(is_busy(other.lock.try_lock_for(max_wait).await));
        assert!(start.elapsed() >= max_wait && start.elapsed() <= max_wait + SLACK);

        guard.release().await.unwrap();
        members.assert_no_leftovers().await;

        let sum = other.lock.with(|held| async move { u32::from(held.is_held()) + 1 }).await.unwrap();
        assert_eq!(sum, 2);
        members.assert_no_leftovers().await;
    }
}

/// A hung minority does not delay an uncontended lock, and delays a busy one by one member timeout.
#[tokio::test(start_paused = true)]
async fn hung_minority_does_not_block_locking() {
    for (count, hung) in [(3, vec![0]), (3, vec![2]), (5, vec![0, 1]), (5, vec![1, 4])] {
        let members = Members::paused(count);
        let one = members.contender().await;
        let other = members.contender().await;
        hung.iter().for_each(|at| members.0[*at].pause());

        let start = Instant::now();
        let guard = one.lock.lock().await.unwrap();
        assert!(start.elapsed() <= SLACK, "{hung:?} of {count}: {:?}", start.elapsed());
        let alive: Vec<_> = (0..count).map(|at| !hung.contains(&at)).collect();
        assert_eq!(held(&guard), alive);

        // All responsive members are held, which is enough to report contention.
        assert!(is_busy(other.lock.try_lock().await));
        assert!(start.elapsed() <= SLACK, "{hung:?} of {count}: {:?}", start.elapsed());

        let waiting = tokio::spawn(async move { other.lock.lock().await });
        tokio::time::sleep(MEMBER_TIMEOUT * 2).await;
        let start = Instant::now();
        guard.release().await.unwrap();
        assert!(
            start.elapsed() <= MEMBER_TIMEOUT + SLACK,
            "the release waited too long for hung members: {:?}",
            start.elapsed()
        );

        let guard = soon(waiting).await.unwrap().unwrap();
        assert!(start.elapsed() <= MEMBER_TIMEOUT + SLACK, "{hung:?} of {count}: {:?}", start.elapsed());

        // After the members resume, each pending entry is either held or withdrawn.
        hung.iter().for_each(|at| members.0[*at].resume());
        members.until_entries(&vec![1; count]).await;
        wait_until_idle().await;
        assert_eq!(held(&guard), vec![true; count]);

        guard.release().await.unwrap();
        members.assert_no_leftovers().await;
    }
}

/// Without a responsive majority, a non-blocking attempt fails and releases the members it
/// acquired.
#[tokio::test(start_paused = true)]
async fn hung_majority_returns_unavailable_not_busy() {
    for (count, hung) in [(3, 2), (4, 2), (5, 3), (3, 3)] {
        let members = Members::paused(count);
        let one = members.contender().await;
        members.0.iter().take(hung).for_each(MemoryService::pause);
        let start = Instant::now();
        let error = one.lock.try_lock().await.unwrap_err();
        assert_eq!((error.kind(), error.name()), (ErrorKind::Unavailable, Some("x")), "{error}");
        assert!(error.to_string().contains("member \"1\" did not answer in time"), "{error}");
        assert!(start.elapsed() <= MEMBER_TIMEOUT * 2 + SLACK, "{:?}", start.elapsed());
        assert_eq!(members.entries(), vec![0; count], "released before the call returned");

        let max_wait = millis(3210);
        let start = Instant::now();
        let error = one.lock.try_lock_for(max_wait).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(start.elapsed() <= max_wait + SLACK, "the timeout covers all members: {:?}", start.elapsed());
        members.assert_no_leftovers().await;

        // Without a timeout, the caller waits for the members to resume.
        let waiting = one.spawn_lock();
        tokio::time::sleep(TTL * 2).await;
        assert!(!waiting.is_finished());
        members.0.iter().for_each(MemoryService::resume);
        soon(waiting).await.unwrap().release().await.unwrap();
        members.assert_no_leftovers().await;
    }
}

/// The acquisition does not wait for a slow member. The member joins when it replies.
#[tokio::test(start_paused = true)]
async fn slow_member_is_acquired_in_the_background() {
    let members = Members::paused(3);
    let one = members.contender().await;
    let slow = millis(1500);
    inject(&members.0[1], Operation::Enqueue, Fault::Delay(slow));
    let start = Instant::now();
    let guard = one.lock.lock().await.unwrap();
    assert!(start.elapsed() <= SLACK, "{:?}", start.elapsed());
    assert_eq!(held(&guard), [true, false, true]);
    tokio::time::sleep(slow + SLACK).await;
    assert_eq!(held(&guard), [true; 3], "a late grant still counts");
    guard.release().await.unwrap();
    members.assert_no_leftovers().await;
}

/// The acquisition fails immediately if permanent errors make a majority impossible.
#[tokio::test(start_paused = true)]
async fn closed_members_do_not_count_towards_the_majority() {
    let members = Members::paused(3);
    let one = members.contender().await;
    one.coordinators[0].shutdown(Duration::ZERO).await.unwrap();
    let guard = one.lock_all().await;
    assert_eq!(held(&guard), [false, true, true]);
    guard.release().await.unwrap();
    one.coordinators[2].shutdown(Duration::ZERO).await.unwrap();
    for error in [one.lock.lock().await.unwrap_err(), one.lock.try_lock().await.unwrap_err()] {
        assert_eq!(error.kind(), ErrorKind::Closed, "{error}");
        assert!(error.to_string().contains("member \"1\""), "{error}");
    }
    members.assert_no_leftovers().await;
}

/// A member that is lost before the majority is complete does not count.
#[tokio::test(start_paused = true)]
async fn member_lost_while_acquiring_does_not_count_towards_the_majority() {
    let members = Members::paused(3);
    let one = members.contender().await;

    let session = one.session(0);
    let first = members.0[0].clone();
    members.0[2].pause();
    members.0[1].on_call(move |call| {
        if call.operation == Operation::Enqueue {
            // Revoke the first member's grant before the second member grants.
            first.expire_session(&session);
            return Fault::DelayReply(millis(100));
        }
        Fault::None
    });

    let tried = one.lock.try_lock().await;
    let error = tried.expect_err("one member is left");
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");

    members.0[1].clear_on_call();
    members.0[2].resume();
    let guard = soon(one.lock.lock()).await.unwrap();
    assert!(guard.is_held());

    guard.release().await.unwrap();
    members.assert_no_leftovers().await;
}

/// A release succeeds if enough members confirm. Otherwise the error lists each failed member.
#[tokio::test(start_paused = true)]
async fn release_error_names_each_failed_member() {
    let members = Members::paused(3);
    let one = members.contender().await;
    let guard = one.lock_all().await;
    members.0[1].pause();
    let start = Instant::now();
    guard.release().await.unwrap();
    assert!(start.elapsed() <= MEMBER_TIMEOUT + SLACK, "{:?}", start.elapsed());
    assert_eq!(members.entries(), [0, 1, 0], "the hung member still has its entry");
    members.0[1].resume();
    members.assert_no_leftovers().await;

    let guard = one.lock_all().await;
    let held = guard.held();
    members.0[0].pause();
    members.0[2].pause();
    let start = Instant::now();
    let error = guard.release().await.unwrap_err();
    assert!(start.elapsed() <= REQUEST_TIMEOUT + SLACK, "{:?}", start.elapsed());
    let named = ["1", "2", "3"].map(|label| error.detail().contains(&format!("member {label:?}")));
    assert_eq!(named, [true, false, true], "{error}");
    assert!(!held.is_held());
    assert_eq!(error.kind(), ErrorKind::Indeterminate);
    members.0[0].resume();
    members.0[2].resume();
    members.assert_no_leftovers().await;
}
