//! The cost of reconciling a session in which nothing changes.
//!
//! Each case passes as soon as one round is cheap enough, so it doesn't matter if a busy machine
//! delays a round or costs the coordinator its session.

use futures::future::join_all;
use leasehold_core::{Coordinator, CoordinatorBuilder, Leadership};

use super::batch_log::BatchLog;
use super::growth::Participants;
use super::listings::run_schedules;
use super::shared_state::{in_background, spawn_watcher};
use crate::contract::Access;
use crate::fixture::{Fixture, soon, wait_until};
use crate::hooks::HookedBackend;

/// Few enough to fit into one batch.
const ITEMS: usize = 12;

/// Far more than the traffic of a round, but within every backend's limit.
const REGISTER_BYTES: usize = 60_000;

/// Returns a builder for a metered coordinator whose rounds are a few seconds apart.
fn builder(participants: &Participants, log: &BatchLog) -> CoordinatorBuilder {
    let Participants { fixture, proxy, .. } = participants;
    let backend = fixture.service.backend_with(Access::new([proxy.endpoint()]));
    fixture.builder_with(HookedBackend::new(backend, log.clone())).ttl(3 * fixture.service.ttl())
}

async fn wait_for_next_batch(log: &BatchLog) {
    let seen = log.batches().len();
    wait_until("a round reads a batch", async || log.batches().len() > seen).await;
}

async fn assert_no_download(
    fixture: &Fixture,
    adjust: impl FnOnce(CoordinatorBuilder) -> CoordinatorBuilder,
) {
    let participants = Participants::new(fixture, 1).await;
    let writer = participants.unmetered().await;
    writer.register("large").write(vec![b'x'; REGISTER_BYTES]).await.expect("written");
    writer.register("small").write("").await.expect("written");

    let log = BatchLog::default();
    let watcher = fixture.connect(adjust(builder(&participants, &log))).await;
    let mut large = watcher.register("large").watch().expect("a valid name");
    soon("the value arrives", large.next()).await.expect("the stream is open").expect("read");
    let _large = spawn_watcher(large);
    // The small register is read in a batch, which shows us when a round starts.
    let _small = spawn_watcher(watcher.register("small").watch().expect("a valid name"));

    wait_for_next_batch(&log).await;
    soon("a round passes without a download", async {
        loop {
            let before = participants.bytes();
            wait_for_next_batch(&log).await;
            let bytes = participants.bytes() - before;
            println!("{bytes} bytes in a round");
            if bytes < REGISTER_BYTES {
                return;
            }
        }
    })
    .await;
}

pub(super) async fn an_unchanged_register_is_not_downloaded_again(fixture: Fixture) {
    assert_no_download(&fixture, |builder| builder).await;
}

pub(super) async fn a_read_only_client_does_not_download_an_unchanged_register_again(fixture: Fixture) {
    assert_no_download(&fixture, |builder| builder.read_only(true)).await;
}

/// Asserts that a single batch answers a round's reads for all the items that `start` waits on.
async fn assert_one_batch<T>(participants: &Participants, start: impl FnOnce(&Coordinator) -> T) {
    let log = BatchLog::default();
    let coordinator = participants.fixture.connect(builder(participants, &log)).await;

    let _tasks = start(&coordinator);

    let is_batched =
        async || log.batches().iter().any(|batch| batch.answered >= ITEMS && batch.answered == batch.reads);
    wait_until("one batch answers the reads for all items", is_batched).await;
}

async fn elect_leaders(participants: &Participants) -> Vec<Leadership> {
    let leader = participants.unmetered().await;
    let campaign = async |index: usize| leader.election(index.to_string()).campaign().await.expect("elected");
    soon("the leaders are elected", join_all((0..ITEMS).map(campaign))).await
}

pub(super) async fn idle_schedules_are_checked_in_batches(fixture: Fixture) {
    let participants = Participants::new(&fixture, 1).await;

    assert_one_batch(&participants, |coordinator| run_schedules(coordinator, ITEMS)).await;
}

pub(super) async fn standbys_are_checked_in_batches(fixture: Fixture) {
    let participants = Participants::new(&fixture, 1).await;
    let _leaders = elect_leaders(&participants).await;

    assert_one_batch(&participants, |coordinator| {
        let elections = (0..ITEMS).map(|index| coordinator.election(index.to_string()));
        elections.map(|election| in_background(async move { election.campaign().await })).collect::<Vec<_>>()
    })
    .await;
}

pub(super) async fn election_observers_are_checked_in_batches(fixture: Fixture) {
    let participants = Participants::new(&fixture, 1).await;
    let _leaders = elect_leaders(&participants).await;

    assert_one_batch(&participants, |coordinator| {
        let elections = (0..ITEMS).map(|index| coordinator.election(index.to_string()));
        elections.map(|election| spawn_watcher(election.watch().expect("a valid name"))).collect::<Vec<_>>()
    })
    .await;
}
