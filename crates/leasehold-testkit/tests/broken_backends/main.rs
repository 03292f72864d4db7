//! Tests the contract suite itself, by running it on deliberately broken backends.
//!
//! Each row of the tables adds one bug, either to a wrapper around the memory backend or to a small
//! `Store`. The named case must fail with that bug, for the expected reason, and must pass when the
//! bug is switched off. Everything runs on paused time, so the results don't depend on the
//! machine's load.
//!
//! When you add a clause that mutual exclusion or a write depends on, add a row here, or list the
//! clause under "What the suite can't test" in `leasehold_testkit::contract`.

mod following;
mod queue;
mod session;
mod store;
mod store_service;

use std::collections::HashSet;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{AttemptId, BackendError, BackendErrorKind, Session};
use leasehold_memory::MemoryService;
use leasehold_testkit::contract::{MemoryTestService, TestService, run_case};
use leasehold_testkit::hooks::{BackendHooks, HookedBackend};

use crate::session::BrokenSession;
use crate::store_service::StoreService;

/// Defines an enum of bugs, and a test for each of its variants. `$service` creates a test service
/// that has a given bug.
macro_rules! table {
    ($bugs:ident in $service:path; $($bug:ident: $clause:literal, $case:literal, $message:literal;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        enum $bugs {
            /// The backend is correct.
            None,
            $($bug,)*
        }

        $(
            #[tokio::test(start_paused = true)]
            #[allow(non_snake_case)]
            async fn $bug() {
                run_case($case, $clause, $service($bugs::None)).await;
                assert_caught($service($bugs::$bug), $clause, $case, $message).await;
            }
        )*
    };
}

// The bug, the clause that it breaks, the case that must fail, and a part of the failure message.
table! {
    Bug in service_with;

    EntriesCommitOutOfOrder: "Queue 1",
        "races::concurrent_enqueues_become_visible_in_order", "visible out of order";
    OrdersRestartInAnEmptyQueue: "Queue 1",
        "enqueueing::order_numbers_increase_across_removals_and_sessions", "1 after 1";
    RepeatedEnqueueMovesTheEntry: "Queue 1",
        "enqueueing::enqueue_is_idempotent", "left == right";
    OnlyIfFreeChecksThenEnqueues: "Queue 2",
        "races::enqueue_if_free_never_lands_behind_a_conflicting_entry", "was admitted behind";
    ViewIsCached: "Queue 3",
        "enqueueing::a_session_reads_its_own_writes", "sees its own enqueue";
    ViewMissesOwnRemoval: "Queue 3",
        "races::a_waiter_is_never_falsely_reported_as_first", "a view shows an entry first";
    WaitReportsFirstWithoutProof: "Queue 4",
        "races::a_waiter_is_never_falsely_reported_as_first", "the entry never reached the head";
    WaitMissesEarlierChanges: "Queue 4",
        "waiting::wait_returns_if_the_target_has_already_changed", "waiting for: Entry";
    WithdrawalRemovesTheHead: "Queue 5",
        "withdrawal::a_withdrawal_removes_exactly_one_entry", "left == right";
    WithdrawalLeavesNoTombstone: "Queue 5",
        "withdrawal::a_withdrawn_attempt_cannot_be_enqueued_again", "expected Withdrawn";
    TombstoneIsCheckedTooEarly: "Queue 5",
        "races::a_withdrawal_cancels_a_concurrent_enqueue", "survived its withdrawal";
    UpdateChecksThenWrites: "Queue 6",
        "entry_updates::concurrent_entry_updates_do_not_overwrite_each_other", "left == right";
    DowngradeChecksThenWrites: "Queue 6",
        "races::a_downgrade_does_not_overwrite_a_concurrent_update", "exactly one change";
    UpdateDeletesThenInserts: "Queue 6",
        "races::an_entry_keeps_its_place_during_an_update", "lost its place";
    UpdateRecreatesTheEntry: "Queue 6",
        "races::an_update_does_not_revive_a_withdrawn_entry", "survived its withdrawal";
    PathsIgnoreCase: "Queue 7",
        "naming::unusual_names_do_not_collide", "is free";
    LongPathsAreTruncated: "Queue 7",
        "naming::maximum_length_paths_do_not_collide", "a long path is free";
    DroppedEnqueueIsSentLater: "Queue 8",
        "withdrawal::a_dropped_enqueue_can_be_withdrawn", "left == right";
    EntryIsCached: "Queue 9",
        "fault_injection::reads_and_reloads_work_without_notifications", "`entry` must ask the service";
    ConfirmationOmitsEntriesAhead: "Queue 10",
        "races::concurrent_enqueues_become_visible_in_order", "`confirm_grant` showed";

    EntriesOutliveTheirSession: "Session 1",
        "races::enqueues_racing_with_close_leave_no_entries", "the entries of a closed session are gone";
    DeadlineIsAfterTheExpiry: "Session 2",
        "sessions::a_disconnected_session_is_marked_lost_before_it_expires", "considers the session alive";
    CloseReleasesBeforeMarkingTheSessionLost: "Session 4",
        "races::close_marks_the_session_lost_before_removing_its_entries", "still alive";
    ReadIsCached: "Session 5",
        "races::register_reads_are_monotonic", "a stale read";
    UnconfirmedReadIsCached: "Session 5",
        "races::register_reads_are_monotonic", "a stale read";
    FailedReadReturnsNone: "Session 5",
        "fault_injection::an_outage_is_not_mistaken_for_missing_data", "a read needs the service";
    VersionsRestartAfterADeletion: "Session 5",
        "deletion::versions_increase_across_deletions", "1 after";
    WriteChecksTheVersionThenWrites: "Session 6",
        "races::exactly_one_conditional_change_succeeds_per_version", "exactly one change";
    WriteChecksTheHoldThenWrites: "Session 6",
        "races::no_guarded_write_lands_after_a_withdrawal", "landed after its hold";
    CreationChecksTheHoldThenWrites: "Session 6",
        "races::no_guarded_write_lands_after_the_session_ends", "landed after its hold";
    WriteChecksTheModeThenWrites: "Session 6",
        "races::no_guarded_write_lands_after_a_downgrade", "landed after its hold";
    WriteIgnoresTheOrder: "Session 6",
        "guarded_writes::a_recreated_entry_does_not_satisfy_stale_conditions", "NotHeld";
    WriteIsRetried: "Session 6",
        "fault_injection::a_write_on_a_broken_connection_is_indeterminate", "was repeated";
    OwnEntriesAreMissing: "Session 7",
        "sessions::own_entries_lists_only_entries_owned_by_the_session", "left: []";
    DeletionChecksThenDeletes: "Session 9",
        "races::exactly_one_conditional_change_succeeds_per_version", "exactly one change";
    FirstReportIsOnePage: "Session 13",
        "following::the_first_report_has_exactly_the_registers_under_the_prefix", "the first report is wrong";
    ReportsOmitDeletions: "Session 13",
        "following::writes_and_deletions_are_reported_in_order", "a deletion is reported";
    FollowingTrustsNotifications: "Session 13",
        "following::changes_are_reported_without_notifications", "a write without a notification";
    FollowingResumesFromAVersion: "Session 13",
        "following::a_restore_is_reported", "the restored registers";

    LostWriteIsReportedAsUnavailable: "LockBackend 3",
        "fault_injection::a_write_on_a_broken_connection_is_indeterminate", "the write was applied";
    LostWriteIsReportedAsSessionLost: "LockBackend 3",
        "fault_injection::a_write_in_flight_when_its_session_closes_is_indeterminate", "the write was applied";
    LostUpdateIsReportedAsUnavailable: "LockBackend 3",
        "fault_injection::updates_and_deletes_on_a_broken_connection_are_indeterminate", "the change was applied";
    LostEnqueueIsReportedAsUnavailable: "LockBackend 3",
        "fault_injection::an_enqueue_on_a_broken_connection_is_indeterminate", "the entry was created";
}

table! {
    StoreBug in StoreService::with_bug;

    OnlyTheFirstPageIsLoaded: "Queue 3",
        "long_queue::reads_of_a_long_queue_return_every_entry", "`view` overlooked";
    RevisionIsReadAfterTheSnapshot: "Queue 3",
        "races::a_reload_does_not_hide_a_concurrent_change", "a reload hid";
    TombstoneIsOnlyLeftForAMissingEntry: "Queue 5",
        "withdrawal::a_withdrawn_attempt_cannot_be_enqueued_again", "expected Withdrawn";
    OpeningTruncatesTheTtl: "Session 1",
        "sessions::a_dropped_session_expires_after_its_ttl", "still alive";
    RenewalTruncatesTheTtl: "Session 2",
        "sessions::a_session_expires_one_ttl_after_its_last_renewal", "still alive";
    RenewalRoundsTheTtl: "Session 2",
        "sessions::a_session_expires_one_ttl_after_its_last_renewal", "still alive";
    RenewalAddsToTheExpiryTime: "Session 2",
        "sessions::a_session_expires_one_ttl_after_its_last_renewal", "to expire";
}

#[tokio::test(start_paused = true)]
async fn a_backend_may_round_the_ttl_if_it_reports_the_result() {
    let cases = [
        ("sessions::a_dropped_session_expires_after_its_ttl", "Session 1"),
        ("sessions::a_disconnected_session_is_marked_lost_before_it_expires", "Session 2"),
        ("sessions::a_session_expires_one_ttl_after_its_last_renewal", "Session 2"),
    ];

    for (case, clause) in cases {
        for round in [f64::floor, f64::ceil] {
            run_case(case, clause, StoreService::rounding_ttls(round)).await;
        }
    }
}

async fn assert_caught(service: Arc<dyn TestService>, clause: &str, case: &str, expected: &str) {
    let outcome = AssertUnwindSafe(run_case(case, clause, service)).catch_unwind().await;
    let Err(panic) = outcome else { panic!("{case} passes despite the bug") };

    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap();
    assert!(message.contains(expected), "{case} fails for another reason: {message}");
}

fn service_with(bug: Bug) -> Arc<MemoryTestService> {
    let injector = BugInjector { bug, uncommitted: Arc::default(), first_session: Arc::default() };
    let wrap = move |backend| HookedBackend::new(backend, injector.clone());

    Arc::new(MemoryTestService::wrapping(MemoryService::with_tokio_time(), wrap))
}

/// A bug, and the state that it shares between all sessions of a service.
#[derive(Clone)]
struct BugInjector {
    bug: Bug,
    /// The entries that exist in the memory service, but that no session can see for now.
    uncommitted: Arc<Mutex<HashSet<AttemptId>>>,
    /// The owner of all entries, for [`Bug::EntriesOutliveTheirSession`].
    first_session: Arc<OnceLock<Arc<dyn Session>>>,
}

impl BackendHooks for BugInjector {
    fn session(&self, opened: Arc<dyn Session>) -> Arc<dyn Session> {
        Arc::new(BrokenSession::new(opened, self.clone()))
    }
}

type Result<T> = std::result::Result<T, BackendError>;

/// Waits as long as a request to a nearby server takes.
async fn round_trip() {
    tokio::time::sleep(Duration::from_millis(2)).await;
}

/// Claims that a request with an unknown outcome was not applied.
fn as_unavailable(error: BackendError) -> BackendError {
    match error.kind() {
        BackendErrorKind::Indeterminate => {
            BackendError::new(BackendErrorKind::Unavailable, "connection lost")
        }
        _ => error,
    }
}
