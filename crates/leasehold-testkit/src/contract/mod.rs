//! The conformance suite for the backend contract defined in `leasehold-core`.
//!
//! A case is an async function that uses a [`TestService`] and panics on failure. Each one has its
//! own namespace and cites the clauses it tests. Use the [`conformance`](crate::conformance) module
//! to run them.
//!
//! When a case depends on another session's write, it waits for that write instead of relying on
//! timing. Cases sleep only to check that something does *not* happen, or to time an action
//! relative to a session's renewals.
//!
//! Wherever the contract promises that operations are atomic or ordered, the `races` cases run
//! those operations concurrently. With `LEASEHOLD_NIGHTLY=1`, these cases run up to ten times as
//! many rounds.
//!
//! The suite is itself tested against a table of deliberately broken backends, which you can find
//! in this crate's `tests/broken_backends`.
//!
//! # What the suite can't test
//!
//! The cases use a single server and can't see inside it, so your backend needs its own tests for
//! the following parts of the contract. References such as "Queue 1" are to the numbered clauses in
//! each trait's documentation.
//!
//! * **Very short races** (Queue 1, 2, 5 and 6; Session 1, 6 and 9). If you forget to take an SQL
//!   lock, the race window may last only microseconds. Pause a transaction halfway, for example
//!   with a trigger, and check that a conflicting request waits.
//! * **A last-moment renewal that races with the removal of expired sessions** (Session 1 and 2).
//!   You can test this race by pausing a transaction too.
//! * **The session's exact local deadline** (Session 2). The deadline must be measured from a time
//!   before the renewal request was sent. If your backend declares `safe_deadline`, the deadline
//!   must remain valid even if the server's clock jumps.
//! * **Queues with more than 1,200 entries** (Queue 3 and 9). If your backend reads larger pages
//!   than that, test a queue that spans several of them and changes between two pages.
//! * **Reads from a lagging replica or a deposed leader** (Session 5 and 10).
//! * **Durability** (Queue 10 and 11). The cases kill the server, but they neither promote a
//!   replica nor lose unflushed data.
//! * **A delayed enqueue request** that arrives over an abandoned connection after the attempt has
//!   been withdrawn (Queue 5). Use a proxy that holds requests back.
//! * **`reload_register`** (Session 8). If this method fails to refresh a cached register, the only
//!   symptom is that waiters wake up early or late. Even the `reconciliation` cases can miss such a
//!   bug, because leasehold wakes the waiters after each reload anyway.
//! * **`pending_expiry`** (Queue 12), which only matters for a service without a clock.
//! * **The number of round trips, connections and events** (Queue 4; Session 3 and 10).
//! * **The check of the stored format version** (LockBackend 5). If your backend is built on
//!   `Store`, leasehold performs this check for you.
//! * **`Session::hold_condition`**, because evaluating the condition it returns requires the
//!   service's own client.

mod access;
mod deletion;
mod enqueueing;
mod entry_updates;
mod fault_injection;
mod guarded_writes;
mod long_queue;
mod memory_test_service;
mod model_based;
mod naming;
mod queue_client;
mod races;
mod register_listing;
mod registers;
mod sessions;
mod test_service;
mod waiting;
mod withdrawal;

pub use access::Access;
pub use memory_test_service::MemoryTestService;
pub use test_service::TestService;

use crate::conformance::{Case, body};

/// Runs a single case on the current runtime. This is only meant for testing the suite itself.
///
/// # Panics
/// Panics if the case fails, or if no case with this name cites `clause`.
#[doc(hidden)]
pub async fn run_case(name: &str, clause: &str, service: std::sync::Arc<dyn TestService>) {
    let case = CASES.iter().find(|case| case.name == name);
    let case = case.unwrap_or_else(|| panic!("no case is named {name}"));
    assert!(case.clauses.split(", ").any(|cited| cited == clause), "{name} doesn't cite {clause}");

    (case.run)(service).await;
}

macro_rules! table {
    ($($module:ident::$name:ident $clauses:literal)*) => {
        /// All cases.
        pub(crate) static CASES: &[Case] = &[$(Case {
            name: concat!(stringify!($module), "::", stringify!($name)),
            clauses: $clauses,
            behaviours: &[],
            run: body!($module::$name, crate::fixture::Fixture::for_contract),
        }),*];
    };
}

table! {
    // These two take the longest, so they start first.
    sessions::a_session_expires_one_ttl_after_its_last_renewal "Session 1, Session 2"
    long_queue::no_entry_of_a_long_queue_is_overlooked "Queue 2, Queue 3, Queue 9, Session 7"
    races::no_entry_appears_ahead_of_a_placed_entry "Queue 1, Queue 3, Queue 10"
    races::a_stalled_enqueue_does_not_overtake "Queue 1"
    races::enqueue_if_free_never_lands_behind_a_conflicting_entry "Queue 2"
    races::a_reload_does_not_hide_a_concurrent_change "Queue 3, Queue 9"
    races::a_waiter_is_only_first_if_it_reached_the_head "Queue 3, Queue 4"
    races::a_withdrawal_cancels_a_concurrent_enqueue "Queue 5"
    races::an_update_does_not_revive_a_withdrawn_entry "Queue 5, Queue 6"
    races::an_entry_keeps_its_place_during_an_update "Queue 6"
    races::a_downgrade_does_not_overwrite_a_concurrent_update "Queue 6"
    races::a_closing_session_gains_no_entry "Session 1, Session 4"
    races::a_closing_session_is_lost_before_its_entries_go "Session 4"
    races::a_register_never_goes_back_in_time "Session 5"
    races::only_one_change_to_a_version_succeeds "Session 6, Session 9"
    races::no_guarded_write_lands_after_a_withdrawal "Session 6"
    races::no_guarded_write_lands_after_a_downgrade "Session 6"
    races::no_guarded_write_lands_after_the_session_ends "Session 1, Session 6"
    races::a_stalled_guarded_write_does_not_land_late "Session 6"
    enqueueing::an_entry_goes_to_the_end "Queue 1"
    enqueueing::a_repeated_enqueue_returns_the_same_order "Queue 1"
    enqueueing::orders_grow_across_removals_and_session_ends "Queue 1"
    enqueueing::enqueue_if_free_leaves_a_busy_queue_unchanged "Queue 2"
    enqueueing::enqueue_if_free_admits_only_compatible_modes "Queue 2"
    enqueueing::concurrent_enqueues_if_free_place_at_most_one_entry "Queue 2"
    enqueueing::a_session_reads_its_own_writes "Queue 3"
    enqueueing::entries_carry_modes_and_values "Queue 1, Queue 7"
    enqueueing::a_value_that_is_too_large_is_refused "LockBackend 3"
    waiting::changed_reports_deleted_entries "Queue 3, Queue 4"
    waiting::changed_reports_modes_and_versions "Queue 4, Queue 6"
    waiting::changed_reports_earlier_changes_at_once "Queue 4"
    waiting::changed_misses_nothing "Queue 4"
    waiting::a_change_wakes_only_interested_waiters "Queue 4"
    waiting::queue_waiter_is_woken_by_member_and_mode_changes "Queue 4"
    waiting::deleting_an_entry_wakes_all_its_waiters "Queue 4"
    waiting::predecessor_lets_waiters_reach_the_head_in_order "Queue 3, Queue 4"
    waiting::a_dropped_wait_does_not_affect_other_waits "Queue 4, Queue 8"
    withdrawal::a_withdrawal_removes_exactly_one_entry "Queue 5"
    withdrawal::entry_of_another_session_can_be_withdrawn "Queue 5"
    withdrawal::withdrawn_is_final "Queue 5"
    withdrawal::a_tombstone_does_not_block_other_attempts "Queue 2, Queue 5"
    withdrawal::a_dropped_enqueue_can_be_withdrawn "Queue 5, Queue 8"
    entry_updates::update_entry_keeps_position_and_order "Queue 1, Queue 6"
    entry_updates::update_entry_compares_versions "Queue 6"
    entry_updates::update_entry_by_another_session_keeps_the_owner "Queue 6, Session 1"
    entry_updates::update_entry_fails_for_a_missing_entry "Queue 6"
    entry_updates::concurrent_entry_updates_do_not_overwrite_each_other "Queue 6"
    naming::hostile_names_are_kept_apart "Queue 7"
    naming::the_longest_paths_are_kept_apart "Queue 7, Session 7, Session 10"
    naming::the_test_service_lists_keys_as_documented "Session 1"
    naming::queues_lists_only_paths_with_contenders "Queue 7"
    naming::a_listing_of_several_pages_is_whole "Queue 7"
    naming::foreign_data_is_ignored "Queue 7"
    sessions::session_expiry_deletes_its_entries "Session 1, Session 2"
    sessions::waits_fail_when_the_session_ends "Session 2, Queue 4"
    sessions::a_session_outlives_its_ttl "Session 2"
    sessions::one_session_serves_many_queues "Session 3"
    sessions::close_removes_everything "Session 4"
    sessions::a_dropped_session_ends_within_its_ttl "Session 1, Session 4"
    sessions::a_cut_session_is_lost_locally_before_it_expires "Session 2"
    sessions::a_short_cut_is_survived "Session 2"
    sessions::open_session_fails_within_the_connect_timeout "LockBackend 2"
    sessions::own_entries_lists_the_entries_of_the_session "Session 7"
    sessions::every_operation_ends_in_time "LockBackend 3, Session 4"
    fault_injection::a_change_during_a_cut_is_not_missed "Queue 4"
    fault_injection::a_change_after_a_cut_is_not_missed "Queue 4"
    fault_injection::an_entry_deleted_by_hand_is_noticed "Queue 1, Queue 4, Queue 9"
    fault_injection::a_restart_loses_nothing "Queue 1, Queue 4"
    fault_injection::a_lost_reply_leaves_one_entry "Queue 1, LockBackend 3"
    fault_injection::a_lost_reply_of_a_withdrawal_can_be_repeated "Queue 5, LockBackend 3"
    fault_injection::a_write_is_never_repeated "Session 6, LockBackend 3"
    fault_injection::a_write_on_a_broken_connection_is_indeterminate "Session 6, LockBackend 3"
    fault_injection::a_write_in_flight_when_its_session_closes_is_indeterminate "Session 6, LockBackend 3"
    fault_injection::an_enqueue_on_a_broken_connection_is_indeterminate "Queue 1, LockBackend 3"
    fault_injection::reads_and_reloads_need_no_notifications "Queue 9"
    fault_injection::other_changes_on_a_broken_connection_are_indeterminate "LockBackend 3"
    fault_injection::an_outage_is_not_mistaken_for_missing_data "Queue 9, Session 5"
    registers::versions_begin_absent_and_grow "Session 5, Session 6"
    registers::one_of_many_writers_wins "Session 6"
    registers::register_changed_reports_each_version "Session 5"
    registers::register_changed_survives_a_cut "Session 5"
    registers::a_register_outlives_its_session "Session 5"
    guarded_writes::conditional_write_succeeds_only_if_the_entry_exists "Session 6"
    guarded_writes::conditional_write_requires_the_same_access "Session 6"
    guarded_writes::a_recreated_entry_meets_no_condition_on_the_removed_entry "Session 6, Queue 5, Queue 6"
    deletion::a_deletion_needs_the_current_version "Session 9"
    deletion::versions_rise_across_deletions "Session 5"
    deletion::versions_of_an_earlier_incarnation_are_refused "Session 9"
    deletion::guarded_writes_to_an_earlier_incarnation_are_refused "Session 6, Session 9"
    deletion::a_session_can_change_an_incarnation_that_it_never_read "Session 6, Session 9"
    deletion::waiters_learn_of_a_deletion "Session 9"
    deletion::a_deletion_during_a_cut_is_not_missed "Session 9"
    deletion::concurrent_writers_and_deleters_lose_no_update "Session 5, Session 6, Session 9"
    deletion::unconditional_writes_succeed_between_deletions "Session 5, Session 9"
    deletion::a_deletion_leaves_no_data "Session 9"
    deletion::the_format_version_is_never_deleted "Session 9"
    register_listing::each_kind_is_listed_alone "Session 10"
    register_listing::a_page_starts_after_any_text "Session 10"
    register_listing::a_prefix_selects_the_registers "Session 10"
    register_listing::hostile_names_are_listed_and_deleted_apart "Session 9, Session 10"
    register_listing::foreign_keys_and_nested_namespaces_are_skipped "Session 10"
    register_listing::a_listing_has_every_lasting_register_during_changes "Session 10"
    model_based::random_operations_match_the_queue_model "Queue 1, Queue 2, Queue 3, Queue 5, Queue 6, Session 1, Session 4"
}
