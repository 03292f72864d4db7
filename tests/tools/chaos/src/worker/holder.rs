//! A hold, from the request to the release.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{Coordinator, Error, ErrorKind, Guard, Held, LossReason};
use leasehold_history::{Acquire, CANCELLED, Call, EventKind, LockTarget, OpId, Outcome, Recorder};
use leasehold_testkit::SeededRng;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Io;
use super::plan::WorkerPlan;
use super::recording::Sessions;
use crate::resource::ResourceClient;

#[derive(Debug, Clone, Copy)]
pub(super) enum AcquireStyle {
    Forever,
    Try,
    For(Duration),
    /// The future is dropped after this time.
    Dropped(Duration),
}

/// One task of a worker process.
pub(super) struct Actor {
    pub(super) rng: SeededRng,
    pub(super) plan: Arc<WorkerPlan>,
    pub(super) recorder: Recorder,
    pub(super) coordinator: Coordinator,
    pub(super) sessions: Arc<Sessions>,
    pub(super) resource: ResourceClient,
    pub(super) stopping: watch::Receiver<bool>,
}

impl Actor {
    /// Acquires the lock and records the outcome. Sleeps after an error.
    pub(super) async fn acquire<G>(
        &mut self,
        target: &LockTarget,
        style: AcquireStyle,
        acquire: Acquire<'_, G>,
    ) -> Option<(OpId, G)>
    where
        G: Deref<Target = Held>,
    {
        let only_if_free = matches!(style, AcquireStyle::Try);
        let op = self.recorder.invoke_acquire(target, only_if_free);

        let asked = async {
            match style {
                AcquireStyle::Forever => Some(acquire(None).await),
                AcquireStyle::Try => Some(acquire(Some(Duration::ZERO)).await),
                AcquireStyle::For(time) => Some(acquire(Some(time)).await),
                AcquireStyle::Dropped(after) => timeout(after, acquire(None)).await.ok(),
            }
        };
        let asked = tokio::select! {
            asked = asked => asked,
            _ = self.stopping.wait_for(|stop| *stop) => None,
        };

        match asked {
            Some(Ok(Some(guard))) => {
                self.granted(op, target, &guard);
                return Some((op, guard));
            }
            Some(Ok(None)) => self.recorder.busy(op, only_if_free),
            Some(Err(error)) => self.failed(op, &error).await,
            None => self.recorder.info(op, CANCELLED),
        }
        None
    }

    /// Acquires the lock and, after a grant, holds it.
    pub(super) async fn use_lock<G>(
        &mut self,
        target: LockTarget,
        style: AcquireStyle,
        acquire: Acquire<'_, G>,
    ) -> Io<()>
    where
        G: Guard<Target = Held>,
    {
        let Some(held) = self.acquire(&target, style, acquire).await else { return Ok(()) };
        self.hold(held, &target).await
    }

    async fn failed(&mut self, op: OpId, error: &Error) {
        match error.kind() {
            kind @ ErrorKind::Indeterminate => self.recorder.info(op, format!("{kind:?}")),
            kind => self.recorder.fail(op, format!("{kind:?}")),
        }
        let rest = self.rng.millis_in(50..=300);
        sleep(rest).await;
    }

    fn granted(&self, op: OpId, target: &LockTarget, held: &Held) {
        let token = held.fencing_token();
        let session = self.sessions.session_of(&target.path, token.order());
        self.recorder.ok(op, Outcome::Granted { token, session });
        let recorder = self.recorder.clone();
        let lost = held.lost();
        tokio::spawn(async move {
            let reason = lost.await.reason();
            if reason != LossReason::Released {
                recorder.record(EventKind::Lost { hold: op, reason: format!("{reason:?}") });
            }
        });
    }

    /// Accesses the resource, then releases the lock.
    pub(super) async fn hold<G>(&mut self, (op, guard): (OpId, G), target: &LockTarget) -> Io<()>
    where
        G: Guard<Target = Held>,
    {
        let held = Held::clone(&guard);
        self.work(&held, target).await?;
        self.release(op, guard).await;
        Ok(())
    }

    /// Releases the lock, sometimes by dropping the guard.
    pub(super) async fn release(&mut self, op: OpId, guard: impl Guard<Target = Held>) {
        let release = self.recorder.invoke(Call::Release { hold: op });
        if self.rng.chance(200) {
            drop(guard);
            self.recorder.info(release, CANCELLED);
        } else {
            self.recorder.released(release, &guard.release().await);
        }
    }
}
