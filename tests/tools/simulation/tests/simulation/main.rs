//! Tests of the simulation itself: seeds repeat, faults take effect, and violations are found and
//! minimised.

mod cancellation;

use leasehold_simulation::{
    Counts, Plan, Violation, minimise, run, run_application, run_fleet, run_schedule,
};

#[test]
fn applications_make_progress_after_the_last_fault() {
    for seed in 0..40 {
        assert_eq!(run_application(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn fleets_converge_to_a_balanced_and_stable_assignment() {
    for seed in 0..40 {
        assert_eq!(run_fleet(seed), Ok(()), "seed {seed}");
    }
}

#[test]
fn schedules_with_skewed_clocks_keep_their_guarantees() {
    for seed in 0..60 {
        assert_eq!(run_schedule(seed), Ok(()), "seed {seed}");
    }
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "needs the flags of ci/simulation.sh")]
fn runs_are_determined_by_their_seed() {
    let mut hashes = Vec::new();
    for seed in 0..40 {
        let plan = Plan::from_seed(seed);
        let first = run(&plan, true);
        let second = run(&plan, true);
        assert_eq!(first.lines, second.lines, "seed {seed}");
        assert_eq!((first.hash, &first.history), (second.hash, &second.history), "seed {seed}");
        assert!(first.lines.len() > 20 && !first.history.is_empty(), "seed {seed} does nothing");
        hashes.push(first.hash);
    }
    hashes.sort_unstable();
    hashes.dedup();
    assert_eq!(hashes.len(), 40);
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "needs the flags of ci/simulation.sh")]
fn recording_a_log_does_not_change_the_simulation_outcome() {
    let plan = Plan::from_seed(7);
    assert_eq!(run(&plan, true).hash, run(&plan, false).hash);
}

/// Counters that the seeds must reach, as proof of coverage.
const REACHED: &[&str] = &[
    "error",
    "delay",
    "request_lost",
    "reply_lost",
    "reply_late",
    "ghost",
    "event_late",
    "event_lost",
    "event_duplicated",
    "watch_cancelled",
    "compacted",
    "stale_read",
    // The effects of the worst faults.
    "created_unanswered",
    "stale_look",
    "compacted_look",
    "entry_outlived_ttl",
    "expired_while_believed",
    "pause",
    "crash",
    "shutdown",
    "cut",
    "cut_replies",
    "service_pause",
    "restart",
    "leader_change",
    "session_expired",
    "entry_was_there",
    "queue_removed",
    "data_lost",
    "unrelayed_renewals",
    "writes_forgotten",
    "reply_of_former_server",
    "notifications_dropped",
    "entry_forgotten",
    "entry_returned",
    "register_reverted",
    "lag_of_grant",
    "mutex",
    "read",
    "write",
    "permits",
    "campaign",
    "multi_lock",
    "register",
    "counter",
    "barrier",
    "latch",
    "once",
    "group",
    "double_barrier",
    "admin",
    "watch leader",
    "grants",
    "busy",
    "dropped",
    "entry_expired",
    "removed_while_believed",
    "two_believers_by_force",
    "stale_rejections",
    "released_lost",
    "released_unknown",
    "lost_deadline",
    "lost_session",
    "lost_entry",
    "lost_by_force",
    "lost_max_hold",
    "lost_shutdown",
    "downgrades",
    "counter_deleted",
    "latch_passed",
    "once_completed",
    "double_barrier_left",
    "indeterminate",
];

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "needs the flags of ci/simulation.sh")]
fn seeds_reach_all_faults_and_states_without_violation() {
    let mut counts = Counts::new();
    for seed in 0..600 {
        let outcome = run(&Plan::from_seed(seed), false);
        assert_eq!(outcome.violations, [], "seed {seed}");
        for (what, count) in outcome.counts.into_iter().chain(outcome.faults) {
            *counts.entry(what).or_default() += count;
        }
    }
    let missing: Vec<_> = REACHED.iter().filter(|what| !counts.contains_key(*what)).collect();
    assert!(missing.is_empty(), "{missing:?} never occurred: {counts:?}");
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "needs the flags of ci/simulation.sh")]
fn lost_update_without_fences_is_found_and_minimised() {
    let mut found = (0..3000).map(|seed| Plan::from_seed(seed).without_fences()).filter(|plan| {
        let outcome = run(plan, false);
        outcome.violations.iter().any(|violation| violation.promise == "S1")
    });
    let plan = found.next().expect("some seed writes after a loss");

    let before = plan.size();
    let small = minimise(&plan, 2000);
    let after = small.plan.size();

    assert_eq!(small.outcome.violations[0].promise, "S1");
    let by_the_checker = |violation: &Violation| violation.description.starts_with("S1 ");
    assert!(small.outcome.violations.iter().any(by_the_checker), "{:?}", small.outcome.violations);
    // Some steps remain only for their timing.
    assert!(after[0] * 4 <= before[0], "{after:?} of {before:?}:\n{}", small.plan);
    assert!(after[1] <= before[1] && after[2] <= before[2], "{after:?} of {before:?}");

    let again = run(&small.plan, false);
    assert_eq!(again.hash, small.outcome.hash, "the minimised plan is deterministic too");

    // The fence prevents the violation.
    assert_eq!(run(&small.plan.with_fences(), false).violations, []);
}
