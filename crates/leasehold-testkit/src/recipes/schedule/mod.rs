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
//! * An operator can list, start, pause, resume and delete a job, and call its runs off.
//! * The listing shows a hung run, a run that only gets stopped, and a timetable that is not in
//!   force.
//! * An unreadable state is reported and never overwritten.
//! * A run costs two writes, and a hundred schedules work in one process.

mod attempts;
mod calling_off;
mod deployment;
mod occurrences;
mod operating;

super::table! {
    occurrences::each_occurrence_runs_once_for_two_writes
    occurrences::a_long_run_delays_the_next
    occurrences::missed_occurrences_are_caught_up_or_skipped
    occurrences::a_late_occurrence_is_skipped
    occurrences::a_late_clock_repeats_nothing
    occurrences::a_wrong_clock_does_not_stop_the_schedule
    occurrences::a_changed_timetable_adds_no_run_and_keeps_due_runs
    occurrences::a_hundred_schedules_work_in_one_process
    occurrences::wrong_options_are_refused_by_name
    attempts::replicas_retry_in_turn_until_the_attempts_are_used_up
    attempts::a_lost_runner_spends_an_attempt
    attempts::a_stop_spends_no_attempt
    attempts::a_single_attempt_never_starts_again
    attempts::a_release_request_lets_a_long_run_finish
    attempts::a_timeout_stops_the_work_and_spends_an_attempt
    attempts::hung_work_is_dropped_after_its_timeout
    attempts::a_success_during_an_outage_is_recorded
    operating::the_listing_follows_a_job
    operating::a_replaced_occurrence_makes_the_job_failing
    operating::a_timetable_that_is_not_in_force_is_listed
    operating::run_now_waits_for_the_running_run
    operating::a_pause_lets_the_run_finish_and_resume_catches_up
    operating::no_command_is_lost_beside_the_runners_writes
    operating::only_a_job_without_replicas_can_be_deleted
    operating::an_unreadable_state_is_reported_and_kept
    calling_off::a_skip_drops_the_due_runs_and_a_stopped_run
    calling_off::a_skip_keeps_the_run_in_progress
    calling_off::a_skip_with_an_unreadable_timetable_keeps_the_pause
}
