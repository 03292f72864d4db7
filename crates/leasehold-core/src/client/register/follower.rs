//! Follows the registers whose names start with a handle's name.
//!
//! # Implementation
//!
//! 1. Each [`Follower`] has a task on the driver, which runs whether or not anyone polls for
//!    changes. That keeps the clients' unbounded event channels drained.
//! 2. The task merges the backend's reports into a [`Mirror`] and then wakes the follower. A
//!    wake-up that finds the channel full isn't needed, since the pending one is received before
//!    the follower takes the changes. A merge yields, and the backend isn't polled meanwhile, so
//!    reports can't pile up.
//! 3. The task starts over whenever the backend returns or the session is lost. The first report
//!    after that is complete, so the mirror catches up with whatever was missed.
//! 4. The task only reads, so it can be dropped at any await. It ends with the follower, or when
//!    the coordinator shuts down, which closes the channel.
//! 5. A listing is the first report, after which the backend's call is dropped.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::{FusedFuture, FutureExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::mirror::{Change, Content, Mirror, UnseenChanges, change_of};
use crate::client::key_handle::KeyHandle;
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::key_path::{KeyKind, KeyPath};
use crate::contract::register_feed::{Followed, RegisterRead, RegisterReport};
use crate::contract::session::Session;
use crate::engine::reconciliation::period;
use crate::engine::stall::Stall;
use crate::engine::{Engine, LiveSession, NoSession};
use crate::error::Error;
use crate::util::environment::Backoff;

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(10);

impl KeyHandle {
    /// Reads the registers whose names start with this handle's name.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::read_with_retry`].
    pub(crate) async fn read_prefix(
        &self,
        operation: &'static str,
    ) -> Result<impl Iterator<Item = (String, Content)>, Error> {
        let prefix = self.name().clone();
        let read = self.read_with_retry(operation, move |live| {
            let prefix = prefix.clone();
            async move { first_report(&*live.session, &prefix).await }
        });

        let registers = read.await?.into_iter().filter_map(|read| change_of(self.name(), read));
        Ok(registers.filter_map(|(name, content)| Some((name, content?))))
    }

    /// Starts following the registers whose names start with this handle's name.
    pub(crate) fn follow_prefix(&self) -> Follower {
        let engine = self.coordinator().engine();
        let unseen = UnseenChanges::default();
        let (wake, reported) = mpsc::channel(1);

        let task = FollowTask {
            engine: engine.clone(),
            prefix: self.name().clone(),
            mirror: Mirror::new(self.name().clone(), unseen.clone()),
            wake,
            stall: Stall::new(engine),
        };
        let task = engine.driver.spawn(engine.draining.clone().run_until_cancelled_owned(task.run()));
        Follower { unseen, reported, has_yielded: false, _task: AbortOnDropHandle::new(task) }
    }
}

async fn first_report(session: &dyn Session, prefix: &str) -> Result<Vec<RegisterRead>, BackendError> {
    let prefix = &KeyPath::segment_prefix(KeyKind::Register, prefix);
    let followed = Followed { kind: KeyKind::Register, prefix, wants_changes: false };

    let (sender, mut reports) = mpsc::channel(1);
    let mut report = |report| {
        if let RegisterReport::All(registers) = report {
            let _ = sender.try_send(registers);
        }
    };

    let ended = tokio::select! {
        biased;
        Some(registers) = reports.recv() => return Ok(registers),
        ended = session.follow_registers(followed, &mut report) => ended,
    };
    if let Ok(registers) = reports.try_recv() {
        return Ok(registers);
    }

    ended?;
    Err(BackendError::new(BackendErrorKind::Unavailable, "listing registers: the connection broke"))
}

/// The receiving side of a task, which stops when this is dropped.
pub(crate) struct Follower {
    unseen: UnseenChanges,
    reported: mpsc::Receiver<()>,
    has_yielded: bool,
    _task: AbortOnDropHandle<Option<()>>,
}

impl Follower {
    /// Polls for changes, sorted by name. Only the first list can be empty. Returns `None` after a
    /// shutdown.
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Vec<Change>>> {
        loop {
            let Some(()) = ready!(self.reported.poll_recv(context)) else { return Poll::Ready(None) };

            let changes = self.unseen.take();
            if !self.has_yielded || !changes.is_empty() {
                self.has_yielded = true;
                return Poll::Ready(Some(changes));
            }
        }
    }
}

struct FollowTask {
    engine: Arc<Engine>,
    prefix: Arc<str>,
    mirror: Mirror,
    wake: mpsc::Sender<()>,
    stall: Stall,
}

impl FollowTask {
    async fn run(mut self) {
        let engine = self.engine.clone();
        let max_delay = period(engine.options.ttl).max(FIRST_RETRY_DELAY);
        let new_backoff =
            || Backoff::with_random_source(FIRST_RETRY_DELAY, max_delay, engine.random_source.clone());

        let mut backoff = new_backoff();
        loop {
            let mut first_report_at = None;
            let outcome = match engine.live_session().await {
                Ok(live) => self.follow_in(&live, &mut first_report_at).await.map_err(Arc::new),
                // The stream cannot report errors. Retry, since access may be granted later.
                Err(NoSession::Refused(error)) => Err(error),
                Err(NoSession::Closed | NoSession::DriverGone) => return,
            };
            if let Err(error) = outcome {
                let error = Error::from_backend("watch", error).with_name(self.prefix.clone());
                self.stall.record(&error.with_backend(engine.backend_name));
            }

            // Starting over reads everything, so only hurry if the last start worked for a while.
            if first_report_at.is_some_and(|at: Instant| at.elapsed() >= max_delay) {
                backoff = new_backoff();
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Merges the reports of one call, until it returns or the session is lost.
    async fn follow_in(
        &mut self,
        live: &LiveSession,
        first_report_at: &mut Option<Instant>,
    ) -> Result<(), BackendError> {
        let prefix = &KeyPath::segment_prefix(KeyKind::Register, &self.prefix);
        let followed = Followed { kind: KeyKind::Register, prefix, wants_changes: true };
        let (sender, mut reports) = mpsc::unbounded_channel();
        let mut report = |report| _ = sender.send(report);
        let mut call = pin!(live.session.follow_registers(followed, &mut report).fuse());

        let mut outcome = Ok(());
        while !(call.is_terminated() && reports.is_empty()) {
            tokio::select! {
                biased;
                Some(report) = reports.recv() => {
                    first_report_at.get_or_insert_with(Instant::now);
                    self.stall.end();
                    self.mirror.merge(report).await;
                    let _ = self.wake.try_send(());
                }
                _ = live.liveness().wait_loss_noticed() => break,
                ended = &mut call => outcome = ended,
            }
        }
        if outcome.as_ref().is_err_and(|error| error.kind() == BackendErrorKind::SessionLost) {
            live.mark_ended();
        }
        outcome
    }
}
