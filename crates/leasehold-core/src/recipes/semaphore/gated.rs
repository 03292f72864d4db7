//! An acquisition in a queue that is entered under a lock, as another client's contenders enter it.
//!
//! # Implementation
//!
//! A path has two queues then: the *gate lock*, a mutex, and the *permits*. Whoever wants a permit stands in line at the gate lock. The
//! first in line waits until there is room among the permits, makes its entry there, and releases the gate lock. A hold is an entry among the
//! permits and nothing else.
//!
//! **Why an entry does not wait among the permits.** A contender of the other client makes its entry as soon as it is first in line,
//! and then waits until there are no more entries than permits, *those behind it included*. An entry of ours that waited behind that one would
//! wait for it to go, and be waited for: both for ever, with a permit free. That takes a contender that has lost its place at the gate lock and does not know
//! it, as one that was stopped for longer than its TTL. So ours is made only where it is granted at once
//! (`only_if_free`), and is taken back if it comes to stand behind another one after all.
//!
//! **The limit** does not rest on the gate lock. Ours hold by the rule of the semaphore, which counts everybody ahead; the other client counts
//! everybody. Of those who hold at some time take the last in the order of the entries: the others were there when it was
//! granted, and were counted.
//!
//! **Order.** The gate lock is first come first served, for both clients. Entries are made by the first in line, one after the other; so
//! tokens, which are of the entries among the permits, rise in the order of the line. A try that finds somebody at the gate lock
//! gives up: that one comes first.
//!
//! **Who wakes whom.** At the gate lock the engine's mutex rule holds. Who is first in line is woken by every change among the permits,
//! and is the only one of ours that is.
//!
//! **Who owns what.** One task on the driver takes the steps, so that a caller who is not polled keeps nobody waiting at the gate lock. It owns the guard of
//! the gate lock, and the acquisition under way or its permit. The caller's future owns the task and aborts it when it is dropped.
//!
//! **At each await** dropping the task drops the guards and the acquisition under way, each of which cleans up after itself: nothing of
//! either queue stays. A process that dies leaves two entries at most, which go with its session.
//!
//! **A lost session** in the line is the engine's business: on goes the wait, at the line's end. Later the gate lock is lost with the
//! session, or is removed by an administrator: what was begun under it is dropped and everything begins again at the line's end, within the
//! caller's time. (The engine may enter the permits by itself in a new session before that is seen; that entry is given back.) The permit is looked at
//! last, after the gate lock was released: a grant is never born stale.

use async_trait::async_trait;
use tokio::time::Instant;

use crate::client::coordinator::{AcquireOptions, HeldGuard, Resource};
use crate::client::requests::{AbortOnDrop, Condition};
use crate::contract::backend::WatchTarget;
use crate::contract::backend_error::BackendError;
use crate::contract::contenders::Mode;
use crate::contract::key_path::KeyPath;
use crate::contract::session_deadline::LossReason;
use crate::engine::LiveSession;
use crate::error::{Error, ErrorKind};
use crate::observability::Reporter;
use crate::observability::stats::AcquireOutcome;
use crate::rules::{FifoRule, GrantRule};
use crate::util::acquire_timeout::{AcquireTimeout, Deadline};
use crate::util::environment::sleep_until_deadline;

type PermitResult = Result<Option<HeldGuard>, Error>;

/// Acquires one of the permits through the gate lock, for the application; `None` when others were there, until the timeout.
///
/// # Cancel safety
/// Dropping the future gives up the place in the line and the permit.
pub(crate) async fn acquire(
    gate_lock: &Resource,
    permits: &Resource,
    options: AcquireOptions,
) -> PermitResult {
    let AcquireOptions { operation, rule, mode, timeout, .. } = options;
    let (gate_lock, deadline) = (gate_lock.clone(), Deadline::new(timeout));
    // Made here, so that one who goes before the task has begun is counted, too.
    let recorder = OutcomeRecorder::new(permits, &permits.path(operation)?);
    let gated = GatedAcquire {
        gate_lock,
        permits: permits.clone(),
        operation,
        rule,
        mode,
        timeout,
        deadline,
        recorder,
    };
    match AbortOnDrop(permits.coordinator().engine().spawn(gated.run())).await {
        Some(acquired) => acquired.map(|permit| permit.inspect(HeldGuard::mark_delivered)),
        None => Err(permits.error(ErrorKind::DriverGone, operation, &LossReason::DriverGone.to_string())),
    }
}

struct GatedAcquire {
    gate_lock: Resource,
    permits: Resource,
    operation: &'static str,
    rule: &'static dyn GrantRule,
    mode: Mode,
    timeout: AcquireTimeout,
    deadline: Deadline,
    recorder: OutcomeRecorder,
}

impl GatedAcquire {
    async fn run(mut self) -> PermitResult {
        let acquired = self.acquire_through_gate().await;
        self.recorder.outcome = match &acquired {
            Ok(Some(_)) => AcquireOutcome::Acquired(self.recorder.since.elapsed()),
            Ok(None) if self.timeout == AcquireTimeout::Immediate => AcquireOutcome::Contended,
            Ok(None) => AcquireOutcome::TimedOut,
            Err(_) => AcquireOutcome::Failed,
        };
        acquired
    }

    async fn acquire_through_gate(&self) -> PermitResult {
        loop {
            let Some(remaining) = self.deadline.remaining() else { return Ok(None) };
            let first = AcquireOptions::new(self.operation, &FifoRule, Mode::Exclusive, remaining);
            let Some(gate_lock) = self.gate_lock.acquire_internal(first).await? else { return Ok(None) };
            // A gate lock that is lost meanwhile leads back to the line's end.
            let Ok(permit) = gate_lock.held().while_held(self.acquire_permit()).await else { continue };
            self.release_gate(gate_lock).await;
            match permit? {
                Some(permit) if !permit.held().is_held() => {}
                permit => return Ok(permit),
            }
        }
    }

    /// To be called by the first in line.
    async fn acquire_permit(&self) -> PermitResult {
        loop {
            let Some(timeout) = self.deadline.remaining() else { return Ok(None) };
            let options = AcquireOptions {
                only_if_free: true,
                // The whole is counted, and not each of its steps.
                outcome_stats: Some(self.gate_lock.recorder().clone()),
                ..AcquireOptions::new(self.operation, self.rule, self.mode, timeout)
            };
            if let Some(permit) = self.permits.acquire_internal(options).await? {
                return Ok(Some(permit));
            }
            if self.timeout == AcquireTimeout::Immediate {
                return Ok(None);
            }
            let condition = WaitForPermit { permits: self.permits.path(self.operation)?, mode: self.mode };
            let waited = self
                .permits
                .wait_for_with_deadline(self.operation, self.deadline.instant(), condition)
                .await?;
            if waited.is_none() {
                return Ok(None);
            }
        }
    }

    /// Waits for the service's word, so that who tries next does not meet what this one left; what is not confirmed in time goes on in
    /// the background.
    async fn release_gate(&self, gate_lock: HeldGuard) {
        tokio::select! {
            biased;
            _ = gate_lock.release() => {}
            () = sleep_until_deadline(self.deadline.instant()) => {}
        }
    }
}

/// Waits until an entry of the mode would be granted at once.
struct WaitForPermit {
    permits: KeyPath,
    mode: Mode,
}

#[async_trait]
impl Condition for WaitForPermit {
    type Output = ();

    async fn check_or_wait(&mut self, live: &LiveSession) -> Result<Option<()>, BackendError> {
        let queue = live.session.queue(&self.permits);
        let (mut admitted, mut revision) = (false, 0);
        queue
            .contenders(&mut |contenders| {
                admitted = contenders.admits(self.mode);
                revision = contenders.revision();
            })
            .await?;
        if admitted {
            return Ok(Some(()));
        }
        queue.changed(WatchTarget::Queue { revision }).await.map(|()| None)
    }
}

/// Counts an acquisition when it ends: as cancelled, unless somebody says otherwise.
struct OutcomeRecorder {
    reporter: Reporter,
    since: Instant,
    outcome: AcquireOutcome,
}

impl OutcomeRecorder {
    fn new(resource: &Resource, path: &KeyPath) -> Self {
        let backend = resource.coordinator().backend_name();
        let reporter = Reporter::new(resource.name().clone(), path, backend, resource.recorder().clone());
        Self { reporter, since: Instant::now(), outcome: AcquireOutcome::Cancelled }
    }
}

impl Drop for OutcomeRecorder {
    fn drop(&mut self) {
        self.reporter.count_acquisition(self.outcome);
    }
}
