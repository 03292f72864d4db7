//! Tests for the semaphore's rule.

use super::SemaphoreRule;
use crate::contract::contenders::{AttemptId, AttemptIds, Contender, Contenders, Mode};
use crate::rules::model_checker::{Model, queues_of};
use crate::rules::{Decision, GrantRule};

const LIMIT: u32 = 3;

const fn permits(count: u32) -> Mode {
    Mode::Permits { count, limit: LIMIT, granted: false }
}

/// Returns the permits that an entry takes out of `LIMIT`.
fn size(mode: Mode) -> u32 {
    match mode {
        Mode::Permits { count, limit: LIMIT, .. } => count,
        _ => LIMIT,
    }
}

/// Returns `true` if entry `me` may hold. Written independently of the rule.
fn entitled(modes: &[Mode], me: usize) -> bool {
    let mut left = LIMIT;
    for mode in &modes[..=me] {
        match left.checked_sub(size(*mode)) {
            Some(rest) => left = rest,
            None => return false,
        }
    }
    true
}

fn compatible(holders: &[Mode]) -> bool {
    holders.iter().map(|mode| size(*mode)).sum::<u32>() <= LIMIT
}

fn model(announcements_get_lost: bool) -> Model {
    Model {
        rule: &SemaphoreRule,
        is_own: |mode| matches!(mode, Mode::Permits { .. }),
        entitled,
        compatible,
        downgrades: false,
        announcements_get_lost,
        // The first waiter, and the successor of the withdrawn entry.
        max_woken_by_withdrawal: |_, _| 2,
    }
}

#[test]
fn every_history_of_small_queues_keeps_the_limit_and_makes_progress() {
    for modes in queues_of(&[permits(1), permits(2), permits(3)], 4) {
        model(false).explore(&modes);
    }
    for modes in [[1, 1, 1, 1, 1], [3, 1, 1, 1, 1], [1, 3, 1, 1, 1], [2, 2, 1, 1, 1], [1, 2, 3, 1, 2]] {
        model(false).explore(&modes.map(permits));
    }
}

#[test]
fn lost_grant_announcement_delays_only_polling_waiters() {
    for modes in queues_of(&[permits(1), permits(2), permits(3)], 4) {
        model(true).explore(&modes);
    }
}

#[test]
fn entries_of_other_modes_take_all_permits() {
    for modes in queues_of(&[permits(1), permits(2), Mode::Exclusive, Mode::Shared], 4) {
        model(false).explore(&modes);
    }
}

fn queue(modes: &[Mode]) -> (Contenders, Vec<AttemptId>) {
    let ids = AttemptIds::new().unwrap();
    let attempts: Vec<_> = modes.iter().map(|_| ids.next()).collect();
    let contenders = (0..).zip(&attempts).zip(modes).map(|((position, attempt), mode)| Contender {
        attempt: *attempt,
        position,
        mode: *mode,
    });
    (contenders.collect(), attempts)
}

#[test]
fn the_first_of_the_semaphores_entries_decides_the_limit() {
    let other = Mode::Permits { count: 1, limit: 5, granted: true };
    let decision = |modes: &[Mode], me: usize| {
        let (queue, attempts) = queue(modes);
        SemaphoreRule.decide(&queue, attempts[me])
    };
    assert!(matches!(decision(&[other, permits(1)], 1), Decision::Refused(_)));
    assert!(matches!(decision(&[Mode::Exclusive, other, permits(1)], 2), Decision::Refused(_)));
    assert!(matches!(decision(&[permits(1), other], 1), Decision::Refused(_)));
    // An entry with the first entry's limit waits until the conflicting entry withdraws.
    assert!(matches!(decision(&[permits(1), other, permits(1)], 2), Decision::WaitOrPoll(_)));
    // A later conflicting entry does not affect earlier entries.
    assert!(matches!(decision(&[permits(1), other], 0), Decision::Granted { .. }));
    assert!(SemaphoreRule.conflict(&queue(&[other]).0, permits(1)).unwrap().contains("5 permits"));
    assert_eq!(SemaphoreRule.conflict(&queue(&[permits(2), other]).0, permits(1)), None);
    assert_eq!(SemaphoreRule.conflict(&queue(&[]).0, permits(1)), None);
}

#[test]
fn a_try_is_admitted_exactly_where_the_rule_grants() {
    let other = Mode::Permits { count: 1, limit: 5, granted: false };
    let all = [permits(1), permits(2), permits(3), Mode::Exclusive, Mode::Shared, other];
    for modes in queues_of(&all, 4) {
        let (Some(last), (mut queue, attempts)) = (modes.last(), queue(&modes)) else { continue };
        if !matches!(last, Mode::Permits { limit: LIMIT, .. }) {
            continue;
        }
        let me = attempts[modes.len() - 1];
        let granted = matches!(SemaphoreRule.decide(&queue, me), Decision::Granted { .. });
        queue.remove(me);
        assert_eq!(queue.admits(*last), granted, "{modes:?}");
    }
}

#[test]
fn the_largest_numbers_are_counted_right() {
    let all = Mode::Permits { count: u32::MAX, limit: u32::MAX, granted: false };
    let (queue, attempts) = queue(&[all, all, Mode::Exclusive, all]);
    assert!(matches!(SemaphoreRule.decide(&queue, attempts[0]), Decision::Granted { .. }));
    assert!(matches!(SemaphoreRule.decide(&queue, attempts[1]), Decision::WaitFor(_)));
    assert!(matches!(SemaphoreRule.decide(&queue, attempts[3]), Decision::WaitOrPoll(_)));
}
