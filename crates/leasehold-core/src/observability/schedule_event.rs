//! The facts that a schedule reports.

use std::time::{Duration, SystemTime};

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
