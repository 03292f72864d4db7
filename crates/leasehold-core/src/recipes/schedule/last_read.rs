//! What a replica remembers of the stored state, and the warnings it raises when it reads it.
//!
//! # Implementation
//!
//! 1. A replica remembers the stored timetable that it last read, even across terms. It only warns
//!    when that timetable changes, so warnings aren't repeated.
//! 2. Standbys read the state too, because any replica may be the first to lead after the service
//!    loses its data. They don't watch it, since every run would then wake every replica.
//! 3. A replica also remembers whether the schedule was paused, and keeps that after the state has
//!    disappeared, so that it can recreate the state with its pause. It may have missed a later
//!    pause or resume, which is why restoring a pause raises a warning.
//! 4. A dropped read leaves nothing behind.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::encoding::decode_state;
use super::state::State;
use super::{OPERATION, Schedule};
use crate::observability::{Reporter, ScheduleEvent};

const FIRST_READ_INTERVAL: Duration = Duration::from_millis(250);
const BACKOFF_FACTOR: u32 = 4;
const MAX_READ_INTERVAL: Duration = Duration::from_secs(60);

/// What a replica knows about the stored state.
pub(super) struct LastRead {
    reporter: Reporter,
    /// `None` before the first read, and while there is no state.
    timetable: Option<String>,
    /// `true` if the last state that this replica saw was paused.
    was_paused: bool,
}

impl LastRead {
    pub(super) fn new(reporter: Reporter) -> Self {
        Self { reporter, timetable: None, was_paused: false }
    }

    pub(super) fn was_paused(&self) -> bool {
        self.was_paused
    }

    /// Remembers only whether `state` is paused. A leader that has yet to store its own timetable
    /// must not warn about its predecessor's.
    pub(super) fn update_pause(&mut self, state: &State) {
        self.was_paused = state.is_paused;
    }

    /// Remembers `state`, and warns if it is gone or contains another replica's timetable.
    pub(super) fn update(&mut self, schedule: &Schedule, state: Option<&State>) {
        if let Some(state) = state {
            self.update_pause(state);
        }

        let timetable = state.map(|state| state.timetable.clone());
        if timetable == self.timetable {
            return;
        }
        self.timetable.clone_from(&timetable);

        let own = schedule.timetable().to_string();
        let event = match timetable {
            None => ScheduleEvent::StateLost,
            Some(in_force) if in_force != own => ScheduleEvent::TimetableNotInForce { own, in_force },
            Some(_) => return,
        };
        self.reporter.schedule_event(&schedule.engine().alerts, event);
    }

    /// Reads the state periodically while the replica is on standby.
    pub(super) async fn keep_reading(&mut self, schedule: &Schedule, is_standby: &AtomicBool) -> ! {
        let register = &schedule.register;
        let mut pause = FIRST_READ_INTERVAL;
        loop {
            let timer = schedule.engine().driver.spawn(async move { sleep(pause).await });
            let Ok(()) = AbortOnDropHandle::new(timer).await else {
                // Leave it to the campaign to report that the driver is gone.
                pending().await
            };

            pause = (pause * BACKOFF_FACTOR).min(MAX_READ_INTERVAL);
            if !is_standby.load(Ordering::Relaxed) {
                continue;
            }

            // Ignore errors: the leader reports an unreadable state, and the session reports an
            // outage.
            let Ok(stored) = register.read_record_unconfirmed(OPERATION).await else { continue };
            if let Ok(state) = decode_state(register, OPERATION, &stored) {
                self.update(schedule, state.as_ref());
            }
        }
    }
}
