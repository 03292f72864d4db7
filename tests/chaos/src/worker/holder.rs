//! A hold, from the request to the release.

use std::future::Future;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use leasehold_core::{Coordinator, Error, ErrorKind, Guard, Held, LossReason, Mode, ReleaseError};
use leasehold_history::{CANCELLED, Call, EventKind, OpId, Outcome, Recorder};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Io;
use super::plan::WorkerPlan;
use super::recording::Sessions;
use crate::resource::ResourceClient;
use crate::seeded_rng::SeededRng;

/// A function that acquires a lock with a timeout. `None` waits forever, and zero is a try.
pub(super) type Acquire<'a, G> = Box<
    dyn Fn(Option<Duration>) -> Pin<Box<dyn Future<Output = Result<Option<G>, Error>> + Send + 'a>>
        + Send
        + Sync
        + 'a,
>;

/// An acquisition as a function of its timeout.
macro_rules! acquiring {
    ($lock:ident . $forever:ident ($($argument:expr),*), $try:ident, $try_for:ident) => {{
        let lock = &$lock;
        let acquire: $crate::worker::holder::Acquire<'_, _> = Box::new(move |max_wait: Option<std::time::Duration>| {
            Box::pin(async move {
                match max_wait {
                    None => lock.$forever($($argument),*).await.map(Some),
                    Some(std::time::Duration::ZERO) => lock.$try($($argument),*).await,
                    Some(time) => lock.$try_for($($argument,)* time).await,
                }
            })
        });
        acquire
    }};
}
pub(super) use acquiring;

#[derive(Debug, Clone, Copy)]
pub(super) enum AcquireStyle {
    Forever,
    Try,
    For(Duration),
    /// The future is dropped after this time.
    Dropped(Duration),
}

/// A lock and the requested mode.
#[derive(Debug, Clone)]
pub(super) struct LockTarget {
    pub(super) path: String,
    pub(super) mode: Mode,
    /// `true` if the lock protects a resource.
    pub(super) guards: bool,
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
    pub(super) rounds: Arc<AtomicU64>,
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
        let (lock, mode, only_if_free) =
            (target.path.clone(), target.mode, matches!(style, AcquireStyle::Try));
        let op = self.recorder.invoke(Call::Acquire { lock, mode, only_if_free });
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
                Some((op, guard))
            }
            Some(Ok(None)) if only_if_free => {
                self.recorder.ok(op, Outcome::Busy);
                None
            }
            Some(Ok(None)) | None => {
                self.recorder.info(op, CANCELLED);
                None
            }
            Some(Err(error)) => {
                self.failed(op, &error).await;
                None
            }
        }
    }

    async fn failed(&mut self, op: OpId, error: &Error) {
        match error.kind() {
            kind @ ErrorKind::Indeterminate => self.recorder.info(op, format!("{kind:?}")),
            kind => self.recorder.fail(op, format!("{kind:?}")),
        }
        let rest = self.rng.millis(50..=300);
        sleep(rest).await;
    }

    fn granted(&self, op: OpId, target: &LockTarget, held: &Held) {
        let token = held.fencing_token();
        let session = self.sessions.session_of(&target.path, token.order());
        self.recorder.ok(op, Outcome::Granted { token, session });
        let (recorder, lost) = (self.recorder.clone(), held.lost());
        tokio::spawn(async move {
            let reason = lost.await;
            if reason != LossReason::Released {
                recorder.record(EventKind::Lost { hold: op, reason: format!("{reason:?}") });
            }
        });
    }

    /// Accesses the resource, then releases the lock.
    pub(super) async fn hold<G>(&mut self, (op, guard): (OpId, G), target: &LockTarget) -> Io<()>
    where
        G: Guard<ReleaseError = ReleaseError> + Deref<Target = Held>,
    {
        let held = Held::clone(&guard);
        self.work(&held, target).await?;
        self.end((op, guard)).await;
        Ok(())
    }

    pub(super) async fn end<G>(&mut self, (op, guard): (OpId, G))
    where
        G: Guard<ReleaseError = ReleaseError>,
    {
        let dropped = self.rng.percent(20);
        let release = self.recorder.invoke(Call::Release { hold: op });
        if dropped {
            drop(guard);
            return self.recorder.info(release, CANCELLED);
        }
        match guard.release().await {
            Ok(()) => self.recorder.ok(release, Outcome::Done),
            Err(ReleaseError::Lost(error)) => self.recorder.fail(release, format!("{:?}", error.kind())),
            // `Unknown`, or a future variant.
            Err(_) => self.recorder.info(release, "Unknown"),
        }
    }
}
