//! leasehold, with its sessions on their own thread (the default) or on the application's runtime.

use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use leasehold::{Coordinator, CoordinatorBuilder, Mutex, MutexGuard};
use tokio::runtime::Handle;

use super::Peer;
use crate::Failure;
use crate::measure::{self, Contender, ContentionResult, Cost, Stopwatch};

/// The number of idle locks acquired or released concurrently.
const BATCH_SIZE: usize = 100;

/// A ZooKeeper session can watch about this many held locks, so more locks get more sessions.
const LOCKS_PER_ZOOKEEPER_SESSION: usize = 900;

/// Returns the builder for a URL of any measured service.
pub(super) fn builder(url: &str) -> Result<CoordinatorBuilder, Failure> {
    Ok(leasehold::builder(url)?)
}

pub(crate) struct Leasehold {
    name: &'static str,
    builder: CoordinatorBuilder,
    /// Created on demand. If `shared`, all contenders use the first coordinator.
    coordinators: Vec<Coordinator>,
    shared: bool,
    locks_per_session: usize,
}

impl Leasehold {
    pub(crate) async fn connect(url: &str) -> Result<Self, Failure> {
        Self::of("leasehold", builder(url)?, false).await
    }

    /// All contenders are tasks of one process.
    pub(crate) async fn in_one_process(url: &str) -> Result<Self, Failure> {
        let mut peer = Self::of("leasehold, one process", builder(url)?, true).await?;
        if url.starts_with("zookeeper") {
            peer.locks_per_session = LOCKS_PER_ZOOKEEPER_SESSION;
        }
        Ok(peer)
    }

    /// Saves two thread switches, but the application must not block its runtime.
    pub(crate) async fn on_this_runtime(url: &str) -> Result<Self, Failure> {
        let builder = builder(url)?.runtime(Handle::current());
        Self::of("leasehold, on this runtime", builder, false).await
    }

    async fn of(name: &'static str, builder: CoordinatorBuilder, shared: bool) -> Result<Self, Failure> {
        let alone = builder.clone().connect().await?;
        Ok(Self { name, builder, coordinators: vec![alone], shared, locks_per_session: usize::MAX })
    }

    async fn connect_up_to(&mut self, sessions: usize) -> Result<(), Failure> {
        if self.shared {
            self.coordinators.truncate(sessions);
        }
        while self.coordinators.len() < sessions {
            self.coordinators.push(self.builder.clone().connect().await?);
        }
        Ok(())
    }
}

#[async_trait]
impl Peer for Leasehold {
    fn name(&self) -> String {
        self.name.to_owned()
    }

    fn commands(&self) -> &'static [&'static str] {
        &["evalsha", "eval", "subscribe", "unsubscribe"]
    }

    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure> {
        let mutex = self.coordinators[0].mutex("alone");
        let started = Stopwatch::now()?;
        for _ in 0..rounds {
            mutex.lock().await?.release().await?;
        }
        started.cost()
    }

    async fn at_once(&mut self, locks: usize) -> Result<Option<Cost>, Failure> {
        if !self.shared {
            return Ok(None);
        }
        self.connect_up_to(locks.div_ceil(self.locks_per_session)).await?;
        let mutexes = (0..locks)
            .map(|lock| self.coordinators[lock / self.locks_per_session].mutex(format!("{lock:06}")));
        let tasks = mutexes.map(|mutex| async move { Ok(mutex.lock().await?.release().await?) });
        measure::run_concurrently(tasks.collect::<Vec<_>>()).await.map(Some)
    }

    async fn hold(&mut self, locks: usize) -> Result<Option<HeldLocks>, Failure> {
        self.connect_up_to(locks.div_ceil(self.locks_per_session)).await?;
        let holds = stream::iter(0..locks).map(|lock| {
            let builder = (!self.shared).then(|| self.builder.clone());
            let one = self.coordinators[lock / self.locks_per_session].clone();
            async move {
                let own = match builder {
                    Some(builder) => Some(builder.connect().await?),
                    None => None,
                };
                let guard = own.as_ref().unwrap_or(&one).mutex(format!("{lock:06}")).lock().await?;
                Ok::<_, Failure>((guard, own))
            }
        });
        Ok(Some(HeldLocks(holds.buffer_unordered(BATCH_SIZE).try_collect().await?)))
    }

    async fn prepare(&mut self, contenders: usize) -> Result<(), Failure> {
        self.connect_up_to(if self.shared { 1 } else { contenders }).await
    }

    async fn contend(&mut self, contenders: usize, time: Duration) -> Result<ContentionResult, Failure> {
        let coordinators = self.coordinators.iter().cycle().take(contenders);
        // Each variant has its own locks, because a session watches a queue for some seconds after
        // use.
        let lock = format!("{}: of {contenders}", self.name);
        let nodes = coordinators.map(|coordinator| coordinator.mutex(&lock));
        measure::contend(nodes.collect(), time).await
    }
}

/// Held locks, each with its coordinator unless shared.
pub(crate) struct HeldLocks(Vec<(MutexGuard, Option<Coordinator>)>);

impl HeldLocks {
    pub(crate) async fn end(self) -> Result<(), Failure> {
        let ends = stream::iter(self.0).map(|(guard, own)| async move {
            guard.release().await?;
            if let Some(own) = own {
                own.shutdown(Duration::ZERO).await?;
            }
            Ok(())
        });
        ends.buffer_unordered(BATCH_SIZE).try_collect().await
    }
}

impl Contender for Mutex {
    async fn lock_and_release(&self, inside: impl FnOnce() + Send) -> Result<(), Failure> {
        let guard = self.lock().await?;
        inside();
        Ok(guard.release().await?)
    }
}
