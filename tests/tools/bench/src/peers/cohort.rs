//! leasehold with a cohort: the tasks of a process pass the lock on locally.

use std::time::Duration;

use async_trait::async_trait;
use leasehold::Coordinator;
use leasehold::cohort::{CohortConfig, CohortMutex};

use super::Peer;
use super::leasehold::builder;
use crate::Failure;
use crate::measure::{self, Contender, ContentionResult, Cost, Stopwatch};

pub(crate) struct OneCohort {
    coordinator: Coordinator,
}

impl OneCohort {
    pub(crate) async fn connect(url: &str) -> Result<Self, Failure> {
        Ok(Self { coordinator: builder(url)?.connect().await? })
    }

    /// Returns a cohort with unlimited turns and the default time limit.
    fn lock(&self, name: &str) -> CohortMutex {
        let cohort = CohortConfig::new().max_turns(u32::MAX).linger(Duration::from_millis(100));
        self.coordinator.mutex(name).cohort(cohort)
    }
}

#[async_trait]
impl Peer for OneCohort {
    fn name(&self) -> String {
        "leasehold, one cohort".to_owned()
    }

    fn commands(&self) -> &'static [&'static str] {
        &["evalsha", "eval", "subscribe", "unsubscribe"]
    }

    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure> {
        let lock = self.lock("lingering");
        // Measure only after the first acquisition, while the lock stays with the process.
        lock.lock().await?.release().await?;
        let started = Stopwatch::now()?;
        for _ in 0..rounds {
            lock.lock().await?.release().await?;
        }
        started.cost()
    }

    async fn contend(&mut self, contenders: usize, time: Duration) -> Result<ContentionResult, Failure> {
        let lock = self.lock(&format!("cohort of {contenders}"));
        measure::contend(vec![lock; contenders], time).await
    }
}

impl Contender for CohortMutex {
    async fn lock_and_release(&self, inside: impl FnOnce() + Send) -> Result<(), Failure> {
        let guard = self.lock().await?;
        inside();
        Ok(guard.release().await?)
    }
}
