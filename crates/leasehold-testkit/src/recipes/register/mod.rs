//! The conformance suite for the versioned register and the counter.
//!
//! The cases prove:
//!
//! * Versions increase. Only one write succeeds for each expected version, and none for a stale
//!   version.
//! * Concurrent updates are neither lost nor applied twice. An update retries after a conflict
//!   until it times out or is declined.
//! * A guarded write succeeds only while the same coordinator holds the lock, even during a
//!   shutdown. It is never applied after the next holder's write.
//! * A delayed guarded write is refused after a downgrade, and under a recreated entry.
//! * An applied write is never reported as failed. A lost reply makes the outcome indeterminate.
//! * `changed` and `watch` deliver the newest value across network partitions, restarts and lost
//!   sessions.
//! * Invalid names and values cause typed errors and write nothing. Foreign data causes `Corrupt`.
//! * An update that is cancelled at any poll is applied at most once.
//! * A counter applies each increment exactly once, or at most once if the outcome is
//!   indeterminate.
//! * A counter supports compare-and-set, and rejects overflow and non-numeric values.

mod counter;
mod guarded_writes;
mod late_writes;
mod watching;
mod writing;

use super::table;

table! {
    writing::versions_and_conditions
    writing::one_of_many_writers_wins
    writing::updates_under_contention_are_exact
    writing::an_update_retries_on_conflict_until_its_timeout
    guarded_writes::a_write_depends_on_a_lock
    guarded_writes::a_late_holder_writes_nothing
    guarded_writes::a_holder_can_write_during_a_shutdown
    late_writes::a_writers_write_is_refused_after_a_downgrade
    late_writes::no_recipe_writes_under_a_recreated_entry
    writing::a_lost_reply_is_indeterminate
    watching::watch_continues_across_cuts_restarts_and_lost_sessions
    writing::bad_names_and_values_are_refused
    writing::foreign_data_is_reported_as_corrupt
    writing::a_dropped_update_is_applied_at_most_once
    counter::a_counter_is_exact_under_contention
    counter::a_counter_is_exact_over_lost_replies
    counter::a_counter_rejects_overflow_and_non_numeric_values
}
