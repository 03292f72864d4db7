//! Invalid histories of fenced resources with old and new holders.

use leasehold_history::ViolationKind::{
    AppliedTwice, LostUpdate, NeedlessRejection, SectionsOverlap, TokenRegressed, TokenReused, Unexplained,
    WentBack,
};
use leasehold_history::{EventKind, Outcome};

use crate::invalid::assert_rejected;
use crate::script::{Hold, S, Script};

#[test]
fn fencing_violations_are_detected() {
    assert_rejected(&[
        ("a stale write is accepted", &[TokenRegressed], |s| {
            let a = s.lock("a", 1);
            let b = hold_after_pause(s, "a", "b", 2);
            s.read(b, 0, 0).write(a, 0, 1);
        }),
        ("a stale read is accepted", &[TokenRegressed], |s| {
            let a = s.lock("a", 1);
            let b = hold_after_pause(s, "a", "b", 2);
            s.write(b, 0, 1).read(a, 1, 10);
        }),
        ("tokens are checked on writes only", &[TokenRegressed, LostUpdate], |s| {
            let a = s.lock("a", 1);
            let b = hold_after_pause(s, "a", "b", 2);
            s.read(b, 0, 0).write(a, 0, 1).write(b, 0, 2);
        }),
        ("a stale write is accepted while the new holder's is under way", &[TokenRegressed], |s| {
            let a = s.lock("a", 1);
            let b = hold_after_pause(s, "a", "b", 2);
            let new = s.invoke_write(b, 0, 10);
            let old = s.invoke_write(a, 1, 20);
            s.ok(old, Outcome::Written { version: 2 }).ok(new, Outcome::Written { version: 1 });
        }),
        ("an unanswered stale write takes effect late", &[TokenRegressed], |s| {
            let a = s.lock("a", 1);
            s.write_lost(a, 1, 20);
            let b = hold_after_pause(s, "a", "b", 2);
            s.write(b, 0, 1).read(b, 2, 20);
        }),
        ("a reader passes after a later writer", &[TokenRegressed], |s| {
            let a = s.lock_as("a", S, 1);
            let b = hold_after_pause(s, "a", "b", 2);
            s.read(b, 0, 0).read(a, 0, 0);
        }),
        ("a writer passes after a later reader", &[TokenRegressed], |s| {
            let a = s.lock("a", 1);
            s.pause("a");
            let b = s.lock_as("b", S, 2);
            s.resume("a");
            s.read(b, 0, 0).write(a, 0, 1);
            s.lost(a);
        }),
        ("an update is lost", &[LostUpdate], |s| {
            let a = s.lock("a", 1);
            s.read(a, 0, 0).write(a, 0, 1).write(a, 0, 2);
        }),
        ("an unanswered write causes a lost update", &[LostUpdate], |s| {
            let a = s.lock("a", 1);
            s.read(a, 0, 0).write(a, 0, 1).write_lost(a, 0, 77).read(a, 2, 77);
        }),
        ("an answered write is undone", &[WentBack], |s| {
            let a = s.lock("a", 1);
            s.write(a, 0, 1).write(a, 1, 2).read(a, 1, 10);
        }),
        ("an answered write is undone in the end", &[WentBack], |s| {
            let a = s.lock("a", 1);
            s.write(a, 0, 1).release(a).verdict(0, 0);
        }),
        ("two writes make one version", &[WentBack], |s| {
            let a = s.lock("a", 1);
            let one = s.invoke_write(a, 0, 10);
            let other = s.invoke_write(a, 0, 10);
            s.ok(one, Outcome::Written { version: 1 }).ok(other, Outcome::Written { version: 1 });
        }),
        ("an answered write is applied twice", &[AppliedTwice], |s| {
            let a = s.lock("a", 1);
            s.write(a, 0, 1).read(a, 2, 10);
        }),
        ("an unanswered write is applied twice", &[AppliedTwice], |s| {
            let a = s.lock("a", 1);
            s.write_lost(a, 0, 10).read(a, 1, 10).read(a, 2, 10);
        }),
        ("a failed write is applied", &[Unexplained], |s| {
            let a = s.lock("a", 1);
            let asked = s.invoke_write(a, 0, 10);
            s.fail(asked, "Unavailable").read(a, 1, 10);
        }),
        ("a version comes from nowhere", &[Unexplained], |s| {
            let a = s.lock("a", 1);
            s.write(a, 0, 1).write(a, 2, 3);
        }),
        ("a value comes from nowhere", &[Unexplained], |s| {
            let a = s.lock("a", 1);
            s.write(a, 0, 1).read(a, 1, 11);
        }),
        ("a value is seen before it is written", &[Unexplained], |s| {
            let a = s.lock("a", 1);
            s.read(a, 1, 10);
            let write = s.invoke_write(a, 0, 10);
            s.ok(write, Outcome::Written { version: 1 });
        }),
        ("an unanswered write shows before it is sent", &[Unexplained], |s| {
            let a = s.lock("a", 1);
            s.read(a, 1, 10).write_lost(a, 0, 10);
        }),
        ("the final value is not what was written last", &[Unexplained], |s| {
            let a = s.lock("a", 1);
            s.write(a, 0, 1).release(a).verdict(1, 9);
        }),
        ("the newest holder is rejected", &[NeedlessRejection], |s| {
            let a = s.lock("a", 1);
            s.write(a, 0, 1).release(a);
            let b = s.lock("b", 2);
            s.stale_read(b);
        }),
        ("a reader is rejected because of a later reader", &[NeedlessRejection], |s| {
            let a = s.lock_as("a", S, 1);
            let b = s.lock_as("b", S, 2);
            s.read(b, 0, 0).stale_read(a);
        }),
        ("two holders with the same token", &[SectionsOverlap, TokenReused], |s| {
            let a = s.lock("a", 1);
            let b = hold_after_pause(s, "a", "b", 1);
            s.read(a, 0, 0).read(b, 0, 0).write(a, 0, 1).write(b, 1, 2);
        }),
        ("a resource without a fence", &[TokenRegressed, LostUpdate, SectionsOverlap], |s| {
            let a = s.lock("a", 1);
            let b = hold_after_pause(s, "a", "b", 2);
            s.read(a, 0, 0).read(b, 0, 0).write(a, 0, 1).write(b, 0, 2);
        }),
    ]);
}

/// Pauses `old`, grants the lock to `new`, then resumes `old` and notifies it of the loss.
pub(crate) fn hold_after_pause(s: &mut Script, old: &'static str, new: &'static str, order: u64) -> Hold {
    s.pause(old);
    let new = s.lock(new, order);
    s.resume(old);
    let hold = s.events.iter().find_map(|event| match &event.kind {
        EventKind::Ok { op, outcome: Outcome::Granted { .. } } if event.process == old => Some(*op),
        _ => None,
    });
    let hold = hold.expect("the old holder was granted");
    s.record(old, EventKind::Lost { hold, reason: "DeadlinePassed".into() });
    new
}
