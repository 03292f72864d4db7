//! The warnings that follow from a replica's reads of the state.
//!
//! # Implementation
//!
//! 1. A replica remembers the timetable of the state that it has read last, through all its terms.
//!    It warns only of a change, so no warning repeats.
//! 2. A standby reads too, because any replica may lead first after the service has lost its data.
//!    It does not watch the state, because each run would then wake every replica.
//! 3. A dropped read leaves nothing behind.

use std::convert::Infallible;
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::encoding::read_state;
use super::state::State;
use super::{OPERATION, Schedule};
use crate::observability::{Reporter, ScheduleEvent};

const FIRST_PAUSE: Duration = Duration::from_millis(250);
const PAUSE_FACTOR: u32 = 4;
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// A replica's knowledge of the stored state.
pub(super) struct LastRead {
    reporter: Reporter,
    /// `None` before the first read, and while there is no state.
    timetable: Option<String>,
}

impl LastRead {
    pub(super) fn new(reporter: Reporter) -> Self {
        Self { reporter, timetable: None }
    }

    /// Remembers `state`. Warns if the state is gone, or has a timetable of another replica.
    pub(super) fn update(&mut self, schedule: &Schedule, state: Option<&State>) {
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

    /// Reads the state now and then, while the replica waits behind a leader.
    pub(super) async fn keep_reading(&mut self, schedule: &Schedule, is_standby: &AtomicBool) -> Infallible {
        let register = &schedule.register;
        let mut pause = FIRST_PAUSE;
        loop {
            let timer = schedule.engine().driver.spawn(async move { sleep(pause).await });
            let Ok(()) = AbortOnDropHandle::new(timer).await else {
                // The campaign reports that the driver is gone.
                return pending().await;
            };

            pause = (pause * PAUSE_FACTOR).min(MAX_PAUSE);
            if !is_standby.load(Ordering::Relaxed) {
                continue;
            }

            // The leader reports an unreadable state, and the session reports an outage.
            let read = read_state(register, OPERATION).await;
            if let Ok(state) = read {
                self.update(schedule, state.as_ref());
            }
        }
    }
}
