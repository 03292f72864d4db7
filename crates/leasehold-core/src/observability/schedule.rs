//! The reports of a schedule.

use std::time::{Duration, SystemTime};

use super::{Alert, AlertSink, Reporter, events, metrics};
use crate::contract::fencing_token::FencingToken;

/// A step of a schedule.
#[cfg_attr(not(feature = "tracing"), allow(dead_code))]
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ScheduleEvent {
    /// A replica begins to take part. `due` is the next time of its timetable.
    Joined {
        timetable: String,
        due: SystemTime,
    },
    /// The cron expression has six fields.
    CountsSeconds {
        timetable: String,
    },
    Started {
        token: FencingToken,
        due: SystemTime,
        attempt: u32,
        delay: Duration,
        is_late: bool,
    },
    Succeeded {
        token: FencingToken,
        due: SystemTime,
        attempt: u32,
    },
    /// The occurrence has begun, has not succeeded, and gets no further attempt.
    Failed {
        due: SystemTime,
        attempts: u32,
    },
    Skipped {
        first: SystemTime,
        last: SystemTime,
    },
    /// The run of this time has not started.
    Late {
        due: SystemTime,
    },
    TimetableNotInForce {
        own: String,
        in_force: String,
    },
    StateLost,
}

/// A count in the gauge of late schedules, until dropped.
pub(crate) struct LateSchedule<'a>(&'a Reporter);

impl Drop for LateSchedule<'_> {
    fn drop(&mut self) {
        metrics::add_late_schedules(self.0, -1);
    }
}

impl Reporter {
    pub(crate) fn schedule_event(&self, alerts: &AlertSink, event: ScheduleEvent) {
        metrics::schedule_event(self, &event);
        events::schedule_event(self, event.clone());

        let name = self.name.clone();
        let backend = self.backend();
        let (label, alert) = match event {
            ScheduleEvent::Failed { due, .. } => {
                ("occurrence_failed", Alert::OccurrenceFailed { name, backend, due })
            }
            ScheduleEvent::Late { due } => ("schedule_late", Alert::ScheduleLate { name, backend, due }),
            ScheduleEvent::TimetableNotInForce { own, in_force } => {
                ("timetable_not_in_force", Alert::TimetableNotInForce { name, backend, own, in_force })
            }
            ScheduleEvent::StateLost => ("schedule_state_lost", Alert::ScheduleStateLost { name, backend }),
            _ => return,
        };
        metrics::alert(self.origin, label);
        alerts.raise(alert);
    }

    pub(crate) fn track_late_schedule(&self) -> LateSchedule<'_> {
        metrics::add_late_schedules(self, 1);
        LateSchedule(self)
    }
}
