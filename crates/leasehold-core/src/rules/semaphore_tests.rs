//! Tests for the semaphore's rule.

use super::SemaphoreRule;
use crate::contract::contenders::{AttemptId, AttemptIds, Contender, Contenders, Mode};
use crate::rules::model_checker::{Model, queues_of};
use crate::rules::{Decision, GrantRule};

/// Requests with three limits. The last request exceeds the two smaller limits.
const MIXED: [Mode; 4] = [permits_of(1, 1), permits_of(1, 2), permits_of(1, 4), permits_of(3, 4)];

const fn permits_of(count: u32, limit: u32) -> Mode {
    Mode::Permits { count, limit, marked: false }
}

const fn permits(count: u32) -> Mode {
    permits_of(count, 3)
}

/// Returns `true` if no holder's limit is exceeded. Written independently of the rule.
fn compatible(holders: &[Mode]) -> bool {
    let count = |mode: &Mode| if let Mode::Permits { count, .. } = mode { *count } else { 0 };
    let total: u32 = holders.iter().map(count).sum();
    holders.iter().all(|mode| matches!(mode, Mode::Permits { limit, .. } if total <= *limit))
}

fn model(sessions: usize) -> Model {
    Model {
        rule: &SemaphoreRule,
        is_own: |mode| matches!(mode, Mode::Permits { .. }),
        entitled: |modes, me| compatible(&modes[..=me]),
        compatible,
        downgrades: false,
        sessions,
        // If waiters join a wait list in reverse order, each acts as a follower until the next
        // change. We leave counting wake-ups to the conformance suite.
        max_woken_by_withdrawal: |_, _| usize::MAX,
    }
}

#[test]
fn all_small_histories_respect_the_limit_and_make_progress() {
    for modes in queues_of(&[permits(1), permits(2), permits(3)], 4) {
        model(2).explore(&modes);
    }
    for modes in [[1, 1, 1, 1, 1], [3, 1, 1, 1, 1], [1, 3, 1, 1, 1], [2, 2, 1, 1, 1], [1, 2, 3, 1, 2]] {
        model(2).explore(&modes.map(permits));
    }
}

#[test]
fn smallest_limit_is_enforced_without_deadlock_when_limits_differ() {
    for modes in queues_of(&MIXED, 4) {
        model(1).explore(&modes);
        model(2).explore(&modes);
    }
    for limits in [[3, 5, 5, 5, 5], [5, 5, 5, 3, 5], [5, 5, 5, 5, 3], [5, 3, 5, 3, 5]] {
        model(2).explore(&limits.map(|limit| permits_of(1, limit)));
    }
}

#[test]
fn non_semaphore_entries_take_all_permits() {
    for modes in queues_of(&[permits(1), permits(2), Mode::Exclusive, Mode::Shared], 4) {
        model(2).explore(&modes);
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
fn a_grant_survives_the_removal_of_any_other_entry() {
    for modes in queues_of(&MIXED, 4) {
        let (stale, attempts) = queue(&modes);
        let is_granted =
            |queue: &Contenders, me| matches!(SemaphoreRule.decide(queue, me), Decision::Granted);
        for removed in attempts {
            let mut current = stale.clone();
            current.remove(removed);
            for Contender { attempt, .. } in current.iter() {
                assert!(!is_granted(&stale, attempt) || is_granted(&current, attempt), "{modes:?}");
            }
        }
    }
}

#[test]
fn try_acquire_admission_agrees_with_the_grant_rule() {
    let all = [permits(1), permits(2), permits(3), Mode::Exclusive, Mode::Shared, permits_of(1, 5)];
    for modes in queues_of(&all, 4) {
        let (Some(last), (mut queue, attempts)) = (modes.last(), queue(&modes)) else { continue };
        if !matches!(last, Mode::Permits { .. }) {
            continue;
        }
        let me = attempts[modes.len() - 1];
        let granted = matches!(SemaphoreRule.decide(&queue, me), Decision::Granted);
        queue.remove(me);
        assert_eq!(queue.admits(*last), granted, "{modes:?}");
    }
}

#[test]
fn maximum_permit_counts_do_not_overflow() {
    let all = permits_of(u32::MAX, u32::MAX);
    let (queue, attempts) = queue(&[all, all, Mode::Exclusive, all]);
    assert_eq!(SemaphoreRule.decide(&queue, attempts[0]), Decision::Granted);
    assert_eq!(SemaphoreRule.decide(&queue, attempts[1]), Decision::JoinWaitList);
    assert_eq!(SemaphoreRule.decide(&queue, attempts[3]), Decision::JoinWaitList);
}
