//! A worker, with its locks and tokens in each step.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use leasehold::fencing::{FencedRegister, StaleToken};
use leasehold::{Coordinator, FencingToken, MultiLock};
use tokio::sync::watch;

/// The lock's name, at both services.
pub(crate) const NAME: &str = "the number";

/// The steps of the migration, as `MultiLock` documents them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub(crate) enum Step {
    /// Locks on the old service.
    Old,
    /// Locks on both services and sends the old token.
    BothByOld,
    /// Locks on both services and sends the token that the fence expects.
    BothByFence,
    /// Locks on the new service.
    New,
}

/// The simulated database of all workers.
#[derive(Default)]
pub(crate) struct Database {
    pub(crate) store: FencedRegister<u64>,
    /// A signal for the first store access of each hold.
    pub(crate) tenures: watch::Sender<()>,
    pub(crate) updates: watch::Sender<u64>,
    pub(crate) late_writes: AtomicUsize,
}

pub(crate) struct Worker {
    pub(crate) database: Arc<Database>,
    pub(crate) old: Coordinator,
    pub(crate) new: Coordinator,
    /// The step requested by the operator. Closing the channel stops the worker.
    pub(crate) wanted: watch::Receiver<Step>,
    /// The worker's current step.
    pub(crate) at: watch::Sender<Step>,
}

/// The tokens of a hold.
struct HoldTokens {
    step: Step,
    old: Option<FencingToken>,
    new: Option<FencingToken>,
}

impl Worker {
    pub(crate) async fn run(mut self) -> Result<(), Box<dyn Error + Send + Sync>> {
        let mut rounds = 0_u64;
        while self.wanted.has_changed().is_ok() {
            let step = *self.wanted.borrow_and_update();
            // Report the step between holds, when no work of the previous step is running.
            self.at.send_replace(step);
            let guard = self.locks(step).lock().await?;
            let [old, new] = ["old", "new"].map(|label| guard.token(label, NAME));
            let tenure = HoldTokens { step, old, new };
            let read = tenure.access(&self.database.store, |store, token| store.read(token))?;
            self.database.tenures.send_replace(());
            tokio::task::yield_now().await;
            rounds += 1;
            if !rounds.is_multiple_of(8) {
                tenure.access(&self.database.store, |store, token| store.write(token, read + 1))?;
                self.database.updates.send_modify(|updates| *updates += 1);
                guard.release().await?;
                continue;
            }
            // Simulate a pause: delay the write until the lock has had another holder.
            let seen = self.database.store.fence().exclusive();
            let mut tenures = self.database.tenures.subscribe();
            guard.release().await?;
            while self.database.store.fence().exclusive() == seen {
                tokio::select! {
                    _ = tenures.changed() => {}
                    wanted = self.wanted.changed() => if wanted.is_err() { return Ok(()) },
                }
            }
            match tenure.access(&self.database.store, |store, token| store.write(token, read + 1)) {
                Err(_stale) => self.database.late_writes.fetch_add(1, Ordering::SeqCst),
                Ok(()) => return Err(format!("{step:?}: the store accepted a late write").into()),
            };
        }
        Ok(())
    }

    fn locks(&self, step: Step) -> MultiLock {
        let mut locks = MultiLock::new();
        if step < Step::New {
            locks = locks.member("old", self.old.mutex(NAME));
        }
        if step > Step::Old {
            locks = locks.member("new", self.new.mutex(NAME));
        }
        locks
    }
}

impl HoldTokens {
    fn access<T>(
        &self,
        store: &FencedRegister<u64>,
        access: impl Fn(&FencedRegister<u64>, FencingToken) -> Result<T, StaleToken>,
    ) -> Result<T, Box<dyn Error + Send + Sync>> {
        let token = || self.token(store).ok_or("the lock is not a member");
        match access(store, token()?) {
            // The fence may have been handed over after the token was chosen.
            Err(_) if self.step == Step::BothByFence => Ok(access(store, token()?)?),
            outcome => Ok(outcome?),
        }
    }

    /// Returns the token to send to the store.
    fn token(&self, store: &FencedRegister<u64>) -> Option<FencingToken> {
        match self.step {
            Step::Old | Step::BothByOld => self.old,
            // Before the handover, a new token would block the old tokens of later holders.
            Step::BothByFence if store.fence().exclusive().epoch() < self.new?.epoch() => self.old,
            Step::BothByFence | Step::New => self.new,
        }
    }
}
