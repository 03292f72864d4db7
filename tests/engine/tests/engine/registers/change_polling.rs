//! Polling the stamps of the registers under a prefix.

use std::collections::BTreeMap;
use std::mem;
use std::ops::Bound::{Excluded, Included};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::config::Namespace;
use leasehold::memory::MemoryService;
use leasehold_core::backend::{
    BackendError, BackendErrorKind, RegisterStamp, Session, StampListing, StampRange, StampSource,
    poll_changed_registers,
};
use leasehold_fixtures::contract::{register, write, written};
use leasehold_fixtures::reports::{Reports, changes_under};
use tokio::time::Instant;

use crate::fixture::*;

/// The stamps of a memory service, which a test can make differ from its registers.
struct Stamps {
    _service: MemoryService,
    session: Arc<dyn Session>,
    namespace: Namespace,
    stamps: Mutex<BTreeMap<Vec<u8>, RegisterStamp>>,
    generation: AtomicU64,
    /// The most stamps that arrive in time.
    max_reply: usize,
    /// The number of stamps in each reply.
    replies: Mutex<Vec<usize>>,
}

#[async_trait::async_trait]
impl StampSource for Stamps {
    fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    fn generation(&self) -> u64 {
        self.generation.load(SeqCst)
    }

    async fn stamps(&self, range: StampRange<'_>) -> Result<Option<StampListing>, BackendError> {
        let all = self.stamps.lock().unwrap();
        let within = all.range::<[u8], _>((Excluded(range.after), Included(range.last))).take(range.limit);
        let stamps: Vec<_> = within.map(|(key, stamp)| (key.clone(), stamp.clone())).collect();

        let digest = format!("{stamps:?}");
        let listing = (digest != range.known_digest).then_some(StampListing { stamps, digest });
        let count = listing.as_ref().map_or(0, |listing| listing.stamps.len());
        if count > self.max_reply {
            return Err(BackendError::new(BackendErrorKind::Indeterminate, "no reply"));
        }

        self.replies.lock().unwrap().push(count);
        Ok(listing)
    }
}

impl Stamps {
    /// Creates `count` registers, and follows them up to the first report.
    async fn follow(count: usize) -> (Arc<Self>, Reports) {
        Self::follow_with_limit(count, usize::MAX).await
    }

    async fn follow_with_limit(count: usize, max_reply: usize) -> (Arc<Self>, Reports) {
        let (service, []) = setup().await;
        let source = Arc::new(Self {
            session: raw_session(&service.backend(), TTL).await,
            _service: service,
            namespace: Namespace::default(),
            stamps: Mutex::default(),
            generation: AtomicU64::new(0),
            max_reply,
            replies: Mutex::default(),
        });
        for number in 0..count {
            source.write(&name(number), "old").await;
        }

        let polled = source.clone();
        let mut reports = Reports::of(|mut report| async move {
            poll_changed_registers(&*polled, &*polled.session, changes_under("a"), &mut report).await
        });
        assert_eq!(reports.next().await.unwrap().len(), count);
        source.take_replies();
        (source, reports)
    }

    async fn write(&self, name: &str, value: &'static str) -> u64 {
        let version = self.write_unlisted(name, value).await;
        self.list(name, version, "");
        version
    }

    async fn write_unlisted(&self, name: &str, value: &'static str) -> u64 {
        written(self.session.write(&register(name), write(value)).await)
    }

    fn list(&self, name: &str, version: u64, write_id: &str) {
        self.stamps.lock().unwrap().insert(name.into(), RegisterStamp { version, write_id: write_id.into() });
    }

    async fn delete(&self, name: &str) {
        let stamp = self.stamps.lock().unwrap().remove(name.as_bytes()).unwrap();
        self.session.delete(&register(name), stamp.version).await.unwrap();
    }

    fn take_replies(&self) -> Vec<usize> {
        mem::take(&mut self.replies.lock().unwrap())
    }

    /// Returns the number of requests in a poll that must find nothing.
    async fn idle_requests(&self, reports: &mut Reports) -> usize {
        self.take_replies();
        assert_eq!(reports.next().await.unwrap(), [""; 0]);

        let replies = self.take_replies();
        assert!(replies.iter().all(|&stamps| stamps == 0), "{replies:?}");
        replies.len()
    }
}

fn name(number: usize) -> String {
    format!("a{number:04}")
}

#[tokio::test(start_paused = true)]
async fn an_idle_poll_takes_one_empty_reply_per_thousand_registers() {
    for (count, requests) in [(0, 1), (999, 1), (1_000, 1), (1_001, 2), (2_000, 2)] {
        let (source, mut reports) = Stamps::follow(count).await;

        assert_eq!(source.idle_requests(&mut reports).await, requests, "{count} registers");
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_only_costs_its_page_and_its_value() {
    let (source, mut reports) = Stamps::follow(2_500).await;

    source.write("a", "first").await;
    source.write("a~", "last").await;
    source.write("b", "outside").await;
    assert_eq!(reports.next().await.unwrap(), ["a=first", "a~=last"]);
    assert_eq!(source.take_replies(), [1_001, 0, 501]);

    // These are the last key of a page and a key that sorts right after the previous page.
    source.delete("a1999").await;
    source.write("a0999x", "new").await;
    assert_eq!(reports.next().await.unwrap(), ["a0999x=new", "-a1999"]);
    assert_eq!(source.take_replies(), [0, 1_000, 0]);

    assert_eq!(source.idle_requests(&mut reports).await, 3);
}

#[tokio::test(start_paused = true)]
async fn the_pages_follow_a_prefix_that_grows_and_shrinks() {
    let (source, mut reports) = Stamps::follow(10).await;

    for number in 10..2_500 {
        source.write(&name(number), "new").await;
    }
    assert_eq!(reports.next().await.unwrap().len(), 2_490);
    assert_eq!(source.idle_requests(&mut reports).await, 3);

    for number in 5..2_500 {
        source.delete(&name(number)).await;
    }
    assert_eq!(reports.next().await.unwrap().len(), 2_495);
    assert_eq!(source.idle_requests(&mut reports).await, 1);
}

#[tokio::test(start_paused = true)]
async fn pages_that_never_arrive_are_split_and_stay_split() {
    let (source, mut reports) = Stamps::follow_with_limit(1_000, 300).await;
    assert!(source.idle_requests(&mut reports).await > 3);

    source.write("a0500", "new").await;

    assert_eq!(reports.next().await.unwrap(), ["a0500=new"]);
}

#[tokio::test(start_paused = true)]
async fn a_register_is_read_again_until_it_matches_its_stamp() {
    let (source, mut reports) = Stamps::follow(0).await;

    let listed = source.write("a", "listed").await;
    let read = source.write_unlisted("a", "read").await;
    assert_ne!(listed, read);
    assert_eq!(reports.next().await.unwrap(), ["a=read"]);

    // The stamp is unchanged, as if the service had been restored to the listed write.
    source.write_unlisted("a", "restored").await;
    assert_eq!(reports.next().await.unwrap(), ["a=restored"]);
}

#[tokio::test(start_paused = true)]
async fn another_write_with_the_same_version_is_read() {
    let (source, mut reports) = Stamps::follow(0).await;
    let version = source.write("a", "value").await;
    assert_eq!(reports.next().await.unwrap(), ["a=value"]);

    source.list("a", version, "another");

    assert_eq!(reports.next().await.unwrap(), ["a=value"]);
}

#[tokio::test(start_paused = true)]
async fn a_new_generation_ends_the_call() {
    let (source, mut reports) = Stamps::follow(1).await;

    source.generation.fetch_add(1, SeqCst);

    assert_eq!(reports.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn the_call_ends_after_ten_minutes() {
    let (_source, mut reports) = Stamps::follow(1).await;
    let started = Instant::now();

    while reports.next().await.is_some() {
        assert!(started.elapsed() < Duration::from_mins(10));
    }

    assert!(started.elapsed() >= Duration::from_mins(10));
}
