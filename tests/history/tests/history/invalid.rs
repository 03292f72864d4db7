//! Hand-written invalid histories, each rejected for exactly the expected reasons.

use std::collections::BTreeSet;

use leasehold_core::backend::Mode;
use leasehold_history::ViolationKind::{
    BornStale, GrantedWithoutEntry, LeftBehind, LossNotSignalled, Malformed, NotLinearizable, NotSeen,
    Overtaken, Panicked, Revived, Stuck, TokenNotRising, TokenReused, TryOvertook, TwoHolders,
    UndocumentedError,
};
use leasehold_history::{Call, Checker, EventKind, History, Outcome, RemovalCause, ViolationKind};

use crate::fences::hold_after_pause;
use crate::script::{P, S, Script, X, checker, kinds};

type Case = (&'static str, &'static [ViolationKind], fn(&mut Script));

pub(crate) fn assert_rejected(cases: &[Case]) {
    for (name, expected, write) in cases {
        let mut script = Script::default();
        write(&mut script);
        let report = checker().check(&History::new(script.events.clone()));
        let found = kinds(&checker(), script.events);
        assert_eq!(found, BTreeSet::from_iter(expected.iter().copied()), "{name}\n{report}");
        assert!(report.violations.iter().all(|violation| !violation.events.is_empty()), "{name}\n{report}");
    }
}

#[test]
fn overlapping_holders_are_detected() {
    assert_rejected(&[
        ("two hold a mutex", &[TwoHolders], |s| {
            s.lock("a", 1);
            s.lock("b", 2);
        }),
        ("a reader overlaps a writer", &[TwoHolders], |s| {
            s.lock("a", 1);
            s.lock_as("b", S, 2);
        }),
        ("a writer overlaps a reader", &[TwoHolders], |s| {
            s.lock_as("a", S, 1);
            s.lock("b", 2);
        }),
        ("one permit too many", &[TwoHolders], |s| {
            s.lock_as("a", P, 1);
            s.lock_as("b", Mode::Permits { count: 2, limit: 3, marked: false }, 2);
            s.lock_as("c", P, 3);
        }),
        ("the pause ended long ago", &[TwoHolders], |s| {
            s.lock("a", 1);
            s.pause("a").wait(100).resume("a").wait(500);
            s.lock("b", 2);
        }),
        ("the holder resumes and keeps holding", &[TwoHolders], |s| {
            s.lock("a", 1);
            s.pause("a");
            s.lock("b", 2);
            s.resume("a").wait(500);
            s.lock("c", 3);
        }),
        ("an unrelated process was paused", &[TwoHolders], |s| {
            s.lock("a", 1);
            s.pause("c");
            s.lock("b", 2);
        }),
        ("the deadline is later than the next grant", &[TwoHolders], |s| {
            s.lock_until("a", 1, 1_000);
            s.wait(900);
            s.lock("b", 2);
        }),
        ("the release comes after the next grant", &[TwoHolders], |s| {
            let a = s.lock("a", 1);
            s.lock("b", 2);
            s.release(a);
        }),
        ("a grant without an entry", &[GrantedWithoutEntry], |s| {
            s.entry(1, X).entry_removed(1, RemovalCause::Withdrawn);
            s.lock("a", 2);
            s.quiescent(&[]);
        }),
        ("a grant of an entry that has expired", &[GrantedWithoutEntry], |s| {
            let asked = s.invoke_acquire("a", X);
            s.entry(1, X).entry_removed(1, RemovalCause::Expired).wait(200);
            s.grant(asked, 1);
        }),
    ]);
}

#[test]
fn reused_or_decreasing_tokens_are_detected() {
    assert_rejected(&[
        ("a token is lower than one before", &[TokenNotRising], |s| {
            let a = s.lock("a", 2);
            s.release(a);
            s.lock("b", 1);
        }),
        ("a waiter is granted with a lower token", &[TokenNotRising], |s| {
            let b = s.invoke_acquire("b", X);
            let a = s.lock("a", 2);
            s.release(a);
            s.grant(b, 1);
        }),
        ("a withdrawn entry is granted after its successor", &[TokenNotRising], |s| {
            let b = s.invoke_acquire("b", X);
            s.entry(1, X).entry(2, X).entry_removed(1, RemovalCause::Withdrawn);
            let a = s.lock("a", 2);
            s.release(a);
            s.grant(b, 1);
        }),
        ("the forced removal comes only after the grant", &[Overtaken, TokenNotRising], |s| {
            let b = s.invoke_acquire("b", X);
            s.entry(1, X).entry(2, X);
            let a = s.lock("a", 2);
            s.release(a);
            let b = s.grant(b, 1);
            s.entry_removed(1, RemovalCause::Forced).lost(b);
        }),
        (
            "a cohort passes its turn on long after its entry was removed by force",
            &[GrantedWithoutEntry, TokenNotRising],
            |s| {
                s.entry(1, X).entry(2, X);
                let first = s.lock("a", 1);
                s.entry_removed(1, RemovalCause::Forced).lost(first).wait(100);
                let b = s.lock("b", 2);
                s.release(b);
                let next = s.invoke_acquire("a", X);
                s.grant_turn(next, 1, 1);
            },
        ),
        ("a token is reused", &[TokenReused], |s| {
            let a = s.lock("a", 1);
            s.release(a);
            s.lock("b", 1);
        }),
        ("two readers with one token", &[TokenReused], |s| {
            s.lock_as("a", S, 1);
            s.lock_as("b", S, 1);
        }),
        ("permits with decreasing tokens", &[TokenNotRising], |s| {
            s.lock_as("a", P, 2);
            s.lock_as("b", P, 1);
        }),
        ("two entries with one order", &[TokenReused], |s| {
            s.entry(1, X);
            let lock = "L".into();
            let entry = "another".into();
            s.record("tap", EventKind::EntryCreated { lock, entry, order: 1, position: 2, mode: X });
        }),
        ("an entry with a lower order", &[TokenNotRising], |s| {
            s.entry(2, X).entry_removed(2, RemovalCause::Withdrawn).entry(1, X);
        }),
    ]);
}

#[test]
fn late_or_ignored_loss_signals_are_detected() {
    assert_rejected(&[
        ("a passed deadline is never signalled", &[LossNotSignalled], |s| {
            s.lock_until("a", 1, 100);
            s.wait(500).quiescent(&[]);
        }),
        ("a loss is signalled late", &[LossNotSignalled], |s| {
            let a = s.lock_until("a", 1, 100);
            s.wait(500).lost(a);
        }),
        ("a loss is signalled late after a pause", &[LossNotSignalled], |s| {
            let a = s.lock_until("a", 1, 100);
            s.pause("a").wait(500).resume("a").wait(200).lost(a);
        }),
        ("an expiry is signalled late", &[LossNotSignalled], |s| {
            s.entry(1, X);
            let a = s.lock("a", 1);
            s.entry_removed(1, RemovalCause::Expired).wait(500).lost(a);
        }),
        ("a forced removal is signalled late", &[LossNotSignalled], |s| {
            s.entry(1, X);
            let a = s.lock("a", 1);
            s.entry_removed(1, RemovalCause::Forced).wait(500).lost(a);
        }),
        ("a session is renewed after its deadline", &[Revived], |s| {
            s.live("a", 100).wait(500).live("a", 100);
        }),
        ("a session is renewed after its loss", &[Revived], |s| {
            s.live("a", 100).session_lost("a").live("a", 100);
        }),
        ("a renewal after the deadline keeps nothing", &[Revived, LossNotSignalled], |s| {
            s.lock_until("a", 1, 100);
            s.wait(500).live("a", 1_000).quiescent(&[]);
        }),
        ("granted after the deadline", &[BornStale], |s| {
            s.live("a", 100);
            let asked = s.invoke_acquire("a", X);
            s.wait(500);
            let a = s.grant_in(asked, 1, Some("s"));
            s.lost(a);
        }),
        ("granted by a session that is lost", &[BornStale], |s| {
            s.live("a", 10_000);
            let asked = s.invoke_acquire("a", X);
            s.session_lost("a").wait(100);
            s.grant_in(asked, 1, Some("s"));
        }),
    ]);
}

#[test]
fn fifo_violations_and_leaked_entries_are_detected() {
    assert_rejected(&[
        ("a waiter overtakes its predecessor", &[Overtaken, TokenNotRising], |s| {
            let a = s.invoke_acquire("a", X);
            let b = s.invoke_acquire("b", X);
            s.entry(1, X).entry(2, X);
            let b = s.grant(b, 2);
            s.release(b).entry_removed(2, RemovalCause::Withdrawn);
            s.grant(a, 1);
        }),
        ("a reader overtakes a waiting writer", &[Overtaken], |s| {
            s.entry(1, S).entry(2, X).entry(3, S);
            s.lock_as("a", S, 1);
            s.invoke_acquire("b", X);
            s.lock_as("c", S, 3);
        }),
        ("a small request overtakes a large one", &[Overtaken], |s| {
            let all = Mode::Permits { count: 3, limit: 3, marked: false };
            s.entry(1, P).entry(2, all).entry(3, P);
            s.lock_as("a", P, 1);
            s.invoke_acquire("b", all);
            s.lock_as("c", P, 3);
        }),
        ("the queue is ordered by position, not by token", &[Overtaken], |s| {
            s.entry_at(1, 8, X).entry_at(2, 7, X);
            s.lock("a", 1);
        }),
        ("try_lock waits and is granted", &[TryOvertook], |s| {
            s.entry(1, X);
            let a = s.lock("a", 1);
            let b = s.invoke_try("b");
            s.entry(2, X).release(a).entry_removed(1, RemovalCause::Withdrawn);
            s.grant(b, 2);
        }),
        ("an entry is left", &[LeftBehind], |s| {
            s.entry(1, X);
            let a = s.lock("a", 1);
            s.release(a).quiescent(&[]);
        }),
        ("a cancelled request leaves an entry", &[LeftBehind], |s| {
            let asked = s.invoke_acquire("a", X);
            s.info(asked, "Cancelled").entry(1, X).quiescent(&[]);
        }),
        ("a watch is left", &[LeftBehind], |s| {
            s.quiescent(&["watch of L"]);
        }),
    ]);
}

#[test]
fn stuck_operations_and_undocumented_errors_are_detected() {
    assert_rejected(&[
        ("a waiter is forgotten", &[Stuck], |s| {
            s.invoke_acquire("a", X);
            s.wait(6_000).quiescent(&[]);
        }),
        ("a waiter is forgotten after the fault", &[Stuck], |s| {
            s.invoke_acquire("a", X);
            s.fault(1).wait(60_000).heal(1).wait(6_000).quiescent(&[]);
        }),
        ("a release hangs", &[Stuck], |s| {
            let a = s.lock("a", 1);
            let release = s.invoke("a", Call::Release { hold: a.op });
            s.wait(6_000).ok(release, Outcome::Done);
        }),
        ("an error that makes no sense there", &[UndocumentedError], |s| {
            let asked = s.invoke_acquire("a", X);
            s.fail(asked, "Corrupt");
        }),
        ("an uncertain downgrade reported as a failure", &[UndocumentedError], |s| {
            let a = s.lock("a", 1);
            let downgrade = s.invoke("a", Call::Downgrade { hold: a.op });
            s.fail(downgrade, "Lost");
        }),
        ("an uncertain outcome reported as a failure", &[UndocumentedError], |s| {
            let asked = s.invoke_register_write("a", "one", None);
            s.fail(asked, "Indeterminate");
        }),
        ("a panic", &[Panicked], |s| {
            s.record("a", EventKind::Panicked { message: "index out of bounds".into() });
        }),
    ]);
}

#[test]
fn non_linearizable_registers_are_detected() {
    assert_rejected(&[
        ("an old value is read", &[NotLinearizable], |s| {
            s.register_write("a", "one", 1).register_write("a", "two", 2).register_read("b", 1, "one");
        }),
        ("a value comes and goes", &[NotLinearizable], |s| {
            s.register_write("a", "one", 1);
            let two = s.invoke_register_write("a", "two", None);
            s.info(two, "Indeterminate").register_read("b", 2, "two").register_read("b", 1, "one");
        }),
        ("versions decrease", &[NotLinearizable], |s| {
            s.register_write("a", "one", 5).register_write("a", "two", 4);
        }),
        ("both of two compare-and-sets win", &[NotLinearizable], |s| {
            s.register_write("a", "one", 1);
            let b = s.invoke_register_write("b", "b", Some(1));
            let c = s.invoke_register_write("c", "c", Some(1));
            s.ok(b, Outcome::Written { version: 2 }).ok(c, Outcome::Written { version: 3 });
        }),
        ("a compare-and-set fails without a conflict", &[NotLinearizable], |s| {
            s.register_write("a", "one", 1);
            let b = s.invoke_register_write("b", "b", Some(1));
            s.ok(b, Outcome::VersionDiffers);
        }),
        ("a failed write is visible", &[NotLinearizable], |s| {
            let a = s.invoke_register_write("a", "one", None);
            s.fail(a, "Unavailable").register_read("b", 1, "one");
        }),
        ("an unanswered write takes effect twice", &[NotLinearizable], |s| {
            let a = s.invoke_register_write("a", "one", None);
            s.info(a, "Indeterminate").register_read("b", 1, "one");
            s.register_write("b", "two", 2).register_read("b", 3, "one");
        }),
        ("two readers disagree on the order", &[NotLinearizable], |s| {
            let one = s.invoke_register_write("a", "one", None);
            let two = s.invoke_register_write("b", "two", None);
            s.register_read("c", 1, "one").register_read("c", 2, "two").register_read("d", 1, "one");
            s.ok(one, Outcome::Written { version: 1 }).ok(two, Outcome::Written { version: 2 });
        }),
    ]);
}

#[test]
fn malformed_histories_are_rejected() {
    assert_rejected(&[
        ("an end without a beginning", &[Malformed], |s| {
            s.record("a", EventKind::Fail { op: 9, error: "Closed".into() });
        }),
        ("two ends", &[Malformed], |s| {
            let asked = s.invoke_acquire("a", X);
            s.info(asked, "Cancelled");
            s.grant(asked, 1);
        }),
        ("two operations with the same id", &[Malformed], |s| {
            let call = Call::RegisterRead { register: "V".into() };
            s.record("a", EventKind::Invoke { op: 1, call: call.clone() })
                .record("a", EventKind::Invoke { op: 1, call });
        }),
        ("the outcome of another operation", &[Malformed], |s| {
            let asked = s.invoke_acquire("a", X);
            s.ok(asked, Outcome::Written { version: 1 });
        }),
        ("a release of nothing", &[Malformed], |s| {
            s.invoke("a", Call::Release { hold: 77 });
        }),
        ("a process resumes without a pause", &[Malformed], |s| {
            s.resume("a");
        }),
        ("time runs backwards", &[Malformed], |s| {
            s.invoke_acquire("a", X);
            s.invoke_acquire("b", X);
            s.events[1].at = 1;
        }),
    ]);
}

#[test]
fn check_fails_if_expected_stale_token_rejections_are_missing() {
    let mut script = Script::default();
    let a = script.lock("a", 1);
    script.write(a, 0, 1).release(a);
    let once = checker().expect_stale_rejections(1);
    assert_eq!(kinds(&once, script.events.clone()), BTreeSet::from([NotSeen]));

    let mut script = Script::default();
    let a = script.lock("a", 1);
    let b = hold_after_pause(&mut script, "a", "b", 2);
    script.read(b, 0, 0).stale_read(a);
    let report = once.check(&History::new(script.events));
    report.assert_sound();
    assert_eq!(report.stale_rejections, 1);
}

#[test]
fn violation_lists_the_offending_events() {
    let mut script = Script::default();
    script.lock("a", 1);
    script.lock("b", 2);
    let report = Checker::new().check(&History::new(script.events));
    let [violation] = report.violations.as_slice() else { panic!("{report}") };
    assert_eq!(violation.events.iter().map(|(index, _)| *index).collect::<Vec<_>>(), [1, 3]);
    let text = report.to_string();
    assert!(text.contains("S2 TwoHolders: a ("), "{text}");
    assert!(text.contains("#3 {\"at\":4000000,\"process\":\"b\",\"event\":\"ok\""), "{text}");
    assert!(text.ends_with("1 violation"), "{text}");
}
