//! Histories in which a lock is reassigned before or after its holder's deadline.

use std::collections::BTreeSet;
use std::time::Duration;

use leasehold_core::backend::Mode;
use leasehold_history::RemovalCause::{Expired, Forced, Withdrawn};
use leasehold_history::ViolationKind::{GrantedBeforeDeadline, TokenNotRising, TokenRegressed, TwoHolders};
use leasehold_history::{Call, Checker, History, ViolationKind};

use crate::script::{Hold, P, S, Script, X, checker, kinds};

type Case = (&'static str, &'static [ViolationKind], fn(&mut Script));

/// Grants a new entry to a process whose deadline is a second away.
fn hold(script: &mut Script, process: &'static str, mode: Mode, order: u64) -> Hold {
    let asked = script.live(process, 1_000).invoke_acquire(process, mode);
    script.entry(order, mode).grant_in(asked, order, Some("s"))
}

fn assert_verdicts(checker: &Checker, cases: &[Case]) {
    for (name, expected, write) in cases {
        let mut script = Script::default();
        write(&mut script);
        let report = checker.check(&History::new(script.events.clone()));
        assert_eq!(
            kinds(checker, script.events),
            BTreeSet::from_iter(expected.iter().copied()),
            "{name}\n{report}"
        );
    }
}

#[test]
fn grant_before_the_deadline_is_detected() {
    assert_verdicts(
        &checker().with_safe_deadlines(),
        &[
            ("the holder is running", &[GrantedBeforeDeadline, TwoHolders], |s| {
                let a = hold(s, "a", X, 1);
                s.entry_removed(1, Expired);
                hold(s, "b", X, 2);
                s.lost(a);
            }),
            ("the holder is paused", &[GrantedBeforeDeadline], |s| {
                let a = hold(s, "a", X, 1);
                s.pause("a").wait(900).entry_removed(1, Expired);
                hold(s, "b", X, 2);
                s.wait(200).resume("a").lost(a);
            }),
            ("the holder learns of the expiry first", &[GrantedBeforeDeadline], |s| {
                let a = hold(s, "a", X, 1);
                s.entry_removed(1, Expired).session_lost("a").lost(a).release(a);
                hold(s, "b", X, 2);
            }),
            ("a replaced leader extended the deadline", &[GrantedBeforeDeadline], |s| {
                hold(s, "a", X, 1);
                s.wait(800).live("a", 1_000).pause("a").wait(400).entry_removed(1, Expired);
                hold(s, "b", X, 2);
            }),
            ("a writer follows a reader", &[GrantedBeforeDeadline], |s| {
                hold(s, "a", S, 1);
                s.pause("a").entry_removed(1, Expired);
                hold(s, "b", X, 2);
            }),
            ("the last permit is granted again", &[GrantedBeforeDeadline], |s| {
                hold(s, "a", P, 1);
                hold(s, "b", P, 2);
                hold(s, "c", P, 3);
                s.pause("a").entry_removed(1, Expired);
                hold(s, "d", P, 4);
            }),
        ],
    );
}

#[test]
fn legitimate_grants_are_accepted() {
    assert_verdicts(
        &checker().with_safe_deadlines(),
        &[
            ("the deadline has passed, but the holder learns of it much later", &[], |s| {
                let a = hold(s, "a", X, 1);
                s.pause("a").wait(1_000).entry_removed(1, Expired);
                let b = hold(s, "b", X, 2);
                s.release(b).wait(9_000).resume("a").lost(a);
            }),
            ("the deadline was moved earlier", &[], |s| {
                hold(s, "a", X, 1);
                s.live("a", 100).pause("a").wait(100).entry_removed(1, Expired);
                hold(s, "b", X, 2);
            }),
            ("the holder had begun to release", &[], |s| {
                let a = hold(s, "a", X, 1);
                s.invoke("a", Call::Release { hold: a.op });
                s.entry_removed(1, Expired);
                hold(s, "b", X, 2);
            }),
            ("the holder was killed", &[], |s| {
                hold(s, "a", X, 1);
                s.kill("a").entry_removed(1, Expired);
                hold(s, "b", X, 2);
            }),
            ("the holder gave up, and its session was renewed afterwards", &[], |s| {
                let a = hold(s, "a", X, 1);
                s.wait(900).lost(a).live("a", 1_000).wait(200).entry_removed(1, Expired);
                hold(s, "b", X, 2);
            }),
            ("the holder's process withdrew the entry", &[], |s| {
                let a = hold(s, "a", X, 1);
                s.lost(a).entry_removed(1, Withdrawn);
                hold(s, "b", X, 2);
            }),
            ("an administrator removed the entry", &[], |s| {
                hold(s, "a", X, 1);
                s.pause("a").entry_removed(1, Forced);
                hold(s, "b", X, 2);
            }),
            ("a reader follows a reader", &[], |s| {
                hold(s, "a", S, 1);
                s.pause("a").entry_removed(1, Expired);
                hold(s, "b", S, 2);
            }),
            ("another permit was free", &[], |s| {
                hold(s, "a", P, 1);
                hold(s, "b", P, 2);
                s.pause("a").entry_removed(1, Expired);
                hold(s, "c", P, 3);
            }),
        ],
    );
}

/// Expires a paused holder's entry and reassigns the lock at once.
fn expire_early(script: &mut Script) {
    hold(script, "a", X, 1);
    script.pause("a").entry_removed(1, Expired);
    hold(script, "b", X, 2);
}

#[test]
fn services_without_safe_deadlines_may_expire_sessions_early() {
    assert_verdicts(&checker(), &[("the holder is paused", &[], expire_early)]);
}

#[test]
fn early_expiry_is_only_allowed_around_the_declared_faults() {
    let checker = checker().with_safe_deadlines().event_log_lag(Duration::from_millis(100));

    assert_verdicts(
        &checker.clone().allow_early_expiry_during("partition"),
        &[
            ("during the fault", &[], |s| expire_early(s.fault(1).wait(500))),
            ("logged just after the fault", &[], |s| expire_early(s.fault(1).heal(1).wait(50))),
            ("long after the fault", &[GrantedBeforeDeadline], |s| {
                expire_early(s.fault(1).heal(1).wait(200))
            }),
            ("before the fault", &[GrantedBeforeDeadline], |s| {
                expire_early(s);
                s.fault(1);
            }),
        ],
    );
    assert_verdicts(
        &checker.allow_early_expiry_during("freeze"),
        &[("during another fault", &[GrantedBeforeDeadline], |s| expire_early(s.fault(1)))],
    );
}

/// Expires a running holder's entry, and reassigns the lock before the holder learns of it.
fn overlap_after_expiry(script: &mut Script, notified_after_ms: u64) {
    let a = hold(script, "a", X, 1);
    script.entry_removed(1, Expired);
    let b = hold(script, "b", X, 2);
    script.wait(notified_after_ms).lost(a).release(b);
}

#[test]
fn holder_has_the_grace_period_to_learn_of_an_allowed_early_expiry() {
    let checker = checker()
        .grace(Duration::from_millis(100))
        .with_safe_deadlines()
        .allow_early_expiry_during("partition");

    assert_verdicts(
        &checker,
        &[
            ("notified in time", &[], |s| overlap_after_expiry(s.fault(1), 50)),
            ("notified too late", &[TwoHolders], |s| overlap_after_expiry(s.fault(1), 200)),
            ("after the fault", &[GrantedBeforeDeadline, TwoHolders], |s| {
                overlap_after_expiry(s.fault(1).heal(1).wait(10), 50)
            }),
            ("another permit expires later, at its deadline", &[], |s| {
                let a = hold(s.fault(1), "a", P, 1);
                hold(s, "b", P, 2);
                let c = hold(s, "c", P, 3);
                s.pause("b").entry_removed(1, Expired);
                let d = hold(s, "d", P, 4);
                s.lost(a).release(c).release(d).heal(1).wait(1_000).entry_removed(2, Expired);
            }),
        ],
    );
}

#[test]
fn expiry_after_the_deadline_excuses_no_overlap_and_no_stale_grant() {
    let checker = checker()
        .with_safe_deadlines()
        .event_log_lag(Duration::from_millis(2_500))
        .allow_early_expiry_during("partition");

    assert_verdicts(
        &checker,
        &[
            ("an overlap long before the expiry", &[TwoHolders], |s| {
                hold(s.fault(1), "a", X, 1);
                let b = hold(s, "b", X, 2);
                s.release(b).entry_removed(2, Withdrawn);
                s.pause("a").wait(1_000).entry_removed(1, Expired);
            }),
            ("an expired waiter is granted the lock", &[TokenNotRising], |s| {
                let asked = s.fault(1).live("a", 1_000).invoke_acquire("a", X);
                s.entry(1, X).wait(1_000).entry_removed(1, Expired);
                let b = hold(s, "b", X, 2);
                let a = s.grant_in(asked, 1, Some("s"));
                s.lost(a).release(b);
            }),
        ],
    );
}

#[test]
fn allowed_early_expiry_may_be_logged_after_the_deadline() {
    fn expiry_is_logged_late(script: &mut Script) {
        hold(script.fault(1), "a", X, 1);
        hold(script.pause("a"), "b", X, 2);
        script.wait(1_000).entry_removed(1, Expired);
    }
    let checker = checker().with_safe_deadlines().event_log_lag(Duration::from_millis(2_500));

    assert_verdicts(&checker, &[("not allowed", &[GrantedBeforeDeadline], expiry_is_logged_late)]);
    assert_verdicts(
        &checker.allow_early_expiry_during("partition"),
        &[("allowed", &[], expiry_is_logged_late)],
    );
}

#[test]
fn fence_must_hold_after_an_allowed_early_expiry() {
    let checker = checker().with_safe_deadlines().allow_early_expiry_during("partition");
    let mut script = Script::default();
    let a = hold(script.fault(1), "a", X, 1);
    script.entry_removed(1, Expired);
    let b = hold(&mut script, "b", X, 2);
    script.write(b, 0, 1).write(a, 1, 2).lost(a).release(b);

    let found = kinds(&checker, script.events);
    assert_eq!(found, BTreeSet::from([TokenRegressed]));
}
