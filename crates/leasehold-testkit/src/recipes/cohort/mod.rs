//! The conformance suite of cohorts. The mutex's own suite runs over a cohort too, one for each call.
//!
//! | case | what it proves |
//! |---|---|
//! | `many_tasks_of_two_nodes_one_holder` | one holder at a time with rising tokens, within a cohort and beyond it |
//! | `other_contenders_wait_at_most_max_turns` | whoever else waits, waits for `max_turns` turns at most |
//! | `a_lock_that_lingers_takes_no_request` | turns make no requests, with somebody waiting and without |
//! | `lingering_ends_when_another_contender_enqueues`, `lingering_ends_on_a_release_request` | nobody waits for a lock that nobody has |
//! | `an_uncontended_cohort_lingers_beyond_max_time` | while nobody else is there, the time of a cohort is no limit |
//! | `a_loss_is_reported_to_the_task_that_has_the_turn`, `waiting_tasks_outlive_a_lost_session` | a hold that is over grants nothing; the others go on |
//! | `a_pending_write_is_not_applied_in_the_next_turn` | a guarded write is not carried out in somebody else's turn |
//! | `handovers_dropped_at_every_poll`, `dropped_at_every_poll` | no wake-up is lost, whoever leaves |
//! | `nothing_is_left_behind`, `a_shutdown_ends_the_lingering` | no entry outlives its members |

mod cancel;
mod fairness;
mod loss;
mod turns;

use std::time::Duration;

use leasehold_core::Cohort;

use super::table;
use cancel::{dropped_at_every_poll, handovers_dropped_at_every_poll, nothing_is_left_behind};
use fairness::{
    an_uncontended_cohort_lingers_beyond_max_time, lingering_ends_on_a_release_request,
    lingering_ends_when_another_contender_enqueues, other_contenders_wait_at_most_max_turns,
};
use loss::{
    a_loss_is_reported_to_the_task_that_has_the_turn, a_pending_write_is_not_applied_in_the_next_turn,
    a_shutdown_ends_the_lingering, waiting_tasks_outlive_a_lost_session,
};
use turns::{a_lock_that_lingers_takes_no_request, many_tasks_of_two_nodes_one_holder};

table! {
    many_tasks_of_two_nodes_one_holder [1, 34]
    other_contenders_wait_at_most_max_turns
    a_lock_that_lingers_takes_no_request
    lingering_ends_when_another_contender_enqueues
    lingering_ends_on_a_release_request
    an_uncontended_cohort_lingers_beyond_max_time
    a_loss_is_reported_to_the_task_that_has_the_turn [16, 24]
    waiting_tasks_outlive_a_lost_session [3]
    a_pending_write_is_not_applied_in_the_next_turn {if conditional_writes}
    handovers_dropped_at_every_poll [10]
    dropped_at_every_poll [10]
    nothing_is_left_behind
    a_shutdown_ends_the_lingering
}

/// Longer than any case.
const LONG: Duration = Duration::from_secs(3600);

/// One whose limits are out of reach.
fn unlimited_cohort() -> Cohort {
    Cohort::new().max_turns(u32::MAX).max_time(LONG).linger(LONG)
}
