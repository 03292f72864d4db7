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
//! * **The prefix of a fingerprint** (Session 12). It only matters if a restore reuses a version
//!   while the session stays connected.
//! * **`pending_expiry`** (Queue 12), which only matters for a service without a clock.
//! * **The number of round trips, connections and events** (Queue 4; Session 3 and 10).
//! * **The check of the stored format version** (LockBackend 5). If your backend is built on
//!   `Store`, leasehold performs this check for you.
//! * **`Session::hold_condition`**, because evaluating the condition it returns requires the
//!   service's own client.

mod access;
mod batches;
mod deletion;
mod enqueueing;
mod entry_updates;
mod fault_injection;
mod following;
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
    long_queue::reads_of_a_long_queue_return_every_entry "Queue 2, Queue 3, Queue 9, Session 7"
    races::concurrent_enqueues_become_visible_in_order "Queue 1, Queue 3, Queue 10"
    races::a_stalled_enqueue_does_not_jump_the_queue "Queue 1"
    races::enqueue_if_free_never_lands_behind_a_conflicting_entry "Queue 2"
    races::a_reload_does_not_hide_a_concurrent_change "Queue 3, Queue 9"
    races::a_waiter_is_never_falsely_reported_as_first "Queue 3, Queue 4"
    races::a_withdrawal_cancels_a_concurrent_enqueue "Queue 5"
    races::an_update_does_not_revive_a_withdrawn_entry "Queue 5, Queue 6"
    races::an_entry_keeps_its_place_during_an_update "Queue 6"
    races::a_downgrade_does_not_overwrite_a_concurrent_update "Queue 6"
    races::enqueues_racing_with_close_leave_no_entries "Session 1, Session 4"
    races::close_marks_the_session_lost_before_removing_its_entries "Session 4"
    races::register_reads_are_monotonic "Session 5"
    races::exactly_one_conditional_change_succeeds_per_version "Session 6, Session 9"
    races::no_guarded_write_lands_after_a_withdrawal "Session 6"
    races::no_guarded_write_lands_after_a_downgrade "Session 6"
    races::no_guarded_write_lands_after_the_session_ends "Session 1, Session 6"
    races::a_stalled_guarded_write_is_not_applied_after_the_hold_ends "Session 6"
    enqueueing::enqueue_appends_to_the_queue "Queue 1"
    enqueueing::enqueue_is_idempotent "Queue 1"
    enqueueing::a_repeated_enqueue_does_not_hide_another_sessions_entry "Queue 1"
    enqueueing::concurrent_enqueues_on_busy_queues_do_not_hide_their_holders "Queue 1"
    enqueueing::order_numbers_increase_across_removals_and_sessions "Queue 1"
    enqueueing::enqueue_if_free_leaves_a_busy_queue_unchanged "Queue 2"
    enqueueing::enqueue_if_free_admits_only_compatible_modes "Queue 2"
    enqueueing::at_most_one_concurrent_enqueue_if_free_succeeds "Queue 2"
    enqueueing::a_session_reads_its_own_writes "Queue 3"
    enqueueing::entry_modes_and_values_round_trip "Queue 1, Queue 7"
    enqueueing::oversized_values_are_rejected "LockBackend 3"
    waiting::wait_reports_deleted_entries "Queue 3, Queue 4"
    waiting::wait_reports_mode_and_version_changes "Queue 4, Queue 6"
    waiting::wait_returns_if_the_target_has_already_changed "Queue 4"
    waiting::wait_does_not_miss_changes_during_watch_setup "Queue 4"
    waiting::a_change_wakes_only_interested_waiters "Queue 4"
    waiting::a_queue_watcher_is_woken_by_enqueues_withdrawals_and_mode_changes "Queue 4"
    waiting::deleting_an_entry_wakes_all_its_waiters "Queue 4"
    waiting::waiters_reach_the_head_of_the_queue_in_order "Queue 3, Queue 4"
    waiting::a_dropped_wait_does_not_affect_other_waits "Queue 4, Queue 8"
    withdrawal::a_withdrawal_removes_exactly_one_entry "Queue 5"
    withdrawal::an_entry_can_be_withdrawn_by_another_session "Queue 5"
    withdrawal::a_withdrawn_attempt_cannot_be_enqueued_again "Queue 5"
    withdrawal::a_tombstone_does_not_block_other_attempts "Queue 2, Queue 5"
    withdrawal::a_dropped_enqueue_can_be_withdrawn "Queue 5, Queue 8"
    entry_updates::update_entry_preserves_the_queue_position_and_order_number "Queue 1, Queue 6"
    entry_updates::update_entry_rejects_a_stale_version "Queue 6"
    entry_updates::update_entry_by_another_session_keeps_the_owner "Queue 6, Session 1"
    entry_updates::update_entry_fails_for_a_missing_entry "Queue 6"
    entry_updates::concurrent_entry_updates_do_not_overwrite_each_other "Queue 6"
    naming::unusual_names_do_not_collide "Queue 7"
    naming::maximum_length_paths_do_not_collide "Queue 7, Session 7, Session 10"
    naming::list_keys_shows_entries_and_tombstones_in_the_documented_format "Session 1"
    naming::only_non_empty_queues_are_listed "Queue 7"
    naming::a_multi_page_listing_is_complete "Queue 7"
    naming::foreign_data_is_ignored "Queue 7"
    sessions::entries_are_deleted_when_their_session_expires "Session 1, Session 2"
    sessions::waits_fail_when_the_session_ends "Session 2, Queue 4"
    sessions::renewals_keep_a_session_alive_past_its_ttl "Session 2"
    sessions::one_session_serves_many_queues "Session 3"
    sessions::close_removes_entries_and_tombstones "Session 4"
    sessions::close_removes_entries_promptly_after_a_long_outage "Session 4"
    sessions::a_dropped_session_expires_after_its_ttl "Session 1, Session 4"
    sessions::a_disconnected_session_is_marked_lost_before_it_expires "Session 2"
    sessions::a_session_survives_a_brief_disconnect "Session 2"
    sessions::open_session_fails_within_the_connect_timeout "LockBackend 2"
    sessions::own_entries_lists_only_entries_owned_by_the_session "Session 7"
    sessions::operations_respect_the_request_timeout_during_an_outage "LockBackend 3, Session 4"
    fault_injection::a_change_while_disconnected_is_not_missed "Queue 4"
    fault_injection::a_change_after_reconnecting_is_not_missed "Queue 4"
    fault_injection::a_manually_deleted_entry_is_detected "Queue 1, Queue 4, Queue 9"
    fault_injection::data_survives_a_server_restart "Queue 1, Queue 4"
    fault_injection::retrying_after_a_lost_reply_does_not_duplicate_the_entry "Queue 1, LockBackend 3"
    fault_injection::a_withdrawal_can_be_retried_after_a_lost_reply "Queue 5, LockBackend 3"
    fault_injection::a_write_is_not_retried_after_a_lost_reply "Session 6, LockBackend 3"
    fault_injection::a_write_on_a_broken_connection_is_indeterminate "Session 6, LockBackend 3"
    fault_injection::a_write_in_flight_when_its_session_closes_is_indeterminate "Session 6, LockBackend 3"
    fault_injection::an_enqueue_on_a_broken_connection_is_indeterminate "Queue 1, LockBackend 3"
    fault_injection::reads_and_reloads_work_without_notifications "Queue 9"
    fault_injection::updates_and_deletes_on_a_broken_connection_are_indeterminate "LockBackend 3"
    fault_injection::an_outage_is_not_mistaken_for_missing_data "Queue 9, Session 5"
    registers::a_register_starts_absent_and_writes_increase_its_version "Session 5, Session 6"
    registers::concurrent_conditional_writes_do_not_lose_updates "Session 6"
    registers::register_changed_reports_each_version "Session 5"
    registers::register_changed_survives_a_disconnect "Session 5"
    registers::a_register_outlives_its_session "Session 5"
    guarded_writes::conditional_write_succeeds_only_if_the_entry_exists "Session 6"
    guarded_writes::conditional_write_requires_a_matching_mode "Session 6"
    guarded_writes::a_recreated_entry_does_not_satisfy_stale_conditions "Session 6, Queue 5, Queue 6"
    deletion::delete_requires_the_current_version "Session 9"
    deletion::versions_increase_across_deletions "Session 5"
    deletion::a_recreated_register_rejects_old_versions "Session 9"
    deletion::a_recreated_register_rejects_stale_guarded_writes "Session 6, Session 9"
    deletion::a_recreated_register_can_be_modified_without_reading_it "Session 6, Session 9"
    deletion::waiters_are_notified_of_a_deletion "Session 9"
    deletion::a_deletion_while_disconnected_is_not_missed "Session 9"
    deletion::concurrent_writes_and_deletes_do_not_lose_updates "Session 5, Session 6, Session 9"
    deletion::unconditional_writes_succeed_despite_concurrent_deletes "Session 5, Session 9"
    deletion::a_deletion_leaves_no_data "Session 9"
    deletion::the_format_version_is_never_deleted "Session 9"
    register_listing::each_register_kind_is_listed_separately "Session 10"
    register_listing::pagination_accepts_any_string_as_a_cursor "Session 10"
    register_listing::registers_can_be_filtered_by_prefix "Session 10"
    register_listing::unusual_names_are_listed_and_deleted_independently "Session 9, Session 10"
    register_listing::listings_skip_foreign_data_and_nested_namespaces "Session 10"
    register_listing::concurrent_deletes_do_not_hide_other_registers "Session 10"
    batches::a_batch_agrees_with_separate_reads "Session 11"
    batches::a_full_batch_returns_long_queues_whole "Session 11"
    batches::a_batch_of_the_largest_values_succeeds "Session 11"
    batches::a_fingerprint_matches_until_the_register_changes "Session 12"
    following::the_first_report_has_exactly_the_registers_under_the_prefix "Session 13"
    following::writes_and_deletions_are_reported_in_order "Session 13"
    following::changes_are_reported_without_notifications "Session 13"
    following::changes_while_disconnected_are_reported "Session 13"
    following::a_restore_is_reported "Session 13"
    model_based::random_operations_match_the_queue_model "Queue 1, Queue 2, Queue 3, Queue 5, Queue 6, Session 1, Session 4"
}
