//! The conformance suite of the versioned register and the counter.
//!
//! | case | what it proves |
//! |---|---|
//! | `versions_and_conditions` | versions grow; a write on a version that is gone is not applied |
//! | `one_of_many_writers_wins` | of all writes on one version one is applied |
//! | `updates_under_contention_are_exact` | no update is lost, none is applied twice |
//! | `an_update_retries_on_conflict_until_its_timeout` | lost races, timed out, declined |
//! | `a_write_depends_on_a_lock` | written while held; not after the release, the loss, the removal; not by another coordinator's guard |
//! | `a_late_holder_writes_nothing` | conditional writes race the loss of the lock: none comes after the next holder's |
//! | `a_holder_can_write_during_a_shutdown` | work that a shutdown waits for can write |
//! | `a_lost_reply_is_indeterminate` | nothing is called failed that was applied |
//! | `watch_continues_across_cuts_restarts_and_lost_sessions` | `changed` and `watch`: the newest value, over cuts, restarts and lost sessions |
//! | `bad_names_and_values_are_refused` | typed errors, nothing left |
//! | `foreign_data_is_reported_as_corrupt` | `Corrupt` |
//! | `a_dropped_update_is_applied_at_most_once` | dropped at every poll |
//! | `a_counter_is_exact_under_contention`, `a_counter_is_exact_over_lost_replies` | each increment once, or at most once where it is indeterminate |
//! | `a_counter_rejects_overflow_and_non_numeric_values` | overflow, compare-and-set, no number |

mod counter;
mod guarded_writes;
mod watching;
mod writing;

use super::table;
use counter::{
    a_counter_is_exact_over_lost_replies, a_counter_is_exact_under_contention,
    a_counter_rejects_overflow_and_non_numeric_values,
};
use guarded_writes::{
    a_holder_can_write_during_a_shutdown, a_late_holder_writes_nothing, a_write_depends_on_a_lock,
};
use watching::watch_continues_across_cuts_restarts_and_lost_sessions;
use writing::{
    a_dropped_update_is_applied_at_most_once, a_lost_reply_is_indeterminate,
    an_update_retries_on_conflict_until_its_timeout, bad_names_and_values_are_refused,
    foreign_data_is_reported_as_corrupt, one_of_many_writers_wins, updates_under_contention_are_exact,
    versions_and_conditions,
};

table! {
    versions_and_conditions
    one_of_many_writers_wins
    updates_under_contention_are_exact
    an_update_retries_on_conflict_until_its_timeout
    a_write_depends_on_a_lock {if conditional_writes}
    a_late_holder_writes_nothing {if conditional_writes}
    a_holder_can_write_during_a_shutdown {if conditional_writes}
    a_lost_reply_is_indeterminate
    watch_continues_across_cuts_restarts_and_lost_sessions
    bad_names_and_values_are_refused
    foreign_data_is_reported_as_corrupt
    a_dropped_update_is_applied_at_most_once
    a_counter_is_exact_under_contention
    a_counter_is_exact_over_lost_replies
    a_counter_rejects_overflow_and_non_numeric_values
}
