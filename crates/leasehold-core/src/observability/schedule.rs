//! Events, metrics and alerts for schedules.

use super::{Alert, AlertSink, Reporter, ScheduleEvent, events, metrics};

/// Adds one to the gauge of late schedules until it is dropped.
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
            ScheduleEvent::PauseRestored => {
                ("schedule_pause_restored", Alert::SchedulePauseRestored { name, backend })
            }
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
