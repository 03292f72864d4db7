//! Listing and watching the registers under a prefix.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

use futures::FutureExt;
use leasehold::ErrorKind;
use leasehold::memory::{Fault, Operation};
use leasehold::register::{RegisterEvent, RegisterMapStream};
use leasehold_core::backend::{
    BackendError, BackendErrorKind, BatchAnswer, BatchRead, LockBackend, Recency, Session, SessionOptions,
    read_registers,
};
use leasehold_fixtures::contract::{register, session_options};
use leasehold_testkit::hooks::{BackendHooks, HookedBackend};
use tokio::time::{sleep, timeout};

use crate::fixture::*;

/// Returns the next batch as text, if it arrives within a TTL.
async fn next_batch(stream: &mut RegisterMapStream) -> Vec<String> {
    let events = timeout(TTL, stream.next()).await.expect("a batch within the TTL").unwrap();
    let describe = |event: RegisterEvent| match event {
        RegisterEvent::Put(name, seen) => format!("{name}={}", seen.value.escape_ascii()),
        RegisterEvent::Deleted(name) => format!("-{name}"),
        RegisterEvent::Unreadable(name, error) => format!("{name}!{:?}", error.kind()),
    };
    events.into_iter().map(describe).collect()
}

#[tokio::test(start_paused = true)]
async fn a_slow_consumer_gets_only_the_net_changes() {
    let (_service, [writer, watcher]) = setup().await;
    for name in ["deleted", "recreated", "unchanged"] {
        writer.register(name).write("old").await.unwrap();
    }
    let mut stream = watcher.registers("").watch().unwrap();
    assert_eq!(next_batch(&mut stream).await, ["deleted=old", "recreated=old", "unchanged=old"]);

    for round in 0..100 {
        let passing = writer.register(format!("passing {round}"));
        passing.write("").await.unwrap();
        writer.register("recreated").delete().await.unwrap();
        wait_until_idle().await;
        passing.delete().await.unwrap();
        writer.register("recreated").write(round.to_string()).await.unwrap();
    }
    writer.register("deleted").delete().await.unwrap();
    wait_until_idle().await;

    assert_eq!(next_batch(&mut stream).await, ["-deleted", "recreated=99"]);
    assert!(timeout(10 * TTL, stream.next()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn changes_without_notifications_arrive_within_the_ttl() {
    // The larger burst is more than the service remembers.
    for count in [3, 1500] {
        let (service, [writer]) = setup().await;
        let backend = service.backend();
        let watcher = builder_for(backend.clone()).connect().await.unwrap();
        let mut stream = watcher.registers("a").watch().unwrap();
        assert!(next_batch(&mut stream).await.is_empty());

        backend.drop_notifications();
        for number in 0..count {
            writer.register(format!("a{number}")).write("").await.unwrap();
        }

        assert_eq!(next_batch(&mut stream).await.len(), count);
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_value_with_a_reused_version_is_reported() {
    let (service, [writer]) = setup().await;
    let backend = service.backend();
    let watcher = builder_for(backend.clone()).connect().await.unwrap();
    let backup = service.backup();
    let version = writer.register("a").write("lost").await.unwrap();
    let mut stream = watcher.registers("a").watch().unwrap();
    assert_eq!(next_batch(&mut stream).await, ["a=lost"]);

    backend.cut();
    service.restore(&backup);
    wait_until_idle().await;
    assert_eq!(writer.register("a").write("new").await.unwrap(), version);
    backend.heal();

    assert_eq!(next_batch(&mut stream).await, ["a=new"]);
}

#[tokio::test(start_paused = true)]
async fn a_listing_fails_while_a_watch_waits_for_the_service() {
    for (fault, kind) in [(Fault::Refuse, ErrorKind::Unavailable), (Fault::Deny, ErrorKind::PermissionDenied)]
    {
        let (service, [coordinator]) = setup().await;
        coordinator.register("a").write("value").await.unwrap();
        let registers = coordinator.registers("a");
        inject(&service, Operation::Registers, fault);

        let listed = timeout(2 * REQUEST_TIMEOUT, registers.list()).await.expect("the listing fails fast");
        let error = listed.unwrap_err();
        assert_eq!((error.kind(), error.name()), (kind, Some("a")));

        let mut stream = registers.watch().unwrap();
        assert!(timeout(10 * TTL, stream.next()).await.is_err(), "{fault:?}");
        service.clear_on_call();
        assert_eq!(next_batch(&mut stream).await, ["a=value"]);
    }
}

#[tokio::test(start_paused = true)]
async fn dropping_the_stream_ends_its_requests_and_its_error() {
    let (service, [coordinator]) = setup().await;
    let calls = inject(&service, Operation::Registers, Fault::Deny);
    let mut stream = coordinator.registers("a").watch().unwrap();
    assert!(stream.next().now_or_never().is_none());
    sleep(TTL).await;
    assert!(!coordinator.status().borrow().is_healthy());

    drop(stream);
    let before = calls.load(SeqCst);
    sleep(10 * TTL).await;

    assert_eq!(calls.load(SeqCst), before);
    assert!(coordinator.status().borrow().is_healthy());
}

/// A link on which only a single value arrives in time.
#[derive(Clone)]
struct SlowLink;

#[async_trait::async_trait]
impl BackendHooks for SlowLink {
    async fn read_batch(
        &self,
        session: &dyn Session,
        reads: &[BatchRead],
        recency: Recency,
    ) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
        if reads.len() > 1 {
            return Err(BackendError::new(BackendErrorKind::Indeterminate, "no reply"));
        }
        session.read_batch(reads, recency).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_of_registers_that_never_arrives_is_split() {
    let (service, []) = setup().await;
    let backend = HookedBackend::new(service.backend(), SlowLink);
    let options = SessionOptions { clock: backend.clock(), ..session_options(TTL, REQUEST_TIMEOUT) };
    let session = backend.open_session(options).await.unwrap();
    let paths: Vec<_> = (10..50).map(|number| register(&number.to_string())).collect();

    let reads = read_registers(&*session, paths.clone()).await.unwrap();

    assert!(reads.iter().map(|(path, _)| path).eq(&paths));
}

/// Records how many registers of each batch have a name that starts with `blob`.
#[derive(Clone, Default)]
struct BlobsPerBatch(Arc<Mutex<Vec<usize>>>);

#[async_trait::async_trait]
impl BackendHooks for BlobsPerBatch {
    async fn read_batch(
        &self,
        session: &dyn Session,
        reads: &[BatchRead],
        recency: Recency,
    ) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
        let is_blob = |read: &&BatchRead| match read {
            BatchRead::Register(path) => path.last_segment().starts_with("blob"),
            _ => false,
        };
        self.0.lock().unwrap().push(reads.iter().filter(is_blob).count());
        session.read_batch(reads, recency).await
    }
}

#[tokio::test(start_paused = true)]
async fn registers_are_read_in_large_batches_that_scatter_similar_names() {
    let (service, []) = setup().await;
    let blobs = BlobsPerBatch::default();
    let backend = HookedBackend::new(service.backend(), blobs.clone());
    let options = SessionOptions { clock: backend.clock(), ..session_options(TTL, REQUEST_TIMEOUT) };
    let session = backend.open_session(options).await.unwrap();
    let name = |number| if number < 2_000 { format!("app-{number}") } else { format!("blob-{number}") };

    read_registers(&*session, (0..2_200).map(|number| register(&name(number)))).await.unwrap();

    let batches = blobs.0.lock().unwrap();
    assert_eq!(batches.len(), 20);
    assert!(batches.iter().all(|&blobs| blobs < 40), "{batches:?}");
}
