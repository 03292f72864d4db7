//! The conformance suite for network costs.
//!
//! It checks how an operation's traffic grows with the number of participants, that listings and
//! idle sessions batch their reads, and how a backend copes with a burst of requests on a slow
//! link.
//!
//! Each case's name says how fast the traffic may grow. Your backend must either run each case or
//! [give a reason for skipping it](crate::conformance#skipped-cases).
//!
//! # Implementation
//!
//! 1. Most cases run with a small and a large group of participants. Each group connects through a
//!    proxy that counts the bytes in both directions.
//! 2. The byte counts include unrelated traffic from session renewals and from watches that are
//!    still being opened or closed. To filter it out, the case repeats the operation and compares
//!    the large group's *lowest* count with the small group's *median* count.
//! 3. The case passes as soon as the large group's traffic is within the limit, and doesn't fail
//!    until the test timeout has elapsed. As a result, a busy machine can hide a bug but cannot
//!    cause a spurious failure.
//! 4. The proxy can't tell requests apart, so the cases about batching record the calls to
//!    `Session::read_batch` instead. A read that the batch leaves unanswered takes its own request.

mod batch_log;
mod burst;
mod growth;
mod idle;
mod listings;
mod locks;
mod multi_lock;
mod shared_state;

crate::recipes::table! {
    locks::mutex_traffic_is_independent_of_waiter_count [91]
    locks::read_lock_traffic_is_independent_of_reader_count [91]
    locks::semaphore_traffic_is_independent_of_holder_count [91]
    locks::semaphore_traffic_is_at_most_linear_in_waiter_count [92]
    locks::rw_lock_traffic_is_at_most_linear_in_waiter_count [92]
    locks::release_request_traffic_is_at_most_linear_in_holder_count [92]
    shared_state::group_join_traffic_is_at_most_linear_in_member_count [92]
    shared_state::election_traffic_is_at_most_linear_in_observer_count [92]
    shared_state::write_traffic_is_at_most_linear_in_watcher_count [92]
    shared_state::partition_join_traffic_is_at_most_linear_in_member_count [92]
    shared_state::watch_traffic_is_independent_of_local_watcher_count [93]
    idle::an_unchanged_register_is_not_downloaded_again [110]
    idle::a_read_only_client_does_not_download_an_unchanged_register_again [110]
    idle::idle_schedules_are_checked_in_batches [110]
    idle::standbys_are_checked_in_batches [93]
    idle::election_observers_are_checked_in_batches [93]
    shared_state::counter_traffic_is_at_most_linear_in_task_count [94]
    multi_lock::multi_lock_traffic_is_at_most_linear_in_member_count [94]
    locks::job_traffic_is_independent_of_history_size [95]
    locks::job_traffic_is_at_most_linear_in_replica_count [96]
    locks::single_flight_traffic_is_at_most_linear_in_caller_count [96]
    locks::double_barrier_traffic_is_at_most_quadratic_in_party_count [96]
    locks::prefix_listing_traffic_is_independent_of_unrelated_names [97]
    listings::queues_are_listed_in_batches [97]
    listings::a_wait_chain_is_read_in_batches [97]
    listings::schedules_are_listed_in_batches [97]
    listings::a_history_is_read_in_batches [97]
    burst::a_burst_of_acquisitions_succeeds_over_a_slow_link [98]
}
