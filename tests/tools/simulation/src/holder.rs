//! A hold, from the request through the work to the release.

use std::ops::Deref;
use std::time::Duration;

use leasehold_core::backend::Mode;
use leasehold_core::{Error, ErrorKind, Guard, Held};
use leasehold_history::{Acquire, CANCELLED, Call, LockTarget, OpId, Outcome, STALE};
use leasehold_testkit::polls::poll_times;
use tokio::time::sleep;

use crate::convergence::{Wait, WaitGuard};
use crate::plan::Millis;
use crate::resource::Content;
use crate::step::{AcquireStyle, HoldEnd, HoldPlan, Work};
use crate::worker::Actor;

/// The time allowed to signal a loss to a running process. The library's longest timer is a second.
const SIGNALLED_WITHIN: Duration = Duration::from_millis(1100);

impl Actor {
    /// Acquires the lock and records the outcome.
    pub(crate) async fn acquire<G>(
        &self,
        target: &LockTarget,
        ask: AcquireStyle,
        acquire: Acquire<'_, G>,
    ) -> Option<(OpId, G)>
    where
        G: Deref<Target = Held>,
    {
        let only_if_free = matches!(ask, AcquireStyle::Try);
        let op = self.recorder().invoke_acquire(target, only_if_free);
        // A turn of a cohort also waits for the guard of the previous turn, even after a loss.
        let is_plain = !self.simulation.plan.is_holding_without_guard(&self.incarnation.name);
        let _wait = is_plain.then(|| self.waits(Wait::Lock(target.path.clone())));

        match self.request_lock(ask, acquire).await {
            Some(Ok(Some(guard))) => {
                self.granted(op, target, &guard);
                return Some((op, guard));
            }
            Some(Ok(None)) => {
                self.simulation.log.count("busy");
                self.recorder().busy(op, only_if_free);
            }
            Some(Err(error)) => self.failed(op, &error),
            None => self.recorder().info(op, CANCELLED),
        }
        None
    }

    /// Acquires the lock, and holds it as planned.
    pub(crate) async fn use_lock<G>(
        &self,
        target: LockTarget,
        ask: AcquireStyle,
        hold: &HoldPlan,
        acquire: Acquire<'_, G>,
    ) where
        G: Guard<Target = Held>,
    {
        if let Some(held) = self.acquire(&target, ask, acquire).await {
            self.hold(held, &target, hold).await;
        }
    }

    /// Records a failure without effect. Only an unavailable service may cause such a failure.
    pub(crate) fn failed(&self, op: OpId, error: &Error) {
        self.recorder().fail(op, format!("{:?}", error.kind()));
        self.check_error(error, &[ErrorKind::Unavailable]);
    }

    /// Registers a pending call, which must return once the service's state allows it to.
    pub(crate) fn waits(&self, wait: Wait) -> WaitGuard<'_> {
        self.simulation.convergence.waits(&self.incarnation.name, wait)
    }

    /// Records a broken promise that this process observed.
    pub(crate) fn violated(&self, promise: &'static str, what: std::fmt::Arguments<'_>) {
        self.simulation.log.record_violation(promise, format_args!("{}: {what}", self.incarnation.name));
    }

    /// Requests the lock. Returns `None` if the future was dropped.
    pub(crate) async fn request_lock<G>(
        &self,
        ask: AcquireStyle,
        acquire: Acquire<'_, G>,
    ) -> Option<Result<Option<G>, Error>> {
        match ask {
            AcquireStyle::Forever => Some(acquire(None).await),
            AcquireStyle::Try => Some(acquire(Some(Duration::ZERO)).await),
            AcquireStyle::For(time) => Some(acquire(Some(Duration::from_millis(time))).await),
            AcquireStyle::Dropped { polls, pace } => {
                let asked = poll_times(acquire(None), polls, Duration::from_millis(pace)).await;
                if asked.is_none() {
                    self.simulation.log.count("dropped");
                }
                asked
            }
        }
    }

    pub(crate) fn granted(&self, op: OpId, target: &LockTarget, held: &Held) {
        let token = self.simulation.ledger.token(held);
        let believed = held.is_held();
        let state = if believed { "held" } else { "lost by now" };
        self.log(format_args!("granted {} {token}, {state}", target.path));
        self.simulation.log.count("grants");

        let session = self.simulation.exclusion.session_of(&target.path, token.order());
        self.recorder().ok(op, Outcome::Granted { token, session });
        self.simulation.hold_ends.track_hold(op, self.recorder(), held);
        self.simulation.convergence.granted(held);

        if believed {
            self.simulation.exclusion.granted(
                target,
                (held, token),
                &self.incarnation.name,
                &self.simulation.log,
            );
        } else {
            self.simulation.log.count("granted_stale");
        }
    }

    /// Does the planned work, then ends the hold.
    pub(crate) async fn hold<G>(&self, (op, guard): (OpId, G), target: &LockTarget, hold: &HoldPlan)
    where
        G: Guard<Target = Held>,
    {
        let held = Held::clone(&guard);
        self.work(&held, target, &hold.work).await;
        self.end((op, guard), target, hold.end).await;
    }

    pub(crate) async fn end<G>(&self, (op, guard): (OpId, G), target: &LockTarget, end: HoldEnd)
    where
        G: Guard<Target = Held>,
    {
        let held = Held::clone(&guard);
        if let HoldEnd::UntilLost(time) = end {
            self.until_lost(&held, target, time).await;
        }

        let release = self.recorder().invoke(Call::Release { hold: op });
        match end {
            HoldEnd::Release | HoldEnd::UntilLost(_) => {
                let released = guard.release().await;
                self.recorder().released(release, &released);
                match released {
                    Ok(()) => {}
                    Err(error) if error.kind() == ErrorKind::Lost => {
                        self.simulation.log.count("released_lost")
                    }
                    Err(_) => self.simulation.log.count("released_unknown"),
                }
            }
            HoldEnd::Drop => {
                drop(guard);
                self.recorder().info(release, CANCELLED);
            }
            HoldEnd::ReleaseDropped => {
                let released = poll_times(guard.release(), 1, Duration::ZERO).await;
                match released {
                    Some(Ok(())) => self.recorder().ok(release, Outcome::Done),
                    _ => self.recorder().info(release, CANCELLED),
                }
            }
        }

        if held.is_held() {
            self.violated("E1", format_args!("{} is held after its end", target.path));
        }
    }

    /// Waits up to `time` for the loss of a hold.
    async fn until_lost(&self, held: &Held, target: &LockTarget, time: Millis) {
        let over = sleep(Duration::from_millis(time));
        tokio::pin!(over);
        loop {
            tokio::select! {
                biased;
                _ = held.lost() => return,
                () = &mut over => {}
                () = sleep(Duration::from_millis(200)) => {}
            }

            let running = self.incarnation.running_for(self.simulation.clock.now());
            if let Some(late) =
                self.simulation.exclusion.overdue(&target.path, self.simulation.ledger.token(held))
                && late.min(running) > SIGNALLED_WITHIN
            {
                self.violated("S4", format_args!("{} was lost {late:?} ago, without a signal", target.path));
                return;
            }

            if over.is_elapsed() {
                return;
            }
        }
    }

    /// Reads and writes the resource while the lock is considered held. A write is sent some time
    /// after the `is_held` check.
    pub(crate) async fn work(&self, held: &Held, target: &LockTarget, work: &[Work]) {
        let mut read: Option<Content> = None;
        for work in work {
            if !held.is_held() {
                return;
            }

            match *work {
                Work::Rest(time) => sleep(Duration::from_millis(time)).await,
                Work::Read(_) | Work::Write(_) if !target.has_resource() => {}
                Work::Read(time) => {
                    // The process may be paused between the check and the access.
                    tokio::task::yield_now().await;
                    match self.read(held, target, time).await {
                        Some(content) => read = Some(content),
                        None => return,
                    }
                }
                Work::Write(time) => {
                    let Some(content) = read.filter(|_| target.mode == Mode::Exclusive) else { continue };
                    tokio::task::yield_now().await;
                    match self.write(held, target, content, time).await {
                        Some(content) => read = Some(content),
                        None => return,
                    }
                }
            }
        }
    }

    async fn read(&self, held: &Held, target: &LockTarget, time: Millis) -> Option<Content> {
        let token = self.simulation.ledger.token(held);
        let shared = target.mode == Mode::Shared;
        let op = self.recorder().invoke(Call::Read { resource: target.path.clone(), token, shared });
        let content = self.simulation.resource(&target.path).read(token, shared);
        sleep(Duration::from_millis(time)).await;
        let content = content.inspect_err(|stale| self.stale(op, target, stale)).ok()?;
        self.simulation.log.count("reads");
        self.recorder().ok(op, Outcome::Value { version: content.version, value: content.value });
        Some(content)
    }

    async fn write(&self, held: &Held, target: &LockTarget, seen: Content, time: Millis) -> Option<Content> {
        let token = self.simulation.ledger.token(held);
        let value = self.simulation.value();
        let based_on = seen.version;
        let resource = target.path.clone();
        let op = self.recorder().invoke(Call::Write { resource, token, based_on, value });
        let written =
            self.simulation.write(&target.path, token, (based_on, value), Duration::from_millis(time)).await;
        let version = written.inspect_err(|stale| self.stale(op, target, stale)).ok()?;
        self.simulation.log.count("writes");
        self.recorder().ok(op, Outcome::Written { version });
        Some(Content { version, value })
    }

    fn stale(&self, op: OpId, target: &LockTarget, stale: &leasehold_core::fencing::StaleToken) {
        self.log(format_args!("{}: {stale}", target.path));
        self.simulation.log.count("stale_rejections");
        self.recorder().fail(op, STALE);
    }

    /// Logs an error, and records a violation unless the error is allowed.
    pub(crate) fn check_error(&self, error: &Error, allowed: &[ErrorKind]) {
        self.log(format_args!("{error}"));
        let kind = error.kind();
        let closed = kind == ErrorKind::Closed
            && self.incarnation.shutdowns.load(std::sync::atomic::Ordering::Relaxed) > 0;
        self.simulation.log.count("errors");
        if !closed && !allowed.contains(&kind) {
            self.violated("E1", format_args!("{error}"));
        }
    }

    pub(crate) fn log(&self, what: std::fmt::Arguments<'_>) {
        self.simulation.log.record(format_args!("{} {what}", self.incarnation.name));
    }

    pub(crate) fn recorder(&self) -> &leasehold_history::Recorder {
        &self.incarnation.recorder
    }
}
