//! The conformance suite that tests the mutex's guarantees on any backend.
//!
//! Each case is an async function that uses a [`TestService`] and panics on failure. Use the
//! [`conformance`](crate::conformance) module to run them.
//!
//! The same cases also test the other recipes that can act as a mutex: a semaphore with one permit,
//! the write side of a read-write lock, and an election.
//!
//! The table in [`conformance`](crate::conformance#behaviours) lists the behaviours that the cases
//! verify. The suite also includes `renewals_keep_the_lock_held_past_the_ttl`,
//! `excess_waiters_are_queued_locally`, `a_release_wakes_one_waiter`,
//! `a_removed_waiter_must_requeue_to_acquire_the_lock`,
//! `locks_stay_held_while_the_application_runtime_is_blocked` and the `lifecycle` group, which
//! tests the coordinator.

pub(crate) mod adapters;
mod cancel;
mod exclusion;
mod faults;
mod lifecycle;
mod loss;
mod names;

use std::sync::Arc;

use futures::future::LocalBoxFuture;

use crate::contract::TestService;
use crate::fixture::Fixture;
use adapters::{AdaptedCoordinator, MutexAdapter, MutexFixture};

/// A case of the mutex suite.
pub(crate) struct MutexCase {
    /// The name of the case, including its group.
    pub(crate) name: &'static str,
    /// The numbers of the behaviours that the case proves.
    pub(crate) behaviours: &'static [u32],
    run: fn(MutexFixture) -> LocalBoxFuture<'static, ()>,
}

impl MutexCase {
    /// Runs the case with `adapter` on the caller's thread. Panics if the case fails.
    ///
    /// # Cancel safety
    /// Cancelling drops the coordinators and guards of the case.
    pub(crate) fn run(
        &self,
        service: Arc<dyn TestService>,
        adapter: MutexAdapter,
    ) -> LocalBoxFuture<'static, ()> {
        let wrap_coordinator = move |coordinator| AdaptedCoordinator { coordinator, adapter };
        (self.run)(Fixture::of_kind(&service, adapter.kind(), wrap_coordinator))
    }

    /// Returns the reason to skip the case for this adapter, or `None` if the case applies.
    pub(crate) fn skip_reason(&self, exclusive: MutexAdapter) -> Option<&'static str> {
        let applies = |(case, adapter, _): &&(&str, &str, &str)| {
            *case == self.name
                && (*adapter == exclusive.name() || *adapter == "*" && exclusive.name() != "mutex")
        };
        SKIPPED_FOR_ADAPTERS.iter().find(applies).map(|(_, _, reason)| *reason)
    }
}

/// The cases that do not apply to an adapter: case, adapter (`*` for all except the mutex), reason.
const SKIPPED_FOR_ADAPTERS: [(&str, &str, &str); 2] = [
    (
        "exclusion::a_release_wakes_one_waiter",
        "semaphore",
        "a semaphore's release wakes two waiters; see semaphore::a_release_wakes_at_most_two_waiters",
    ),
    ("lifecycle::status_reflects_the_session_state", "*", "the case uses no lock"),
];

macro_rules! table {
    ($($module:ident::$name:ident $([$($behaviour:literal),*])?)*) => {
        /// All cases.
        pub(crate) static CASES: &[MutexCase] = &[$(MutexCase {
            name: concat!(stringify!($module), "::", stringify!($name)),
            behaviours: &[$($($behaviour),*)?],
            run: $crate::conformance::body!($module::$name, std::convert::identity),
        }),*];
    };
}

table! {
    exclusion::only_one_contender_holds_the_lock_at_a_time [1]
    exclusion::a_waiter_keeps_waiting_when_its_predecessor_cancels [2]
    exclusion::waiters_acquire_in_fifo_order [8]
    exclusion::tasks_sharing_a_session_exclude_each_other [6]
    exclusion::a_hundred_tasks_acquire_the_lock_one_at_a_time [21]
    exclusion::excess_waiters_are_queued_locally
    exclusion::a_release_wakes_one_waiter
    exclusion::exactly_one_concurrent_try_lock_succeeds [7]
    exclusion::try_lock_does_not_jump_the_queue [7]
    exclusion::release_invalidates_held_handles_and_frees_the_lock [4]
    exclusion::fencing_tokens_increase_with_every_handoff [17, 34]
    loss::session_expiry_notifies_the_holder_and_frees_the_lock [16]
    loss::a_lost_guard_stays_lost [24]
    loss::a_stale_release_does_not_affect_the_next_holder [5]
    loss::manually_deleting_the_entry_notifies_the_holder [23]
    loss::a_waiter_requeues_after_its_session_expires [3]
    loss::a_disconnected_holder_is_notified_before_its_entry_expires [32]
    loss::the_lock_is_freed_after_its_holder_crashes [22]
    loss::a_crashed_waiter_does_not_stall_the_queue [33]
    loss::renewals_keep_the_lock_held_past_the_ttl
    loss::locks_stay_held_while_the_application_runtime_is_blocked
    cancel::a_cancelled_waiter_leaves_the_queue [10]
    cancel::a_timed_out_waiter_leaves_the_queue [11]
    cancel::a_timeout_racing_with_the_grant_does_not_leak_the_lock [12]
    cancel::cancelling_immediately_leaves_no_entry [25, 31]
    cancel::a_cancelled_call_does_not_make_the_next_try_lock_busy [31]
    cancel::lock_and_release_can_be_dropped_at_every_poll [10]
    cancel::cancelling_a_running_closure_releases_the_lock [10]
    faults::holders_and_waiters_survive_a_brief_disconnect [9]
    faults::a_lock_requested_during_an_outage_is_granted_afterwards [14]
    faults::a_lock_lost_in_a_long_outage_can_be_reacquired [14]
    faults::waiters_survive_a_server_restart [15]
    faults::release_during_an_outage_fails_but_frees_the_lock_later [18]
    faults::a_lost_enqueue_reply_does_not_duplicate_the_entry [19]
    faults::cancelling_after_a_lost_enqueue_reply_leaves_no_entry [19]
    faults::a_new_session_does_not_adopt_an_orphaned_entry [20]
    faults::foreign_data_is_ignored [13]
    faults::a_waiter_requeues_after_the_queue_is_deleted [28]
    names::invalid_names_are_rejected [26, 27]
    names::unusual_names_do_not_collide [26, 27]
    lifecycle::shutdown_waits_for_running_work_then_releases_the_lock
    lifecycle::timed_out_shutdown_frees_locks_only_after_the_ttl
    lifecycle::dropping_the_last_handle_closes_the_session [71]
    lifecycle::guards_and_waiters_can_be_dropped_outside_a_runtime
    lifecycle::a_coordinator_can_be_used_from_several_runtimes
    lifecycle::status_reflects_the_session_state
    lifecycle::a_lazy_coordinator_connects_once_the_service_is_reachable
    lifecycle::a_coordinator_with_a_different_ttl_gets_its_own_session
    loss::a_removed_waiter_must_requeue_to_acquire_the_lock
}
