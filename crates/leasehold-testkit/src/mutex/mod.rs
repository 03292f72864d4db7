//! The conformance suite that tests the mutex's guarantees on any backend.
//!
//! Each case is an async function that uses a [`TestService`] and panics on failure. Use the
//! [`conformance`](crate::conformance) module to run them.
//!
//! The same cases also test the other recipes that can act as a mutex: a semaphore with one permit,
//! the write side of a read-write lock, and an election.
//!
//! The table in [`conformance`](crate::conformance#behaviours) lists the behaviours that the cases
//! verify. The suite also includes `a_holder_outlives_its_ttl`, `a_backlog_waits_in_the_process`,
//! `a_release_wakes_one_waiter`, `a_removed_waiter_is_not_granted`,
//! `a_blocked_application_keeps_its_locks` and the `lifecycle` group, which tests the coordinator.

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
use adapters::{MutexAdapter, MutexFixture, MutexNode};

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
        let make_node = move |coordinator| MutexNode { coordinator, adapter };
        (self.run)(Fixture::of_kind(&service, adapter.kind(), make_node))
    }

    /// Returns the reason to skip the case for this adapter, or `None` if the case applies.
    pub(crate) fn skip_reason(&self, exclusive: MutexAdapter) -> Option<&'static str> {
        let is_it = |(case, adapter, _): &&(&str, &str, &str)| {
            *case == self.name
                && (*adapter == exclusive.name() || *adapter == "*" && exclusive.name() != "mutex")
        };
        SKIPPED_FOR_ADAPTERS.iter().find(is_it).map(|(_, _, reason)| *reason)
    }
}

/// The cases that do not apply to an adapter: case, adapter (`*` for all except the mutex), reason.
const SKIPPED_FOR_ADAPTERS: [(&str, &str, &str); 2] = [
    (
        "exclusion::a_release_wakes_one_waiter",
        "semaphore",
        "a semaphore's release wakes two waiters; see semaphore::a_release_wakes_two_at_most",
    ),
    ("lifecycle::the_status_follows_the_session", "*", "the case uses no lock"),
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
    exclusion::many_contenders_one_holder [1]
    exclusion::a_waiter_waits_for_all_ahead [2]
    exclusion::first_come_first_served [8]
    exclusion::tasks_of_one_session_exclude_each_other [6]
    exclusion::a_hundred_tasks [21]
    exclusion::a_backlog_waits_in_the_process
    exclusion::a_release_wakes_one_waiter
    exclusion::try_lock_from_several_nodes [7]
    exclusion::try_lock_does_not_overtake [7]
    exclusion::a_release_is_reported_and_final [4]
    exclusion::tokens_rise_over_every_handover [17, 34]
    loss::a_lost_session_is_reported_and_hands_over [16]
    loss::a_lost_guard_stays_lost [24]
    loss::a_stale_release_does_not_affect_the_next_holder [5]
    loss::an_entry_removed_by_hand_is_reported_as_lost [23]
    loss::a_waiters_lost_session_is_no_grant [3]
    loss::a_cut_holder_is_notified_before_its_entry_expires [32]
    loss::a_dead_holder_frees_its_lock [22]
    loss::a_dead_waiter_does_not_stall_the_queue [33]
    loss::a_holder_outlives_its_ttl
    loss::a_blocked_application_keeps_its_locks
    cancel::cancelled_while_waiting [10]
    cancel::timeout_while_waiting [11]
    cancel::timeout_racing_the_grant [12]
    cancel::cancelled_before_it_began [25, 31]
    cancel::dropped_at_every_poll [10]
    cancel::work_is_dropped_with_its_caller [10]
    faults::a_short_cut_while_waiting [9]
    faults::lock_requested_during_a_cut_is_granted_afterwards [14]
    faults::a_long_cut_loses_and_recovers [14]
    faults::a_restart_while_waiting [15]
    faults::release_during_a_cut_fails_and_frees_the_lock_later [18]
    faults::an_enqueue_with_a_lost_reply [19]
    faults::a_cancelled_enqueue_with_a_lost_reply [19]
    faults::orphaned_entry_of_a_lost_session_is_not_adopted [20]
    faults::foreign_data_is_ignored [13]
    faults::a_queue_removed_while_waiting [28]
    names::bad_names_are_refused [26, 27]
    names::hostile_names_are_kept_apart [26, 27]
    lifecycle::a_shutdown_waits_for_the_work_and_hands_over
    lifecycle::timed_out_shutdown_frees_locks_only_after_the_ttl
    lifecycle::the_last_handle_closes_the_session [71]
    lifecycle::dropped_outside_a_runtime
    lifecycle::one_coordinator_serves_several_runtimes
    lifecycle::the_status_follows_the_session
    lifecycle::a_lazy_coordinator_waits_for_its_service
    lifecycle::another_ttl_is_another_session
    loss::a_removed_waiter_is_not_granted
}
