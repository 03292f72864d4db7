//! Observations that explain why a session could not be renewed. They never affect the deadline.
//!
//! 1. The timers that enforce the deadline double as heartbeats for their threads. A timer that
//!    fires late indicates a *pause* in its thread.
//! 2. A renewal is due two thirds of a TTL before the deadline. A driver pause is reported as the
//!    cause if it used up most of the time available for the failed renewal. A shorter pause is
//!    only mentioned in the description.
//! 3. The pause is attributed to the driver only if the timer thread kept running for most of it.
//!    Otherwise, the whole process was paused.
//! 4. After one renewal is refused, later ones often just time out. The refusal is more
//!    informative, so it takes precedence over timeouts for half a TTL.

use std::error::Error;
use std::io;
use std::time::Duration;

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::loss::{Loss, LossCause, LossReason};
use crate::util::environment::Timestamp;

/// The maximum time that a timer may sleep. We need a limit because timers stop while the machine
/// is suspended, whereas the deadline's clock keeps running.
pub(super) const MAX_SLEEP: Duration = Duration::from_secs(1);

/// The start and the end of a period.
type Period = (Timestamp, Timestamp);

/// A thread that watches the deadline.
#[derive(Debug, Clone, Copy)]
pub(super) enum Thread {
    Driver,
    Timer,
}

#[derive(Debug)]
pub(super) struct RenewalRecord {
    ttl: Duration,
    pub(super) endpoint: String,
    driver: Heartbeat,
    timer: Heartbeat,
    answered_at: Timestamp,
    /// `true` if less than half of the TTL remained after the last reply.
    is_answered_late: bool,
    failure: Option<Failure>,
}

/// A thread's heartbeat.
#[derive(Debug)]
struct Heartbeat {
    ttl: Duration,
    last: Timestamp,
    pause: Option<Period>,
}

impl Heartbeat {
    fn new(now: Timestamp, ttl: Duration) -> Self {
        Self { ttl, last: now, pause: None }
    }

    fn interval(&self) -> Duration {
        (self.ttl / 8).min(MAX_SLEEP)
    }

    /// Returns the longest pause, counting only the time between `until - ttl` and `until`. The
    /// pause may still be ongoing.
    fn longest_pause(&self, now: Timestamp, until: Timestamp) -> Option<Period> {
        let due = self.last + self.interval();
        let is_paused = now > due + self.interval();
        let present = if is_paused { Some((due, now)) } else { None };

        let last_ttl = (until - self.ttl, until);
        if overlap(self.pause, last_ttl) > overlap(present, last_ttl) { self.pause } else { present }
    }
}

#[derive(Debug)]
struct Failure {
    cause: LossCause,
    error: BackendError,
    at: Timestamp,
}

impl RenewalRecord {
    pub(super) fn new(now: Timestamp, ttl: Duration) -> Self {
        let endpoint = "the service".to_owned();
        Self {
            ttl,
            endpoint,
            driver: Heartbeat::new(now, ttl),
            timer: Heartbeat::new(now, ttl),
            answered_at: now,
            is_answered_late: false,
            failure: None,
        }
    }

    /// Records that `thread` is running, and returns how soon it must run again.
    pub(super) fn record_heartbeat(&mut self, thread: Thread, now: Timestamp, until: Timestamp) -> Duration {
        let heartbeat = match thread {
            Thread::Driver => &mut self.driver,
            Thread::Timer => &mut self.timer,
        };

        heartbeat.pause = heartbeat.longest_pause(now, until);
        heartbeat.last = now;
        heartbeat.interval()
    }

    pub(super) fn record_answer(&mut self, now: Timestamp, until: Timestamp) {
        self.is_answered_late = until.saturating_since(now) < self.ttl / 2;
        self.answered_at = now;
        self.failure = None;
    }

    /// Records a failed renewal, and returns `true` if the known cause of failure has changed.
    pub(super) fn record_failure(&mut self, now: Timestamp, error: &BackendError) -> bool {
        let cause = cause_of(error);
        let known = self.refusal(now);
        if cause != LossCause::NoAnswer || known.is_none() {
            self.failure = Some(Failure { cause, error: error.duplicate(), at: now });
        }

        self.refusal(now) != known
    }

    /// Explains why renewal failed for a session whose deadline is `until`.
    pub(super) fn explain(&self, reason: LossReason, now: Timestamp, until: Timestamp) -> Loss {
        let end = now.min(until);
        let pause = self.driver.longest_pause(now, until);
        let (from, to) = pause.unwrap_or((end, end));
        let due = (until - self.ttl * 2 / 3).max(self.answered_at.min(from));
        let paused = to.saturating_since(from);
        let taken = overlap(pause, (due, end));

        let timer_pause = self.timer.longest_pause(now, until);
        let shared = overlap(timer_pause, (from.max(due), to.min(end)));
        let (pause_cause, subject) = if shared < taken / 2 {
            (LossCause::DriverBlocked, "leasehold's driver")
        } else {
            (LossCause::Paused, "this process")
        };

        let pause_took_most_time = taken > end.saturating_since(due) / 2;
        if reason == LossReason::DeadlinePassed && pause_took_most_time {
            let description = format!("{subject} did not run for at least {paused:.1?}");
            return Loss::observed(reason, pause_cause, paused, description, None);
        }

        let cause = self.refusal(end).unwrap_or(LossCause::NoAnswer);
        let endpoint = &self.endpoint;
        let time = end.saturating_since(self.answered_at);
        let has_only_late_answers = self.failure.is_none() && time < self.ttl / 3 && self.is_answered_late;
        let mut description = match cause {
            LossCause::ConnectionRefused => format!("the connection to {endpoint} was refused"),
            LossCause::LoginRefused => format!("authentication with {endpoint} failed"),
            LossCause::RenewalRefused => format!("the session on {endpoint} could not be renewed"),
            _ if has_only_late_answers => {
                format!("replies from {endpoint} came too late or granted too little time")
            }
            _ => format!("no answer from {endpoint} for {time:.1?}"),
        };
        if !taken.is_zero() {
            description += &format!(", and {subject} did not run for {paused:.1?}");
        }

        let error = self.failure.as_ref().map(|failure| &failure.error);
        if let Some(error) = error {
            description += &format!(" (last error: {})", error.message());
        }
        Loss::observed(reason, cause, time, description, error.and_then(BackendError::remedy))
    }

    fn refusal(&self, now: Timestamp) -> Option<LossCause> {
        let failure = self.failure.as_ref()?;
        let is_recent_refusal = failure.cause != LossCause::NoAnswer && now <= failure.at + self.ttl / 2;
        if is_recent_refusal { Some(failure.cause) } else { None }
    }
}

fn overlap(pause: Option<Period>, (start, end): Period) -> Duration {
    let Some((from, to)) = pause else { return Duration::ZERO };
    to.min(end).saturating_since(from.max(start))
}

fn cause_of(error: &BackendError) -> LossCause {
    if error.kind() == BackendErrorKind::Unauthenticated {
        return LossCause::LoginRefused;
    }
    if !error.is_transient() {
        return LossCause::RenewalRefused;
    }

    let mut chain = std::iter::successors(Some(error as &dyn Error), |error| (*error).source());
    if chain.any(is_connection_refused) { LossCause::ConnectionRefused } else { LossCause::NoAnswer }
}

fn is_connection_refused(error: &(dyn Error + 'static)) -> bool {
    if let Some(error) = error.downcast_ref::<io::Error>()
        && error.kind() == io::ErrorKind::ConnectionRefused
    {
        return true;
    }

    // Some client crates keep only the text of the system's error. Windows translates that text, so
    // look for the number of WSAECONNREFUSED too.
    let text = error.to_string().to_lowercase();
    text.contains("connection refused") || text.contains("(os error 10061)")
}

#[cfg(test)]
mod tests {
    use BackendErrorKind::{PermissionDenied, Unauthenticated, Unavailable};

    use super::*;
    use crate::util::environment::Clock;

    /// Simulates a session with a 15 s TTL and returns the resulting `Loss`. `script` has one
    /// character for each second: the process runs (`.`), is paused (` `), runs without its driver
    /// (`-`), or sees an error.
    fn loss_after(script: &str) -> Loss {
        let start = Clock::manual().0.now();
        let ttl = Duration::from_secs(15);
        let mut record = RenewalRecord::new(start, ttl);
        let mut now = start;

        for letter in script.chars() {
            now = now + Duration::from_secs(1);
            if letter != ' ' {
                record.record_heartbeat(Thread::Timer, now, start + ttl);
            }

            let error = match letter {
                ' ' | '-' => continue,
                'c' => Some(BackendError::new(Unavailable, "renewal: Connection refused (os error 111)")),
                't' => Some(BackendError::new(Unavailable, "renewal: timed out")),
                'l' => Some(BackendError::new(Unauthenticated, "WRONGPASS")),
                'p' => Some(BackendError::new(PermissionDenied, "NOPERM")),
                _ => None,
            };
            record.record_heartbeat(Thread::Driver, now, start + ttl);
            if let Some(error) = error {
                record.record_failure(now, &error);
            }
        }

        record.explain(LossReason::DeadlinePassed, now, start + ttl)
    }

    #[test]
    fn windows_errors_are_recognised_in_any_language() {
        for (text, cause) in [
            ("the target machine actively refused it. (os error 10061)", LossCause::ConnectionRefused),
            ("Verbindung verweigert. (os error 10061)", LossCause::ConnectionRefused),
            ("127.0.0.1:10061: Zeitüberschreitung. (os error 10060)", LossCause::NoAnswer),
        ] {
            assert_eq!(cause_of(&BackendError::new(Unavailable, text)), cause, "{text}");
        }
    }

    #[test]
    fn loss_is_attributed_to_the_longest_lasting_fault() {
        for (script, cause, seconds) in [
            ("..                  ", LossCause::Paused, 17),
            ("..           tt", LossCause::Paused, 11),
            (".....t                    ", LossCause::Paused, 19),
            ("..-------------", LossCause::DriverBlocked, 12),
            ("..-----   -----", LossCause::DriverBlocked, 12),
            ("..-----        ", LossCause::Paused, 12),
            ("..           --", LossCause::Paused, 12),
            ("....----.......", LossCause::NoAnswer, 15),
            (".....tttttttt                   ", LossCause::NoAnswer, 15),
            ("    .tttttttttt", LossCause::NoAnswer, 15),
            ("....    .......", LossCause::NoAnswer, 15),
            (".....ccccccccct", LossCause::ConnectionRefused, 15),
            (".....cttttttttt", LossCause::NoAnswer, 15),
            (".....c.........", LossCause::NoAnswer, 15),
            (".....cccclllltt", LossCause::LoginRefused, 15),
            (".....pppppppppp", LossCause::RenewalRefused, 15),
        ] {
            let loss = loss_after(script);
            let found = (loss.cause(), loss.duration());
            assert_eq!(found, (Some(cause), Some(Duration::from_secs(seconds))), "{script:?}: {loss}");
            assert!(loss.to_string().ends_with(loss.remedy().unwrap()), "{loss}");
        }
    }
}
