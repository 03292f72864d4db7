//! The conformance suite for `Once`.
//!
//! The cases prove:
//!
//! * Only one of many callers runs the work, and all callers get the result.
//! * A fast job does not run again on a coordinator whose clock is behind.
//! * Occurrences of a name do not block or overwrite each other.
//! * A record only expires if it was written with a retention period. Completing any job removes
//!   expired records.
//! * Records can be listed and deleted. A damaged record affects only its occurrence.
//! * `try_run` does not wait.
//! * The work runs at least once: the next waiter takes over after a failure, crash or
//!   cancellation.
//! * A completion is recorded at most once, and only by a runner that still has its entry. After a
//!   lost reply, the completion is confirmed or reported as indeterminate.
//! * Waiters survive a restart of the service.
//! * A cancelled run neither blocks later runs nor changes a recorded result.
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
    running::exactly_one_concurrent_caller_runs_the_job
    running::a_late_caller_gets_the_recorded_result
    occurrences::occurrences_do_not_block_each_other
    occurrences::concurrently_completed_occurrences_are_all_recorded
    records::a_record_without_a_retention_period_never_expires [109]
    records::a_retention_period_applies_with_or_without_an_occurrence [109]
    records::completing_a_job_prunes_expired_records_from_other_jobs
    records::a_pointer_from_version_0_4_is_ignored_and_removed
    records::the_history_shows_completed_and_running_occurrences
    records::a_deleted_occurrence_runs_again
    records::a_corrupt_record_affects_only_its_own_occurrence
    running::a_job_can_return_a_string_or_bytes_or_nothing
    running::try_run_returns_busy_while_the_job_is_running
    failing::the_next_waiter_runs_after_a_failure
    failing::the_next_waiter_runs_after_a_crash
    failing::the_next_waiter_runs_after_a_dropped_run
    failing::a_runner_that_lost_its_entry_cannot_record_its_result
    failing::a_runner_paused_past_the_ttl_cannot_record_its_result
    fault_injection::waiters_get_the_result_after_a_server_restart
    failing::a_run_can_be_dropped_at_every_poll
    fault_injection::shutdown_waits_for_a_running_job
    fault_injection::a_lost_reply_does_not_cause_a_false_success_or_failure
    running::invalid_names_and_oversized_results_are_rejected
}
