//! The conformance suite for each clause of the backend contract in `leasehold-core`.
//!
//! A case is an async function that uses a [`TestService`] and panics on failure. Each case has
//! its own namespace and cites the tested clauses. [`conformance`](crate::conformance) runs the
//! cases.
//!
//! Cases wait for the writes of other sessions instead of relying on timing. They sleep only to
//! give a forbidden event time to happen, or to get out of step with renewals.
//!
//! This suite does not test:
//!
//! * The number of round trips, connections and events (Queue 4, Session 3 and 10). Counting needs
//!   tools specific to the service.
//! * The withdrawal of an enqueue that is really still in flight (Queue 5). This needs a network
//!   that holds requests back.

mod access;
mod deletion;
mod enqueueing;
mod entry_updates;
mod fault_injection;
mod guarded_writes;
mod memory_test_service;
mod model_based;
mod naming;
mod queue_client;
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
