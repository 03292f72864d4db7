//! The events that a schedule reports.

use std::time::{Duration, SystemTime};

use crate::contract::fencing_token::FencingToken;

/// Something that happened while running a schedule.
#[cfg_attr(not(feature = "tracing"), allow(dead_code))]
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ScheduleEvent {
    /// A replica has joined. `due` is the next due time in its timetable.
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
    /// The occurrence started but did not succeed, and will not be retried.
    Failed {
        due: SystemTime,
        attempts: u32,
    },
    Skipped {
        first: SystemTime,
        last: SystemTime,
    },
    /// The run that was due at this time has not started.
    Late {
        due: SystemTime,
    },
    TimetableNotInForce {
        own: String,
        in_force: String,
    },
    StateLost,
    /// The leader has recreated a lost state as paused.
    PauseRestored,
}
