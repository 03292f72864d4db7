//! Cases for batched reads and register fingerprints.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use leasehold_core::backend::{
    BatchAnswer, BatchRead, Fingerprint, MAX_BATCH_READS, Mode, NewEntry, Recency, Session,
};

use super::deletion::delete;
use super::queue_client::*;
use super::registers::{apply, read};

async fn read_separately(session: &Arc<dyn Session>, batch_read: &BatchRead) -> BatchAnswer {
    match batch_read {
        BatchRead::Entries(queue) => {
            let entries = soon("a listing finishes", session.queue(queue).entries()).await;
            BatchAnswer::Entries(entries.expect("the listing succeeds"))
        }
        BatchRead::Entry(queue, attempt) => {
            let entry = soon("a read finishes", session.queue(queue).entry(*attempt)).await;
            BatchAnswer::Entries(Vec::from_iter(entry.expect("the read succeeds")))
        }
        BatchRead::Register(register) => BatchAnswer::Register(read(session, register).await),
    }
}

/// Asserts that every answer to the batch equals the result of a separate read.
async fn assert_answers(session: &Arc<dyn Session>, reads: &[BatchRead]) {
    for recency in [Recency::Current, Recency::Unconfirmed] {
        let answers = soon("a batch finishes", session.read_batch(reads, recency)).await;
        let answers = answers.expect("the batch succeeds");
        assert!(answers.len() <= reads.len(), "{} answers to {} reads", answers.len(), reads.len());

        for (batch_read, answer) in reads.iter().zip(answers) {
            let Some(answer) = answer else { continue };
            // The values may be too large to print.
            let is_same = answer == read_separately(session, batch_read).await;
            assert!(is_same, "the batch has a different answer to {batch_read:?}");
        }
    }
}

async fn matches(session: &Arc<dyn Session>, fixture: &Fixture, seen: &Fingerprint) -> bool {
    let matches = soon("a check finishes", session.register_matches(&fixture.register("r"), seen)).await;
    matches.expect("the check succeeds")
}

pub(super) async fn a_batch_agrees_with_separate_reads(fixture: Fixture) {
    let session = fixture.session().await;
    let other = fixture.session().await;
    let queue = fixture.path("q");
    let own_client = QueueClient::new(session.clone(), &queue);
    let other_client = QueueClient::new(other.clone(), &queue);

    let withdrawn = own_client.enqueue_new().await;
    own_client.withdraw_with_retries(withdrawn).await;
    let foreign = other_client.enqueue_new().await;
    let own = own_client.enqueue_new().await;
    let last = other_client.enqueue_new().await;
    own_client.wait_for_attempts("the entries are visible", &[foreign, own, last]).await;
    QueueClient::new(other.clone(), &fixture.path("q-")).enqueue_new().await;

    apply(&other, &fixture.register("r"), write("value", None)).await;
    apply(&other, &fixture.register("empty"), write("", None)).await;
    let deleted = apply(&other, &fixture.register("deleted"), write("value", None)).await;
    delete(&other, &fixture.register("deleted"), deleted).await;

    let mut reads = Vec::new();
    reads.extend(["r", "empty", "deleted"].map(|name| BatchRead::Register(fixture.register(name))));
    reads.extend(["missing", "q", "q-", "q"].map(|name| BatchRead::Entries(fixture.path(name))));
    reads.extend(
        [own, withdrawn, foreign, new_attempt()].map(|attempt| BatchRead::Entry(queue.clone(), attempt)),
    );
    reads.push(BatchRead::Entry(fixture.path("q-"), own));
    reads.extend(["missing", "r"].map(|name| BatchRead::Register(fixture.register(name))));

    assert_answers(&session, &reads).await;
    assert_answers(&session, &[]).await;
}

pub(super) async fn a_full_batch_returns_long_queues_whole(fixture: Fixture) {
    let session = fixture.session().await;
    let paths: Vec<_> = (0..MAX_BATCH_READS).map(|number| fixture.path(&number.to_string())).collect();

    for (number, len) in [(0, 1), (1, 70), (64, 9), (MAX_BATCH_READS - 1, 20)] {
        let client = QueueClient::new(session.clone(), &paths[number]);
        for _ in 0..len {
            client.enqueue_new().await;
        }
    }

    let reads: Vec<_> = paths.into_iter().map(BatchRead::Entries).collect();
    assert_answers(&session, &reads).await;
}

/// The reply is larger than a client accepts by default. A full batch would need a server with more
/// memory than a test can expect.
pub(super) async fn a_batch_of_the_largest_values_succeeds(fixture: Fixture) {
    let session = fixture.session().await;
    let largest = Bytes::from(vec![b'x'; fixture.service.backend().capabilities().max_value_bytes]);
    let register = fixture.register("r");
    let queue = fixture.path("q");

    apply(&session, &register, write(largest.clone(), None)).await;
    let new = NewEntry { value: largest.clone(), ..entry(new_attempt(), Mode::Exclusive) };
    QueueClient::new(session.clone(), &queue).try_enqueue(new).await.expect("an enqueue succeeds");

    let reads = [BatchRead::Register(register), BatchRead::Entries(queue)];
    let expected = join_all(reads.iter().map(|batch_read| read_separately(&session, batch_read))).await;
    let reads: Vec<_> = reads.into_iter().cycle().take(6).collect();

    let answers = soon("a batch finishes", session.read_batch(&reads, Recency::Current)).await;
    for (answer, expected) in answers.expect("the batch succeeds").iter().zip(expected.iter().cycle()) {
        assert!(answer.as_ref().is_none_or(|answer| answer == expected), "a value differs");
    }
}

pub(super) async fn a_fingerprint_matches_until_the_register_changes(fixture: Fixture) {
    let session = fixture.session().await;
    let register = fixture.register("r");
    let absent = Fingerprint::of_version(0);
    assert!(matches(&session, &fixture, &absent).await, "the register doesn't exist");

    let mut previous = absent.clone();
    let every_byte: Vec<u8> = (0..=255).rev().cycle().take(5_000).collect();
    for value in [every_byte.clone(), every_byte, vec![0xff; 300], vec![0; 300], vec![b'a'], Vec::new()] {
        let version = apply(&session, &register, write(value, None)).await;
        let current = Fingerprint::of(&read(&session, &register).await.expect("the register exists"));

        assert!(matches(&session, &fixture, &current).await, "nothing has changed: {current:?}");
        assert!(matches(&session, &fixture, &Fingerprint::of_version(version)).await, "any prefix matches");
        assert!(!matches(&session, &fixture, &previous).await, "the register was written");
        previous = current;
    }

    delete(&session, &register, previous.version).await;
    assert!(!matches(&session, &fixture, &previous).await, "the register was deleted");
    assert!(matches(&session, &fixture, &absent).await, "the register was deleted");
}
