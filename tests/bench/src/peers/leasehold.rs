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

pub(crate) struct Leasehold {
    name: &'static str,
    builder: CoordinatorBuilder,
    /// A single coordinator if `shared`, or else one per contender, created on demand.
    coordinators: Vec<Coordinator>,
    shared: bool,
}

impl Leasehold {
    pub(crate) async fn connect(url: &str) -> Result<Self, Failure> {
        Self::of("leasehold", leasehold::builder(url)?, false).await
    }

    /// All contenders are tasks of one process.
    pub(crate) async fn in_one_process(url: &str) -> Result<Self, Failure> {
        Self::of("leasehold, one coordinator", leasehold::builder(url)?, true).await
    }

    /// Saves two thread switches, but the application must not block its runtime.
    pub(crate) async fn on_this_runtime(url: &str) -> Result<Self, Failure> {
        let builder = leasehold::builder(url)?.runtime(Handle::current());
        Self::of("leasehold, on this runtime", builder, false).await
    }

    async fn of(name: &'static str, builder: CoordinatorBuilder, shared: bool) -> Result<Self, Failure> {
        let alone = builder.clone().connect().await?;
        Ok(Self { name, builder, coordinators: vec![alone], shared })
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
        let mutexes = (0..locks).map(|lock| self.coordinators[0].mutex(format!("{lock:06}")));
        let tasks = mutexes.map(|mutex| async move { Ok(mutex.lock().await?.release().await?) });
        measure::run_concurrently(tasks.collect::<Vec<_>>()).await.map(Some)
    }

    async fn hold(&mut self, locks: usize) -> Result<Option<HeldLocks>, Failure> {
        let holds = stream::iter(0..locks).map(|lock| {
            let builder = (!self.shared).then(|| self.builder.clone());
            let one = self.coordinators[0].clone();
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
        while !self.shared && self.coordinators.len() < contenders {
            self.coordinators.push(self.builder.clone().connect().await?);
        }
        Ok(())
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
