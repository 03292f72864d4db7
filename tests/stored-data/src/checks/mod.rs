//! What a user must find after opening a sample, whatever the service.

mod barriers;
mod jobs;
mod listings;
mod registers;
mod schedules;

use std::sync::Arc;
use std::time::SystemTime;

use leasehold_core::backend::LockBackend;
use leasehold_core::{Coordinator, FencingToken};

use crate::client::Client;
use crate::contents::{HOUR, MUTEX, TOKEN, second_night};

/// Returns the time at which the samples are opened. The paused schedule's retry is due by then,
/// but its next occurrence is not.
fn opened_at() -> SystemTime {
    second_night() + 2 * HOUR
}

/// Checks that every record in the sample is intact, and then changes the records.
pub async fn check_records(backend: &Arc<dyn LockBackend>) {
    // Read-only connections have their own code for reading and listing.
    for is_read_only in [true, false] {
        let client =
            Client::connect_with(backend, opened_at(), |builder| builder.read_only(is_read_only)).await;
        listings::everything_is_listed(&client.coordinator).await;
        registers::values_match(&client.coordinator).await;
        barriers::states_match(&client.coordinator).await;
        jobs::records_match(&client.coordinator).await;
        schedules::states_match(&client.coordinator).await;
        jobs::records_expire_on_time(&client).await;
        client.close().await;
    }

    barriers::a_set_barrier_blocks_until_lifted(backend).await;
    schedules::a_paused_schedule_retries_only_when_resumed(backend).await;

    let client = Client::connect(backend, opened_at()).await;
    registers::further_writes_work(&client.coordinator).await;
    barriers::the_latch_continues_its_count(&client.coordinator).await;
    barriers::the_double_barrier_continues_its_rounds(&client.coordinator).await;
    jobs::completed_jobs_do_not_run_again(&client.coordinator).await;
    jobs::new_expired_and_deleted_occurrences_run(&client.coordinator).await;
    schedules::missed_runs_follow_the_stored_timetable(&client.coordinator).await;
    client.close().await;
}

/// Checks that a new fencing token exceeds the sample's last one, and returns the new token.
///
/// Call this before anything else writes, or the service could catch up after losing its count.
pub async fn check_tokens(backend: &Arc<dyn LockBackend>) -> FencingToken {
    let client = Client::connect(backend, opened_at()).await;
    let recorded = read_token(&client.coordinator).await;

    let guard = client.coordinator.mutex(MUTEX).lock().await.unwrap();
    let token = guard.fencing_token();
    guard.release().await.unwrap();
    client.close().await;

    assert!(token > recorded, "the new token {token} does not exceed {recorded}");
    token
}

/// Returns the last fencing token that the sample's writer was given.
pub async fn recorded_token(backend: &Arc<dyn LockBackend>) -> FencingToken {
    let client = Client::connect(backend, opened_at()).await;
    let token = read_token(&client.coordinator).await;
    client.close().await;
    token
}

async fn read_token(coordinator: &Coordinator) -> FencingToken {
    let stored = coordinator.register(TOKEN).json().read().await.unwrap();
    stored.expect("the sample has a token").value
}
