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
//! * A conditional write that reaches the service twice is applied once and reported as applied.
//! * `changed` and `watch` deliver the newest value across network partitions, restarts and lost
//!   sessions. So does a watch on a prefix.
//! * A prefix is matched as plain text, and a corrupt register doesn't hide the others.
//! * Invalid names and values cause typed errors and write nothing. Foreign data causes `Corrupt`.
//! * An update that is cancelled at any poll is applied at most once.
//! * A counter applies each increment exactly once, or at most once if the outcome is
//!   indeterminate.
//! * A counter supports compare-and-set, and rejects overflow and non-numeric values.

mod counter;
mod guarded_writes;
mod late_writes;
mod prefixes;
mod repeated_writes;
mod watching;
mod writing;

use super::table;

table! {
    writing::compare_and_set_requires_the_current_version
    writing::exactly_one_concurrent_compare_and_set_succeeds
    writing::concurrent_updates_are_each_applied_once
    writing::an_update_retries_on_conflict_until_its_timeout
    guarded_writes::a_guarded_write_requires_holding_the_lock
    guarded_writes::a_stale_holder_cannot_overwrite_a_newer_value
    guarded_writes::a_holder_can_write_during_a_shutdown
    late_writes::a_delayed_write_is_rejected_after_a_downgrade
    late_writes::a_delayed_write_is_rejected_even_if_its_entry_is_recreated
    writing::a_write_with_a_lost_reply_is_indeterminate
    repeated_writes::a_repeated_write_counts_once
    watching::watch_survives_disconnects_restarts_and_session_expiry
    prefixes::a_prefix_is_matched_as_plain_text
    prefixes::a_corrupt_register_is_unreadable_and_a_placeholder_is_absent
    prefixes::a_prefix_watch_survives_disconnects_restarts_and_session_expiry
    writing::invalid_names_and_oversized_values_are_rejected
    writing::foreign_data_is_reported_as_corrupt
    writing::a_dropped_update_is_applied_at_most_once
    counter::a_counter_is_exact_under_contention
    counter::a_counter_stays_correct_despite_lost_replies
    counter::a_counter_rejects_overflow_and_non_numeric_values
}
