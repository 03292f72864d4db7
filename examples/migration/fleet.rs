//! The set of workers and the operator's controls.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold::fencing::FencedRegister;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use crate::options::Options;
use crate::worker::{Database, Step, Worker};

/// Updates between two actions of the operator.
const UPDATES: u64 = 30;

type Failure = Box<dyn Error + Send + Sync>;

pub(crate) struct Fleet {
    database: Arc<Database>,
    controls: Vec<(watch::Sender<Step>, watch::Receiver<Step>)>,
    workers: JoinSet<Result<(), Failure>>,
    shutdowns: Vec<leasehold::Coordinator>,
}

impl Fleet {
    pub(crate) async fn start(count: usize, options: &Options) -> Result<Self, Failure> {
        let connections: Vec<JoinHandle<_>> = (0..count)
            .map(|_| {
                let (old, new) = (options.from.clone(), options.to.clone());
                let options = Options { from: old, to: new };
                tokio::spawn(async move { tokio::try_join!(options.connect_old(), options.connect_new()) })
            })
            .collect();
        let mut fleet = Self {
            database: Arc::default(),
            controls: Vec::new(),
            workers: JoinSet::new(),
            shutdowns: Vec::new(),
        };
        for connection in connections {
            let (old, new) = connection.await??;
            fleet.shutdowns.extend([old.clone(), new.clone()]);
            let (wants, wanted) = watch::channel(Step::Old);
            let (at, is_at) = watch::channel(Step::Old);
            fleet.controls.push((wants, is_at));
            fleet.workers.spawn(Worker { database: fleet.database.clone(), old, new, wanted, at }.run());
        }
        Ok(fleet)
    }

    pub(crate) fn store(&self) -> &FencedRegister<u64> {
        &self.database.store
    }

    /// Waits for `UPDATES` more updates and returns a status line.
    pub(crate) async fn work(&mut self) -> Result<String, Failure> {
        let mut updates = self.database.updates.subscribe();
        let until = *updates.borrow() + UPDATES;
        let updates = tokio::select! {
            updates = updates.wait_for(|updates| *updates >= until) => *updates?,
            // A worker ends early only on an error.
            Some(ended) = self.workers.join_next() => {
                ended??;
                return Err("a worker has ended".into());
            }
        };
        Ok(format!("{updates:>4} updates, fenced by {:?}", self.store().fence().exclusive()))
    }

    /// Moves the workers to `step` in turn, with updates in between.
    pub(crate) async fn advance(&mut self, step: Step) -> Result<(), Failure> {
        for at in 0..self.controls.len() {
            let (wants, is_at) = &mut self.controls[at];
            wants.send(step)?;
            is_at.wait_for(|at| *at == step).await?;
            self.work().await?;
        }
        Ok(())
    }

    /// Stops the workers and checks the stored number against the count of updates.
    pub(crate) async fn finish(mut self) -> Result<String, Failure> {
        self.controls.clear();
        while let Some(ended) = self.workers.join_next().await {
            ended??;
        }
        for coordinator in self.shutdowns {
            coordinator.shutdown(Duration::from_secs(5)).await?;
        }
        let late = self.database.late_writes.load(Ordering::SeqCst);
        let (updates, fence) = (*self.database.updates.borrow(), self.database.store.fence());
        let number = self.database.store.read(fence.exclusive())?;
        if number != updates || late == 0 || fence.exclusive().epoch() != 1 {
            return Err(format!("{updates} updates gave {number}, {late} late writes, {fence}").into());
        }
        Ok(format!("{updates} updates, none lost; {late} late writes, none accepted"))
    }
}
