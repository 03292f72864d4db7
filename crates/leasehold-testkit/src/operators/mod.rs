//! The conformance suite for the events that operators meet: silent and frozen servers, password
//! rotations, a full service, refused connections, and read-only users.
//!
//! Each case checks the kind of every error, and that the message is one short line. A backend runs
//! every case, or [declares a reason](crate::conformance#skipped-cases).

mod addresses;
mod full_service;
mod read_only;
mod refusals;
mod rotation;

use leasehold_core::{Coordinator, CoordinatorBuilder, Error, ErrorKind, MutexGuard};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::contract::Access;
use crate::fixture::{Fixture, QUIET_PERIOD, acquire_and_release, release_when_granted, soon, spawn};

crate::recipes::table! {
    addresses::a_silent_first_host_is_passed_over [82]
    addresses::a_silent_first_address_of_a_name_is_passed_over [82]
    addresses::a_frozen_first_host_is_passed_over [83]
    addresses::a_frozen_first_address_of_a_name_is_passed_over [83]
    addresses::locks_outlive_a_frozen_host [83]
    addresses::locks_outlive_a_frozen_address_of_a_name [83]
    addresses::many_unreachable_hosts_give_a_short_error [84]
    rotation::the_password_changes_on_the_server_first [85]
    rotation::the_password_changes_in_the_file_first [85]
    rotation::an_outdated_password_is_reported_until_the_file_changes [85]
    rotation::the_work_resumes_after_a_late_password [85] {if conditional_writes}
    rotation::a_missing_password_file_costs_no_lock [86]
    rotation::a_half_written_password_file_costs_no_lock [86]
    full_service::full_storage_is_waited_out [87]
    full_service::a_connection_limit_is_waited_out [88]
    refusals::refused_users_fail_at_once [29, 89]
    refusals::connect_waits_out_an_outage [99]
    read_only::looking_changes_nothing [100] {if conditional_writes}
    read_only::a_reader_sees_no_entry_of_an_ended_session [100]
    read_only::a_reader_follows_changes_across_an_outage [100]
    read_only::a_reader_refuses_another_format [100]
    read_only::a_reader_works_on_a_full_service [101] {if conditional_writes}
    read_only::the_least_rights_suffice_for_locking_and_looking [102] {if conditional_writes}
}

/// The maximum number of characters in the detail of an error, including the remedy.
const MAX_DETAIL_CHARS: usize = 300;

/// The first password of each user. No error may contain it.
const PASSWORD: &str = "first-hunter2";

/// Asserts that a call failed with one of `kinds`, in one short line without a password.
#[track_caller]
fn assert_short_error<T>(outcome: Result<T, Error>, kinds: &[ErrorKind]) -> Error {
    let Err(error) = outcome else { panic!("expected {kinds:?}, but the call succeeded") };
    assert!(kinds.contains(&error.kind()), "expected {kinds:?}, got {error:?}");
    assert!(!error.to_string().contains(char::is_control), "not one line: {error:?}");
    assert!(error.detail().chars().count() <= MAX_DETAIL_CHARS, "too long: {error}");
    assert!(!format!("{error:?}").contains("hunter2"), "a password is shown: {error:?}");
    error
}

/// Returns the settings that lead over the network that the test service can cut.
fn access(fixture: &Fixture) -> Access {
    Access::new([fixture.service.address()])
}

fn builder(fixture: &Fixture, access: Access) -> CoordinatorBuilder {
    fixture.builder_over(fixture.service.backend_with(access))
}

/// A held lock with a queued waiter.
struct BusyLock {
    guard: MutexGuard,
    waiting: JoinHandle<Result<MutexGuard, Error>>,
}

impl BusyLock {
    async fn new(name: &str, holder: &Coordinator, waiter: &Coordinator) -> Self {
        let (held, awaited) = (holder.mutex(name), waiter.mutex(name));
        let guard = soon("the holder locks", held.lock()).await.expect("the holder locks");
        let mut waiting = spawn(async move { awaited.lock().await });
        let queued = async {
            while !held.contenders().await.is_ok_and(|contenders| contenders.len() == 2) {
                if let Ok(ended) = timeout(QUIET_PERIOD / 10, &mut waiting).await {
                    panic!("the waiter stopped: {ended:?}");
                }
            }
        };
        soon("the waiter is queued", queued).await;
        Self { guard, waiting }
    }

    /// Asserts that the lock stays held for a TTL, which needs a renewal.
    async fn assert_kept(&self, fixture: &Fixture) {
        if let Ok(reason) = timeout(fixture.ttl(), self.guard.lost()).await {
            panic!("the holder lost its lock: {reason}");
        }
        assert!(self.guard.is_held());
    }

    async fn hand_over(self) {
        soon("the holder releases", self.guard.release()).await.expect("the holder releases");
        release_when_granted("the waiter is granted", self.waiting).await;
    }
}

/// Asserts that a new coordinator connects and gets a free lock.
async fn assert_new_coordinator_locks(fixture: &Fixture, builder: CoordinatorBuilder) {
    let node = fixture.connect(builder).await;
    acquire_and_release("a new coordinator locks", node.mutex("free").lock()).await;
}
