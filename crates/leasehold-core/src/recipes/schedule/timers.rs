//! The leader's timers. They run on the driver, so they fire even if the job blocks.
//!
//! # Implementation
//!
//! 1. Each timer is a task that is aborted when its handle is dropped.
//! 2. A timeout is recorded before it cancels the hold's token, so a job that returns because of
//!    the timeout never counts as stopped.
//! 3. The leader doesn't watch the state during a run, so it won't notice an operator pausing the
//!    job or skipping occurrences. The late-run timer therefore reads the state itself, once a
//!    minute.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::OPERATION;
use super::encoding::read_state;
use super::wall_time::{LATE_THRESHOLD, WallTime};
use crate::client::key_handle::KeyHandle;
use crate::client::work_loop::DEFAULT_GRACE;
use crate::engine::Engine;
use crate::engine::held::Held;
use crate::engine::hold_task::StopPolicy;
use crate::observability::ScheduleEvent;
use crate::util::environment::{deadline_after, sleep_until_deadline};

/// Runs [`WallTime::wait`] in a task on the driver. If the driver is gone, this returns immediately
/// and the next request reports the error.
pub(super) async fn sleep_until(engine: &Engine, time: WallTime, start: WallTime) {
    let task = engine.driver.spawn(time.wait(engine.options.clock.clone(), start));
    let _ = AbortOnDropHandle::new(task).await;
}

/// The timeout of an attempt.
pub(super) struct Timeout {
    passed: CancellationToken,
    _task: Option<AbortOnDropHandle<()>>,
}

impl Timeout {
    /// Stops the work under `held` after `timeout`, and ends the hold after a finite grace period.
    pub(super) fn start(engine: &Engine, held: &Held, policy: &StopPolicy, timeout: Duration) -> Self {
        let passed = CancellationToken::new();
        let Some(deadline) = deadline_after(Instant::now(), timeout) else {
            return Self { passed, _task: None };
        };

        let grace_end = deadline_after(deadline, policy.grace).or(deadline_after(deadline, DEFAULT_GRACE));
        let stop = held.state().stop_token().clone();
        let give_up = policy.give_up.clone();
        let mark_passed = passed.clone();
        let task = engine.driver.spawn(async move {
            sleep_until_deadline(Some(deadline)).await;
            mark_passed.cancel();
            stop.cancel();

            sleep_until_deadline(grace_end).await;
            give_up.cancel();
        });
        Self { passed, _task: Some(AbortOnDropHandle::new(task)) }
    }

    pub(super) fn has_passed(&self) -> bool {
        self.passed.is_cancelled()
    }
}

/// Reports a run that doesn't start on time.
#[derive(Default)]
pub(super) struct LateTimer {
    start: Option<WallTime>,
    _task: Option<AbortOnDropHandle<()>>,
}

impl LateTimer {
    /// Sets when the next run should start. Changing the time clears the current report.
    pub(super) fn expect(&mut self, register: &KeyHandle, held: &Held, start: Option<WallTime>) {
        if start == self.start {
            return;
        }

        let Some(time) = start else {
            *self = Self::default();
            return;
        };

        let driver = &register.coordinator().engine().driver;
        let task = driver.spawn(report_when_late(register.clone(), held.clone(), time));
        *self = Self { start, _task: Some(AbortOnDropHandle::new(task)) };
    }
}

async fn report_when_late(register: KeyHandle, held: Held, mut start: WallTime) {
    let engine = register.coordinator().engine();
    let reporter = held.state().reporter();
    (start + LATE_THRESHOLD).wait(engine.options.clock.clone(), WallTime::EPOCH).await;

    let mut report = None;
    loop {
        // During an outage, fall back on the last known start time.
        let read = read_state(&register, OPERATION).await;
        if let Ok(Some(state)) = read {
            start = state.next_start().unwrap_or(WallTime::NEVER);
        }

        if WallTime::now(&register) < start + LATE_THRESHOLD {
            report = None;
        } else if report.is_none() {
            report = Some(reporter.track_late_schedule());
            reporter.schedule_event(&engine.alerts, ScheduleEvent::Late { due: start.into() });
        }
        sleep(LATE_THRESHOLD).await;
    }
}
