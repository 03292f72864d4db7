//! Ends a term when the application stops polling it.
//!
//! The driver keeps renewing the session even if the application's runtime is stuck. Without this
//! watchdog, a stuck leader would keep its job forever.
//!
//! # Implementation
//!
//! 1. **A term is *stuck* if it was woken a minute ago and hasn't been polled since.** The driver
//!    wakes it for the grant, the due time, a state change and every reply. Time spent waiting for
//!    the service doesn't count, because nothing has woken the term.
//! 2. **A task on the driver watches the term** until the [`PollWatchdog`] is dropped. It only
//!    sends requests while the term is stuck, and starts waiting afresh after every poll.
//! 3. **A stuck candidate gives up immediately**, because it has missed its grant. A stuck leader
//!    gives up once the stored state shows a late run and no claim by this leader. Its own claim
//!    can only be ended by the job's timeout, which no other timer enforces before the job starts
//!    or after it returns.
//! 4. **Running the job and giving up are mutually exclusive.** Both change the [`Role`] under its
//!    lock, and `GivenUp` is final. The job therefore never runs under the ended hold, and the
//!    entry can be removed immediately.
//! 5. If the term is polled again, it sees an ordinary lost lock and the replica campaigns again.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::sync::watch;
use tokio::task::coop::has_budget_remaining;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::OPERATION;
use super::state::State;
use super::wall_time::{LATE_THRESHOLD, WallTime};
use crate::client::key_handle::KeyHandle;
use crate::client::register::record::RegisterRecord;
use crate::contract::contenders::AttemptId;
use crate::contract::session::VersionedValue;
use crate::engine::register_view::Freshness;
use crate::error::Error;

/// How long to wait after the service rejects a read of the state.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// A watchdog that checks that a campaign and its term are being polled.
pub(super) struct PollWatchdog {
    shared: Arc<Shared>,
    _task: AbortOnDropHandle<()>,
}

struct Shared {
    progress: watch::Sender<Progress>,
    /// The waker of the application's task.
    application: AtomicWaker,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Progress {
    role: Role,
    /// `true` from a wake-up until the next poll. The work's own wake-ups do not count.
    is_woken: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Candidate,
    /// The replica is leading with this entry but isn't running the job.
    Leader(AttemptId),
    Runner,
    GivenUp,
}

/// The error for trying to start a run in a term that was given up.
pub(super) struct GivenUp;

impl PollWatchdog {
    /// Starts watching a candidate for a job with the given `timeout`. The watchdog gives up the
    /// term by cancelling `end_hold`.
    pub(super) fn start(register: &KeyHandle, timeout: Duration, end_hold: CancellationToken) -> Self {
        let progress = watch::Sender::new(Progress { role: Role::Candidate, is_woken: false });
        let shared = Arc::new(Shared { progress, application: AtomicWaker::new() });

        let watching = give_up_when_stuck(shared.clone(), register.clone(), timeout, end_hold);
        let task = register.coordinator().engine().driver.spawn(watching);
        Self { shared, _task: AbortOnDropHandle::new(task) }
    }

    /// Runs `term`, recording each time it is woken or polled.
    pub(super) async fn observe<T>(&self, mut term: Pin<&mut impl Future<Output = T>>) -> T {
        let waker = Waker::from(self.shared.clone());
        poll_fn(|context| {
            self.shared.application.register(context.waker());
            self.shared.update(|progress| progress.is_woken = false);

            let polled = term.as_mut().poll(&mut Context::from_waker(&waker));

            // When the task's budget is exhausted, Tokio defers the wake-up to the runtime, which
            // may get stuck before delivering it.
            if !has_budget_remaining() && self.shared.progress.borrow().role != Role::Runner {
                waker.wake_by_ref();
            }
            polled
        })
        .await
    }

    /// Records that the replica is leading with `entry` but isn't running the job.
    pub(super) fn mark_idle(&self, entry: AttemptId) {
        self.shared.update(|progress| progress.role = Role::Leader(entry));
    }

    /// Suspends the watchdog until [`PollWatchdog::mark_idle`].
    pub(super) fn begin_work(&self) -> Result<(), GivenUp> {
        let role =
            self.shared.update(|progress| *progress = Progress { role: Role::Runner, is_woken: false });
        if role == Role::GivenUp { Err(GivenUp) } else { Ok(()) }
    }
}

impl Shared {
    /// Applies `change`, unless the term was given up. Returns the resulting role.
    fn update(&self, change: impl FnOnce(&mut Progress)) -> Role {
        self.progress.send_if_modified(|progress| {
            let before = *progress;
            if before.role != Role::GivenUp {
                change(progress);
            }
            *progress != before
        });
        self.progress.borrow().role
    }
}

impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.update(|progress| progress.is_woken = progress.role != Role::Runner);
        self.application.wake();
    }
}

async fn give_up_when_stuck(
    shared: Arc<Shared>,
    register: KeyHandle,
    timeout: Duration,
    end_hold: CancellationToken,
) {
    let mut changes = shared.progress.subscribe();
    loop {
        let seen = *changes.borrow_and_update();
        tokio::select! {
            biased;
            _ = changes.changed() => continue,
            () = wait_until_stuck(&register, seen.role, timeout), if seen.is_woken => {}
        }

        let role = shared.update(|progress| {
            if *progress == seen {
                progress.role = Role::GivenUp;
            }
        });
        if role == Role::GivenUp {
            return end_hold.cancel();
        }
    }
}

/// Waits until it is time to give up on a term that has just been woken.
async fn wait_until_stuck(register: &KeyHandle, role: Role, timeout: Duration) {
    sleep(LATE_THRESHOLD).await;

    let Role::Leader(entry) = role else { return };
    loop {
        match wait_until_late(register, entry, timeout).await {
            Ok(()) => return,
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

/// Watches the stored state until its [`time_to_give_up`] is reached.
async fn wait_until_late(register: &KeyHandle, entry: AttemptId, timeout: Duration) -> Result<(), Error> {
    let path = register.path(OPERATION)?;
    let clock = &register.coordinator().engine().options.clock;

    let mut time = WallTime::NEVER;
    loop {
        let check_clock = clock.clone();
        let differs = move |stored: Option<&VersionedValue>| {
            let new_time = time_to_give_up(stored, entry, timeout, check_clock.wall_time().into());
            if new_time == time { None } else { Some(new_time) }
        };

        tokio::select! {
            biased;
            () = time.wait(clock.clone(), WallTime::EPOCH) => return Ok(()),
            changed = register.wait_for_register(OPERATION, &path, Freshness::NewRead, differs) => time = changed?,
        }
    }
}

/// Returns the time at which the stuck leader with `entry` gives up.
fn time_to_give_up(
    stored: Option<&VersionedValue>,
    entry: AttemptId,
    timeout: Duration,
    now: WallTime,
) -> WallTime {
    const IMMEDIATELY: WallTime = WallTime::EPOCH;

    let value = RegisterRecord::decode(stored).and_then(|record| record.value);
    let Some(Ok(state)) = value.as_deref().map(State::decode) else { return IMMEDIATELY };

    if let Some((_, claim)) = state.running() {
        return if claim.entry == entry { claim.started_at + timeout } else { IMMEDIATELY };
    }
    match state.next_start() {
        None => WallTime::NEVER,
        Some(requested) if state.is_paused => state.late_after(requested, now),
        // A newer occurrence can replace a waiting retry.
        Some(start) => state.late_after(start.min(state.next), now),
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;
    use crate::contract::key_path::KeyKind;
    use crate::engine::fake_backend::FakeBackend;

    /// The hold doesn't end until its own task runs, so the term may still believe that it leads.
    #[tokio::test(start_paused = true)]
    async fn a_term_that_was_given_up_cannot_begin_work() {
        let register = KeyHandle::new(FakeBackend::new().coordinator().await, KeyKind::Register, "job");
        let end_hold = CancellationToken::new();
        let watchdog = PollWatchdog::start(&register, Duration::MAX, end_hold.clone());

        // The term is woken after a second, but never polled again.
        let mut term = pin!(sleep(Duration::from_secs(1)));
        assert_eq!(watchdog.observe(term.as_mut()).now_or_never(), None);
        sleep(2 * LATE_THRESHOLD).await;

        assert!(end_hold.is_cancelled());
        assert!(watchdog.begin_work().is_err());
    }
}
