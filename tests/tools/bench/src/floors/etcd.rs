//! The minimum cost on etcd, with the same client crate as leasehold.
//!
//! A lock and its release need two commits: a transaction that creates a key in an empty queue,
//! and a deletion. In a handoff, only the deletion and its event must be sequential. So two clients
//! delete prepared keys in turns, each after the event of the previous deletion.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use etcd_client::{Client, Compare, CompareOp, EventType, PutOptions, Txn, TxnOp, WatchOptions, WatchStream};
use tokio::sync::Semaphore;

use crate::measure::{self, ContentionResult, Cost, Stopwatch, Waits};
use crate::peers::Peer;
use crate::{Failure, process};

const TTL: i64 = 3_600;

/// Keys created per batch, outside the measurement. etcd allows 128 operations per transaction.
const BLOCK: u64 = 120;

/// A limit on concurrent requests. With thousands, etcd refuses some.
const MAX_IN_FLIGHT: usize = 1_000;

/// The same length as leasehold's values.
const VALUE: &str = "f10000000000000f0000000000000001 x\nhost=a%2Dserver%2Din%2Da%2Drack&pid=12345&since=1764181234567&purpose=&job=0123456789ab";

/// About the length of leasehold's tombstone keys.
const TOMBSTONE: &str = "leasehold/floor/alone!gone-f10000000000000f0000000000000001";

/// The conditions of the two requests. Each condition makes the server read a range.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Conditions {
    /// Only the creation has a condition: an empty queue.
    EmptyQueue,
    /// The creation also checks for a tombstone. The deletion checks for a waiter to notify, and
    /// for its own key.
    Leasehold,
}

pub(crate) struct EtcdFloor {
    conditions: Conditions,
    clients: [Client; 2],
    lease: i64,
}

impl EtcdFloor {
    pub(crate) async fn connect(endpoint: &str, conditions: Conditions) -> Result<Self, Failure> {
        let mut first = Client::connect([endpoint], None).await?;
        let lease = first.lease_grant(TTL, None).await?.id();
        Ok(Self { conditions, clients: [first, Client::connect([endpoint], None).await?], lease })
    }

    fn with_lease(&self) -> Option<PutOptions> {
        Some(PutOptions::new().with_lease(self.lease))
    }

    /// Sends the requests of a lock and its release.
    fn pair(&self, queue: String) -> impl Future<Output = Result<(), Failure>> + Send + use<> {
        // Reuse the key, because new keys would gradually slow the server down.
        let key = format!("{queue}1f-0");
        let (mut client, lease) = (self.clients[0].clone(), self.with_lease());
        let like_leasehold = self.conditions == Conditions::Leasehold;
        async move {
            let absent = |key: &str| Compare::create_revision(key, CompareOp::Equal, 0);
            let mut conditions = vec![absent(&queue).with_prefix()];
            conditions.extend(like_leasehold.then(|| absent(TOMBSTONE)));
            let then = [TxnOp::put(key.as_str(), VALUE, lease)];
            if !client.txn(Txn::new().when(conditions).and_then(then)).await?.succeeded() {
                return Err("a key of the floor already exists".into());
            }
            if like_leasehold {
                let is_own = Compare::value(key.as_str(), CompareOp::Equal, VALUE);
                let checked = Txn::new().when([absent("leasehold/floor/alone!notify"), is_own]);
                client.txn(checked.and_then([TxnOp::delete(key, None)])).await?;
            } else {
                client.delete(key, None).await?;
            }
            Ok(())
        }
    }

    /// Creates a block of keys. Each client watches half of them.
    async fn make_keys(&mut self) -> Result<(), Failure> {
        let puts = (0..BLOCK).map(|number| TxnOp::put(key(number), VALUE, self.with_lease()));
        let made = Txn::new().and_then(puts.collect::<Vec<_>>());
        self.clients[0].txn(made).await?;
        Ok(())
    }

    /// Deletes a block's keys, each after the event of the previous deletion.
    async fn chain(&mut self, watches: &mut [WatchStream; 2]) -> Result<(), Failure> {
        let mut answered: Option<tokio::task::JoinHandle<_>> = None;
        for number in 0..BLOCK {
            let mut client = self.clients[(number % 2) as usize].clone();
            let deleted = tokio::spawn(async move { client.delete(key(number), None).await });
            until_deleted(&mut watches[(number % 2) as usize], &key(number)).await?;
            // The reply arrives with the event, but the next deletion does not wait for the reply.
            if let Some(answered) = answered.replace(deleted) {
                answered.await??;
            }
        }
        if let Some(answered) = answered {
            answered.await??;
        }
        Ok(())
    }
}

/// Returns a key for one client to delete and its partner to watch.
fn key(number: u64) -> String {
    format!("floor/{}/{number:08}", number % 2)
}

async fn until_deleted(watch: &mut WatchStream, key: &str) -> Result<(), Failure> {
    loop {
        let answer = watch.message().await?.ok_or("the floor's watch has ended")?;
        let gone = answer.events().iter().filter(|event| event.event_type() == EventType::Delete);
        if gone.filter_map(|event| event.kv()).any(|kv| kv.key() == key.as_bytes()) {
            return Ok(());
        }
    }
}

#[async_trait]
impl Peer for EtcdFloor {
    fn name(&self) -> String {
        match self.conditions {
            Conditions::EmptyQueue => "the floor".to_owned(),
            Conditions::Leasehold => "the floor, with leasehold's conditions".to_owned(),
        }
    }

    fn contends(&self, contenders: usize) -> bool {
        contenders == 2 && self.conditions == Conditions::EmptyQueue
    }

    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure> {
        let started = Stopwatch::now()?;
        for _ in 0..rounds {
            self.pair("leasehold/floor/alone/".to_owned()).await?;
        }
        started.cost()
    }

    async fn at_once(&mut self, locks: usize) -> Result<Option<Cost>, Failure> {
        let enter = Arc::new(Semaphore::new(MAX_IN_FLIGHT));
        let pairs = (0..locks).map(|lock| {
            let (enter, pair) = (enter.clone(), self.pair(format!("leasehold/floor/{lock:06}/")));
            async move {
                let _entered = enter.acquire().await?;
                pair.await
            }
        });
        measure::run_concurrently(pairs.collect::<Vec<_>>()).await.map(Some)
    }

    async fn prepare(&mut self, _contenders: usize) -> Result<(), Failure> {
        Ok(())
    }

    async fn contend(&mut self, _contenders: usize, time: Duration) -> Result<ContentionResult, Failure> {
        let mut watches = Vec::new();
        for side in [0, 1] {
            let options = WatchOptions::new().with_prefix();
            let watch = self.clients[1 - side].watch(format!("floor/{side}/"), Some(options)).await?;
            watches.push(watch);
        }
        let mut watches: [WatchStream; 2] = watches.try_into().map_err(|_| "expected two watches")?;
        let (mut took, mut blocks, mut slept) = (Duration::ZERO, 0, 0);
        while took < time {
            self.make_keys().await?;
            let (before, began) = (process::own_wake_ups()?, Instant::now());
            self.chain(&mut watches).await?;
            took += began.elapsed();
            slept += process::own_wake_ups()? - before;
            blocks += 1;
        }
        let deleted = blocks * BLOCK;
        let each = took / u32::try_from(deleted)?;
        let (grants, waits) = (vec![deleted / 2; 2], Waits { median: each, p99: each });
        Ok(ContentionResult { grants, changes: deleted, took, acquisitions: deleted, wake_ups: slept, waits })
    }
}
