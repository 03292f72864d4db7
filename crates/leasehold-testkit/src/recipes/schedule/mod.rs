//! The conformance suite for the schedule.
//!
//! The cases set the wall clock instead of waiting for jobs to become due. They prove:
//!
//! * Each occurrence runs on a single replica, and runs never overlap.
//! * Missed occurrences are caught up or skipped as configured, and skips are reported as a range.
//! * An error, panic, timeout or lost lock uses up an attempt, but a stop request does not. Another
//!   replica takes over with a higher token. If only one attempt is allowed, an occurrence starts
//!   at most once.
//! * Clock skew doesn't cause repeated runs, and a wrong clock does not stop the schedule.
//! * Neither the first deployment nor a timetable change adds runs for times in the past.
//! * An operator can list, start, pause, resume and delete a job, and cancel its runs.
//! * The listing shows a hung run, a run that only gets stopped, and a timetable that is not in
//!   force.
//! * An unreadable state is reported and never overwritten.
//! * A run costs two writes, and a hundred schedules work in one process.

mod admin;
mod attempts;
mod cancel;
mod deployment;
mod occurrences;

super::table! {
    occurrences::each_occurrence_runs_once_and_costs_two_writes
    occurrences::a_long_run_delays_the_next
    occurrences::missed_occurrences_are_caught_up_or_skipped
    occurrences::an_occurrence_past_max_delay_is_skipped
    occurrences::a_lagging_clock_does_not_cause_duplicate_runs
    occurrences::a_clock_far_in_the_future_does_not_stall_the_schedule
    occurrences::changing_the_timetable_keeps_due_runs_without_backfilling
    occurrences::a_hundred_schedules_work_in_one_process
    occurrences::validation_errors_name_the_invalid_option
    attempts::replicas_take_turns_retrying_until_attempts_are_exhausted
    attempts::session_loss_during_a_run_counts_as_a_failed_attempt
    attempts::a_shutdown_or_release_request_does_not_use_up_an_attempt
    attempts::a_run_is_never_retried_if_only_one_attempt_is_allowed
    attempts::a_release_request_lets_a_long_run_finish
    attempts::a_timeout_stops_the_run_and_counts_as_a_failed_attempt
    attempts::hung_work_is_dropped_after_its_timeout
    attempts::a_success_during_an_outage_is_recorded
    admin::the_listing_reflects_the_job_state
    admin::a_job_is_marked_failing_if_an_unfinished_occurrence_is_superseded
    admin::the_listing_shows_standbys_with_a_different_timetable
    admin::run_now_waits_for_the_current_run
    admin::pausing_lets_the_current_run_finish_and_resuming_catches_up
    admin::admin_commands_are_not_lost_when_racing_with_the_runner
    admin::only_a_job_without_replicas_can_be_deleted
    admin::unreadable_state_is_reported_and_not_overwritten
    cancel::overdue_and_interrupted_runs_are_discarded_by_resume_skipping
    cancel::resume_skipping_lets_the_current_run_finish
    cancel::resume_skipping_fails_if_the_timetable_is_unreadable
}
