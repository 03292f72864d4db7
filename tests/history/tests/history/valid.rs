//! Unusual but valid histories.

use std::time::Duration;

use leasehold_core::backend::Mode;
use leasehold_history::ViolationKind::{Overtaken, TokenNotRising, TryOvertook, TwoHolders};
use leasehold_history::{Call, Checker, EventKind, History, Outcome, RemovalCause};

use crate::script::{P, S, Script, X, checker, kinds};

type Case = (&'static str, fn(&mut Script));

fn assert_accepted(cases: &[Case]) {
    for (name, write) in cases {
        let mut script = Script::default();
        write(&mut script);
        let report = checker().check(&History::new(script.events));
        assert!(report.is_sound(), "{name}\n{report}");
    }
}

#[test]
fn writes_with_lost_replies_are_accepted() {
    assert_accepted(&[
        ("an unanswered write that took effect", |s| {
            let a = s.lock("a", 1);
            s.write(a, 0, 1).write_lost(a, 1, 77).read(a, 2, 77).write(a, 2, 3).verdict(3, 30);
        }),
        ("an unanswered write without effect", |s| {
            let a = s.lock("a", 1);
            s.write(a, 0, 1).write_lost(a, 1, 77).read(a, 1, 10).write(a, 1, 2).verdict(2, 20);
        }),
        ("one of two unanswered writes with the same base took effect", |s| {
            let a = s.lock("a", 1);
            s.write_lost(a, 0, 5).write_lost(a, 0, 6).read(a, 1, 6).verdict(1, 6);
        }),
        ("the later of two holders' unanswered writes took effect", |s| {
            let a = s.lock("a", 1);
            s.write_lost(a, 0, 5).release(a);
            let b = s.lock("b", 2);
            s.read(b, 0, 0).write_lost(b, 0, 5).read(b, 1, 5);
        }),
        ("an unanswered write that only the final read sees", |s| {
            let a = s.lock("a", 1);
            s.write_lost(a, 0, 5).verdict(1, 5);
        }),
        ("a write that never ended because its process was killed", |s| {
            let a = s.lock("a", 1);
            s.invoke_write(a, 0, 5);
            s.kill("a");
            let b = s.lock("b", 2);
            s.read(b, 1, 5).write(b, 1, 2).wait(60_000).quiescent(&[]);
        }),
        ("an unanswered register write that took effect late", |s| {
            s.register_write("a", "one", 1);
            let two = s.invoke_register_write("a", "two", None);
            s.info(two, "Indeterminate").register_read("b", 1, "one").register_read("b", 7, "two");
        }),
        ("an unanswered register write that was overwritten unseen", |s| {
            let one = s.invoke_register_write("a", "one", None);
            s.info(one, "Indeterminate").register_write("b", "two", 9).register_read("a", 9, "two");
        }),
        ("a compare-and-set that lost against an unanswered write", |s| {
            s.register_write("a", "one", 1);
            let two = s.invoke_register_write("a", "two", Some(1));
            s.info(two, "Indeterminate");
            let three = s.invoke_register_write("b", "three", Some(1));
            s.ok(three, Outcome::VersionDiffers).register_read("b", 2, "two");
        }),
        ("register operations that overlap", |s| {
            let one = s.invoke_register_write("a", "one", None);
            let two = s.invoke_register_write("b", "two", None);
            let early = s.invoke_register_read("c");
            let late = s.invoke_register_read("d");
            s.complete_register_read(early, 4, "two").complete_register_read(late, 0, "");
            s.ok(one, Outcome::Written { version: 5 }).ok(two, Outcome::Written { version: 4 });
            s.register_read("c", 5, "one");
        }),
    ]);
}

#[test]
fn legitimate_overlaps_are_accepted() {
    assert_accepted(&[
        ("a paused holder and its successor", |s| {
            let a = s.lock("a", 1);
            s.pause("a");
            let b = s.lock("b", 2);
            s.wait(500).resume("a").wait(20).lost(a).release(b);
        }),
        ("a paused waiter's grant returns after its successor's grant", |s| {
            s.entry(1, X);
            let b = s.invoke_acquire("b", X);
            s.pause("b").entry_removed(1, RemovalCause::Expired).entry(2, X).wait(1_000);
            let a = s.lock("a", 2);
            s.grant(b, 1);
            s.resume("b").release(a);
        }),
        ("the grant of an entry removed by force returns after its successor's grant", |s| {
            let b = s.invoke_acquire("b", X);
            s.entry(1, X).entry(2, X).entry_removed(1, RemovalCause::Forced);
            let a = s.lock("a", 2);
            s.release(a);
            let b = s.grant(b, 1);
            s.lost(b);
        }),
        ("a cohort passes its turn on before it hears that its entry was removed by force", |s| {
            s.entry(1, X).entry(2, X);
            let first = s.lock("a", 1);
            s.entry_removed(1, RemovalCause::Forced);
            let b = s.lock("b", 2);
            let next = s.invoke_acquire("a", X);
            s.release(first);
            let next = s.grant_turn(next, 1, 1);
            s.lost(next).release(b);
        }),
        ("the deadline ends a hold", |s| {
            let a = s.lock_until("a", 1, 100);
            s.wait(120);
            s.lock("b", 2);
            s.lost(a);
        }),
        ("a renewal moves the deadline", |s| {
            let a = s.lock_until("a", 1, 100);
            s.wait(50).live("a", 100).wait(80).live("a", 100);
            s.wait(50).release(a);
            s.lock("b", 2);
        }),
        ("an administrator removed the entry, and the next is granted at once", |s| {
            s.entry(1, X);
            let a = s.lock("a", 1);
            s.entry(2, X).entry_removed(1, RemovalCause::Forced);
            let b = s.lock("b", 2);
            s.lost(a).release(b);
        }),
        ("a killed holder", |s| {
            s.lock("a", 1);
            s.kill("a");
            s.lock("b", 2);
        }),
        ("readers, and a writer that downgrades", |s| {
            let a = s.lock_as("a", S, 1);
            let b = s.lock_as("b", S, 2);
            s.release(a).release(b);
            let w = s.lock("w", 3);
            s.write(w, 0, 1);
            let downgrade = s.invoke("w", Call::Downgrade { hold: w.op });
            let c = s.lock_as("c", S, 4);
            s.ok(downgrade, Outcome::Done).read(c, 1, 10);
        }),
        ("all permits, and no more", |s| {
            let holds = [s.lock_as("a", P, 1), s.lock_as("b", P, 2), s.lock_as("c", P, 3)];
            s.release(holds[1]);
            s.lock_as("d", P, 4);
        }),
        ("readers in any order", |s| {
            let one = s.lock_as("a", S, 1);
            let two = s.lock_as("b", S, 2);
            s.read(two, 0, 0).read(one, 0, 0);
            let three = s.invoke_acquire("c", S);
            let four = s.invoke_acquire("d", S);
            s.grant(four, 4);
            s.grant(three, 3);
        }),
        ("a stale holder is rejected after the new holder has only read", |s| {
            let a = s.lock("a", 1);
            s.pause("a");
            let b = s.lock("b", 2);
            s.read(b, 0, 0).resume("a").stale_read(a).lost(a).write(b, 0, 1);
        }),
        ("a stale holder passes until the new holder's first access", |s| {
            let a = s.lock("a", 1);
            s.pause("a");
            let b = s.lock("b", 2);
            s.resume("a").write(a, 0, 1).lost(a).read(b, 1, 10).write(b, 1, 2);
        }),
    ]);
}

#[test]
fn valid_grant_orders_are_accepted() {
    assert_accepted(&[
        ("FIFO order with a cancelled waiter", |s| {
            let a = s.invoke_acquire("a", X);
            let b = s.invoke_acquire("b", X);
            let c = s.invoke_acquire("c", X);
            s.entry(1, X).entry(2, X).entry(3, X);
            let a = s.grant(a, 1);
            s.info(b, "Cancelled").entry_removed(2, RemovalCause::Withdrawn);
            s.release(a).entry_removed(1, RemovalCause::Withdrawn);
            let c = s.grant(c, 3);
            s.release(c).entry_removed(3, RemovalCause::Withdrawn).quiescent(&[]);
        }),
        ("a small request that still fits", |s| {
            let two = Mode::Permits { count: 2, limit: 3, marked: false };
            s.entry(1, two).entry(2, P).entry(3, P);
            s.lock_as("a", two, 1);
            s.lock_as("b", P, 2);
        }),
        ("try_lock on a free and on a held lock", |s| {
            let a = s.invoke_try("a");
            s.entry(1, X);
            let a = s.grant(a, 1);
            let b = s.invoke_try("b");
            s.ok(b, Outcome::Busy).release(a).entry_removed(1, RemovalCause::Withdrawn).quiescent(&[]);
        }),
        ("a downgrade lets the readers behind it in", |s| {
            s.entry(1, X).entry(2, S);
            let w = s.lock("w", 1);
            let downgrade = s.invoke("w", Call::Downgrade { hold: w.op });
            s.record("tap", EventKind::EntryChanged { lock: "L".into(), entry: "1".into(), mode: S });
            s.lock_as("r", S, 2);
            s.ok(downgrade, Outcome::Done);
        }),
        ("an unconfirmed downgrade has let a reader in", |s| {
            s.entry(1, X).entry(2, S);
            let w = s.lock("w", 1);
            let downgrade = s.invoke("w", Call::Downgrade { hold: w.op });
            s.record("tap", EventKind::EntryChanged { lock: "L".into(), entry: "1".into(), mode: S });
            let r = s.lock_as("r", S, 2);
            s.read(r, 0, 0).info(downgrade, "Lost").lost(w);
        }),
        ("local turns share an entry", |s| {
            let a = s.invoke_acquire("a", X);
            let b = s.invoke_try("a");
            s.entry(1, X);
            let a = s.grant(a, 1);
            s.release(a);
            s.grant_turn(b, 1, 1);
        }),
        ("positions restart after the queue's directory is deleted", |s| {
            s.entry_at(1, 8, X);
            let a = s.lock("a", 1);
            s.release(a).entry_removed(1, RemovalCause::Withdrawn);
            s.entry_at(2, 0, X);
            let b = s.lock("b", 2);
            s.release(b).entry_removed(2, RemovalCause::Withdrawn).quiescent(&[]);
        }),
    ]);
}

#[test]
fn delays_caused_by_faults_are_accepted() {
    assert_accepted(&[
        ("an ongoing fault", |s| {
            let asked = s.invoke_acquire("a", X);
            s.wait(2_000).fault(1).wait(60_000).heal(1).wait(2_000);
            s.grant(asked, 1);
        }),
        ("one fault after the other", |s| {
            let asked = s.invoke_acquire("a", X);
            for fault in 1..20 {
                s.wait(4_000).fault(fault).heal(fault);
            }
            s.grant(asked, 1);
        }),
        ("the holder is paused", |s| {
            let a = s.lock("a", 1);
            let b = s.invoke_acquire("b", X);
            s.pause("a").wait(20_000).resume("a").release(a);
            s.grant(b, 2);
        }),
    ]);
}

#[test]
fn disabled_checks_report_no_violations() {
    let mut script = Script::default();
    let a = script.invoke_acquire("a", X);
    let b = script.invoke_acquire("b", X);
    script.entry(1, X).entry(2, X);
    script.grant(b, 2);
    script.grant(a, 1);
    let history = History::new(script.events);
    let kinds = |checker: Checker| {
        let report = checker.check(&history);
        report.violations.iter().map(|violation| violation.kind).collect::<Vec<_>>()
    };
    assert_eq!(kinds(Checker::new().without_mutual_exclusion().without_order()), [TokenNotRising]);
    let mut strict = kinds(Checker::new());
    strict.sort_unstable();
    assert_eq!(strict, [TwoHolders, TokenNotRising, Overtaken]);
}

/// This can happen after a jump of the service's expiry clock.
#[test]
fn grant_of_expired_entry_may_return_after_the_next_grant() {
    let mut script = Script::default();
    let b = script.invoke_acquire("b", X);
    script.entry(1, X).entry_removed(1, RemovalCause::Expired).entry(2, X);
    let a = script.lock("a", 2);
    script.release(a).entry_removed(2, RemovalCause::Withdrawn);
    let b = script.grant(b, 1);
    script.lost(b);
    let rises = |checker| !kinds(&checker, script.events.clone()).contains(&TokenNotRising);
    assert!(rises(Checker::new().without_mutual_exclusion()));
    assert!(!rises(Checker::new()));
}

/// The successor is granted at the removal, but the event log sees the removal later.
#[test]
fn forced_removal_may_be_logged_late_within_the_allowed_lag() {
    let mut script = Script::default();
    let b = script.invoke_acquire("b", X);
    script.entry(1, X).entry(2, X);
    let a = script.lock("a", 2);
    let b = script.grant(b, 1);
    script.wait(20).entry_removed(1, RemovalCause::Forced).lost(b).release(a);
    let rises = |tap_lag| {
        let checker = Checker::new().event_log_lag(Duration::from_millis(tap_lag));
        !kinds(&checker, script.events.clone()).contains(&TokenNotRising)
    };
    assert!(rises(100));
    assert!(!rises(10));
}

#[test]
fn try_lock_may_read_the_queue_after_creating_its_entry() {
    let tries = |leaves_in_time: bool| {
        let mut script = Script::default();
        script.entry(1, X);
        let a = script.lock("a", 1);
        let b = script.invoke_try("b");
        script.entry(2, X);
        if leaves_in_time {
            script.release(a).entry_removed(1, RemovalCause::Withdrawn);
        }
        script.grant(b, 2);
        History::new(script.events)
    };

    let order = |checker: Checker, history: &History| {
        let violations = checker.check(history).violations.into_iter().map(|violation| violation.kind);
        violations.filter(|kind| matches!(kind, Overtaken | TryOvertook)).collect::<Vec<_>>()
    };
    let later = || Checker::new().without_atomic_try_lock();

    assert_eq!(order(Checker::new(), &tries(true)), [TryOvertook]);
    assert_eq!(order(later(), &tries(true)), []);
    assert_eq!(order(later(), &tries(false)), [Overtaken], "the predecessor is still queued");
}

#[test]
fn try_lock_may_overtake_an_entry_whose_expiry_is_logged_late() {
    let overtakes = |why| {
        let mut script = Script::default();
        let lost = script.entry(1, X).lock("a", 1);
        let b = script.invoke_try("b");
        script.entry(2, X).wait(5).entry_removed(1, why).lost(lost);
        script.grant(b, 2);
        kinds(&Checker::new().event_log_lag(Duration::from_millis(10)), script.events).contains(&TryOvertook)
    };
    assert!(!overtakes(RemovalCause::Expired));
    assert!(overtakes(RemovalCause::Withdrawn), "the predecessor existed when try_lock was called");
}
