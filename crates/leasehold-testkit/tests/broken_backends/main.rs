//! Tests the contract suite itself, by running it on deliberately broken backends.
//!
//! Each row of the tables adds one bug, either to a wrapper around the memory backend or to a small
//! `Store`. The named case must fail with that bug, for the expected reason, and must pass when the
//! bug is switched off. Everything runs on paused time, so the results don't depend on the
//! machine's load.
//!
//! When you add a clause that mutual exclusion or a write depends on, add a row here, or list the
//! clause under "What the suite can't test" in `leasehold_testkit::contract`.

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
        "races::no_entry_appears_ahead_of_a_placed_entry", "visible out of order";
    OrdersRestartInAnEmptyQueue: "Queue 1",
        "enqueueing::orders_grow_across_removals_and_session_ends", "1 after 1";
    RepeatedEnqueueMovesTheEntry: "Queue 1",
        "enqueueing::a_repeated_enqueue_returns_the_same_order", "left == right";
    TryChecksThenEnqueues: "Queue 2",
        "races::enqueue_if_free_never_lands_behind_a_conflicting_entry", "was admitted behind";
    ViewIsCached: "Queue 3",
        "enqueueing::a_session_reads_its_own_writes", "sees its own enqueue";
    ViewMissesOwnRemoval: "Queue 3",
        "races::a_waiter_is_only_first_if_it_reached_the_head", "a view shows an entry first";
    WaitReportsFirstWithoutProof: "Queue 4",
        "races::a_waiter_is_only_first_if_it_reached_the_head", "the entry never reached the head";
    WaitMissesEarlierChanges: "Queue 4",
        "waiting::changed_reports_earlier_changes_at_once", "waiting for: Entry";
    WithdrawalRemovesTheHead: "Queue 5",
        "withdrawal::a_withdrawal_removes_exactly_one_entry", "left == right";
    WithdrawalLeavesNoTombstone: "Queue 5",
        "withdrawal::withdrawn_is_final", "expected Withdrawn";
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
        "naming::hostile_names_are_kept_apart", "is free";
    LongPathsAreTruncated: "Queue 7",
        "naming::the_longest_paths_are_kept_apart", "a long path is free";
    DroppedEnqueueIsSentLater: "Queue 8",
        "withdrawal::a_dropped_enqueue_can_be_withdrawn", "left == right";
    EntryIsCached: "Queue 9",
        "fault_injection::reads_and_reloads_need_no_notifications", "`entry` must ask the service";
    ConfirmationOmitsEntriesAhead: "Queue 10",
        "races::no_entry_appears_ahead_of_a_placed_entry", "`confirm_grant` showed";

    EntriesOutliveTheirSession: "Session 1",
        "races::a_closing_session_gains_no_entry", "the entries of a closed session are gone";
    DeadlineIsAfterTheExpiry: "Session 2",
        "sessions::a_cut_session_is_lost_locally_before_it_expires", "considers the session alive";
    CloseReleasesBeforeTheLivenessEnds: "Session 4",
        "races::a_closing_session_is_lost_before_its_entries_go", "still alive";
    ReadIsCached: "Session 5",
        "races::a_register_never_goes_back_in_time", "a stale read";
    ConfirmedReadIsCached: "Session 5",
        "races::a_register_never_goes_back_in_time", "a stale read";
    FailedReadReturnsNone: "Session 5",
        "fault_injection::an_outage_is_not_mistaken_for_missing_data", "a read needs the service";
    VersionsRestartAfterADeletion: "Session 5",
        "deletion::versions_rise_across_deletions", "1 after";
    WriteChecksTheVersionThenWrites: "Session 6",
        "races::only_one_change_to_a_version_succeeds", "exactly one change";
    WriteChecksTheHoldThenWrites: "Session 6",
        "races::no_guarded_write_lands_after_a_withdrawal", "landed after its hold";
    CreationChecksTheHoldThenWrites: "Session 6",
        "races::no_guarded_write_lands_after_the_session_ends", "landed after its hold";
    WriteChecksTheModeThenWrites: "Session 6",
        "races::no_guarded_write_lands_after_a_downgrade", "landed after its hold";
    WriteIgnoresTheOrder: "Session 6",
        "guarded_writes::a_recreated_entry_meets_no_condition_on_the_removed_entry", "NotHeld";
    WriteIsRetried: "Session 6",
        "fault_injection::a_write_on_a_broken_connection_is_indeterminate", "was repeated";
    OwnEntriesAreMissing: "Session 7",
        "sessions::own_entries_lists_the_entries_of_the_session", "left: []";
    DeletionChecksThenDeletes: "Session 9",
        "races::only_one_change_to_a_version_succeeds", "exactly one change";

    LostWriteIsReportedAsUnavailable: "LockBackend 3",
        "fault_injection::a_write_on_a_broken_connection_is_indeterminate", "the write was applied";
    LostWriteIsReportedAsSessionLost: "LockBackend 3",
        "fault_injection::a_write_in_flight_when_its_session_closes_is_indeterminate", "the write was applied";
    LostUpdateIsReportedAsUnavailable: "LockBackend 3",
        "fault_injection::other_changes_on_a_broken_connection_are_indeterminate", "the change was applied";
    LostEnqueueIsReportedAsUnavailable: "LockBackend 3",
        "fault_injection::an_enqueue_on_a_broken_connection_is_indeterminate", "the entry was created";
}

table! {
    StoreBug in StoreService::with_bug;

    OnlyTheFirstPageIsLoaded: "Queue 3",
        "long_queue::no_entry_of_a_long_queue_is_overlooked", "`view` overlooked";
    RevisionIsReadAfterTheSnapshot: "Queue 3",
        "races::a_reload_does_not_hide_a_concurrent_change", "a reload hid";
    TombstoneIsOnlyLeftForAMissingEntry: "Queue 5",
        "withdrawal::withdrawn_is_final", "expected Withdrawn";
    OpeningTruncatesTheTtl: "Session 1",
        "sessions::a_dropped_session_ends_within_its_ttl", "still alive";
    RenewalTruncatesTheTtl: "Session 2",
        "sessions::a_session_expires_one_ttl_after_its_last_renewal", "still alive";
    RenewalAddsToTheExpiryTime: "Session 2",
        "sessions::a_session_expires_one_ttl_after_its_last_renewal", "to expire";
}

#[tokio::test(start_paused = true)]
async fn a_backend_may_round_the_ttl_if_it_reports_the_result() {
    let cases = [
        ("sessions::a_dropped_session_ends_within_its_ttl", "Session 1"),
        ("sessions::a_cut_session_is_lost_locally_before_it_expires", "Session 2"),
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
    let breakage = Breakage { bug, uncommitted: Arc::default(), first_session: Arc::default() };
    let wrap = move |backend| HookedBackend::new(backend, breakage.clone());

    Arc::new(MemoryTestService::wrapping(MemoryService::with_tokio_time(), wrap))
}

/// A bug, and the state that it shares between all sessions of a service.
#[derive(Clone)]
struct Breakage {
    bug: Bug,
    /// The entries that exist in the memory service, but that no session can see for now.
    uncommitted: Arc<Mutex<HashSet<AttemptId>>>,
    /// The owner of all entries, for [`Bug::EntriesOutliveTheirSession`].
    first_session: Arc<OnceLock<Arc<dyn Session>>>,
}

impl BackendHooks for Breakage {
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
