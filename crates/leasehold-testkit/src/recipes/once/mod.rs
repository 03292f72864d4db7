//! The conformance suite of `Once`.
//!
//! The cases prove:
//!
//! * Only one of many callers runs the work, and all callers get the result.
//! * A fast job does not run again on a node with a late clock.
//! * Occurrences of a name do not block or overwrite each other.
//! * Each record has its own expiry. A completion of any job removes expired records.
//! * Records can be listed and deleted. A damaged record affects only its occurrence.
//! * `try_run` does not wait.
//! * The work runs at least once: the next waiter takes over after a failure, crash or
//!   cancellation.
//! * A completion is recorded at most once, and only by a runner that still has its entry. After a
//!   lost reply, the completion is confirmed or reported as indeterminate.
//! * Waiters survive a restart of the service.
//! * A cancelled run blocks no later run and changes no recorded result.
//! * A completion can be recorded during a shutdown, unless the work stops with an error.
//! * Invalid names and results cause typed errors and leave no entry.

mod failing;
mod fault_injection;
mod helpers;
mod occurrences;
mod records;
mod running;

use super::table;

table! {
    running::one_of_many_callers_runs_the_work {if conditional_writes}
    running::a_late_caller_gets_the_recorded_result {if conditional_writes}
    occurrences::occurrences_do_not_block_each_other {if conditional_writes}
    occurrences::occurrences_completed_together_are_all_recorded {if conditional_writes}
    records::a_completion_removes_the_expired_records_of_any_job {if conditional_writes}
    records::the_history_shows_completed_and_running_occurrences {if conditional_writes}
    records::a_deleted_occurrence_runs_again {if conditional_writes}
    records::a_damaged_record_affects_only_its_occurrence {if conditional_writes}
    running::a_result_is_empty_text_or_bytes {if conditional_writes}
    running::a_try_does_not_wait {if conditional_writes}
    failing::the_next_waiter_runs_after_a_failure {if conditional_writes}
    failing::the_next_waiter_runs_after_a_crash {if conditional_writes}
    failing::the_next_waiter_runs_after_a_dropped_run {if conditional_writes}
    failing::a_runner_that_lost_its_entry_cannot_complete {if conditional_writes}
    failing::a_paused_runner_cannot_complete {if conditional_writes}
    fault_injection::waits_outlast_a_restart {if conditional_writes}
    failing::dropped_at_every_poll {if conditional_writes}
    fault_injection::a_shutdown_waits_for_the_run {if conditional_writes}
    fault_injection::a_completion_over_lost_replies {if conditional_writes}
    running::bad_names_and_results_are_refused {if conditional_writes}
}
