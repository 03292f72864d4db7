//! Spans and events. The names and fields are stable and listed in `names.md`.
//!
//! Even a disabled `tracing` macro can call the subscriber, so every macro call is inside a report.
//! Not every subscriber escapes its output, so free text goes through [`escape_text`] first.

use std::sync::Arc;
use std::time::Duration;

use tracing::field::display;
use tracing::{Instrument, debug, debug_span, error, info, warn};

use super::report_queue::EVENTS;
use super::span::is_debug_enabled;
pub(crate) use super::span::{CallerSpan, Scope, Span};
use super::{
    AcquireOutcome, LongWait, Origin, PartitionEvent, Reporter, ScheduleEvent, WorkFailure, error_name,
    reason_name,
};
use crate::contract::backend_error::BackendError;
use crate::contract::contenders::AttemptId;
use crate::contract::fencing_token::FencingToken;
use crate::contract::holder_info::HolderInfo;
use crate::contract::key_path::{KeyKind, KeyPath};
use crate::contract::loss::{Loss, LossCause, LossReason};
use crate::contract::server_report::Finding;
use crate::contract::session::Session;
use crate::error::Error;
use crate::util::escape::escape_text;

const TARGET: &str = "leasehold";

impl Span {
    pub(crate) fn acquisition(reporter: &Reporter, operation: &'static str) -> Self {
        Self::open(reporter.origin.delivery, &reporter.scope, || {
            let name = reporter.name.clone();
            let kind = reporter.kind;
            let backend = reporter.backend();
            move || debug_span!(target: TARGET, "acquisition", lock = &*escape_text(&name), kind, backend, operation)
        })
    }

    pub(crate) fn hold(reporter: &Reporter, attempt: AttemptId, token: FencingToken) -> Self {
        Self::open(reporter.origin.delivery, &reporter.scope, || {
            let name = reporter.name.clone();
            let kind = reporter.kind;
            let backend = reporter.backend();
            move || debug_span!(target: TARGET, "hold", lock = &*escape_text(&name), kind, backend, %attempt, %token)
        })
    }
}

/// Reports an event inside the reporter's span. `event` receives the lock, kind and backend.
fn lock_event(reporter: &Reporter, event: impl FnOnce(&str, &str, &str) + Send + 'static) {
    let name = reporter.name.clone();
    let kind = reporter.kind;
    let backend = reporter.backend();
    let scope = reporter.scope.clone();
    reporter
        .origin
        .delivery
        .deliver(&EVENTS, move || scope.run(|| event(&escape_text(&name), kind, backend)));
}

/// Reports a session event. `event` receives the backend and the session's id.
fn session_event(origin: Origin, session: &dyn Session, event: impl FnOnce(&str, &str) + Send + 'static) {
    let session = session.id();
    origin.delivery.deliver(&EVENTS, move || event(origin.backend, &session));
}

fn cause_name(loss: &Loss) -> Option<&'static str> {
    let name = match loss.cause()? {
        LossCause::Paused => "paused",
        LossCause::DriverBlocked => "driver_blocked",
        LossCause::NoAnswer => "no_answer",
        LossCause::ConnectionRefused => "connection_refused",
        LossCause::LoginRefused => "login_refused",
        LossCause::RenewalRefused => "renewal_refused",
    };
    Some(name)
}

pub(super) fn acquisition_ended(
    reporter: &Reporter,
    attempt: Option<AttemptId>,
    waited: Duration,
    outcome: AcquireOutcome,
    answer: Result<Option<FencingToken>, &Error>,
) {
    let attempt = attempt.map(display);
    let waited = waited.as_secs_f64();

    match answer {
        Err(error) if outcome == AcquireOutcome::Failed => {
            let error_kind = error_name(error.kind());
            let error = error.to_string();
            lock_event(reporter, move |lock, kind, backend| {
                warn!(target: TARGET, lock, kind, backend, attempt, waited, %error, error_kind, "failed");
            });
        }
        _ if !is_debug_enabled() => {}
        Ok(Some(token)) => lock_event(reporter, move |lock, kind, backend| {
            debug!(target: TARGET, lock, kind, backend, attempt, %token, waited, "granted");
        }),
        Ok(None) | Err(_) => lock_event(reporter, move |lock, kind, backend| match outcome {
            AcquireOutcome::TimedOut => {
                debug!(target: TARGET, lock, kind, backend, attempt, waited, "timed out")
            }
            AcquireOutcome::Cancelled => {
                debug!(target: TARGET, lock, kind, backend, attempt, waited, "cancelled")
            }
            AcquireOutcome::Shed => debug!(target: TARGET, lock, kind, backend, attempt, waited, "shed"),
            _ => debug!(target: TARGET, lock, kind, backend, attempt, waited, "busy"),
        }),
    }
}

pub(super) fn hold_ended(
    reporter: &Reporter,
    attempt: AttemptId,
    token: FencingToken,
    held: Duration,
    loss: Loss,
) {
    let held = held.as_secs_f64();
    match loss.reason() {
        LossReason::Released if !is_debug_enabled() => {}
        LossReason::Released => lock_event(reporter, move |lock, kind, backend| {
            debug!(target: TARGET, lock, kind, backend, %attempt, %token, held, "released");
        }),
        reason => lock_event(reporter, move |lock, kind, backend| {
            let reason = reason_name(reason);
            let cause = cause_name(&loss);
            let detail = display(loss);
            warn!(target: TARGET, lock, kind, backend, %attempt, %token, held, reason, cause, detail, "lost");
        }),
    }
}

pub(super) fn waiting_long(reporter: &Reporter, wait: LongWait) {
    let LongWait { waited, waiters, holder_attempt, holder, is_own_process: own_process } = wait;
    let waited = waited.as_secs_f64();
    let holder_attempt = holder_attempt.map(display);

    lock_event(reporter, move |lock, kind, backend| {
        let (holder_host, holder_pid, holder_purpose) = match holder.as_deref() {
            Some(HolderInfo { host, pid, purpose }) => {
                (Some(escape_text(host)), Some(*pid), Some(escape_text(purpose)))
            }
            None => (None, None, None),
        };
        let holder_host = holder_host.as_deref();
        let holder_purpose = holder_purpose.as_deref();

        macro_rules! emit {
            ($level:ident, $name:literal) => {
                $level!(
                    target: TARGET, lock, kind, backend, waited, waiters, holder_host, holder_pid,
                    holder_purpose, holder_attempt, own_process, $name
                )
            };
        }

        // Long waits are normal for candidates.
        let kinds_with_candidates = [KeyKind::Election, KeyKind::Partition, KeyKind::Schedule];
        let is_candidate = kinds_with_candidates.map(KeyKind::segment).contains(&kind);
        if is_candidate {
            emit!(info, "standing by");
        } else {
            emit!(warn, "waiting long");
        }
    });
}

pub(super) fn dead_entry_removed(reporter: &Reporter, attempt: AttemptId, owner: Arc<HolderInfo>) {
    lock_event(reporter, move |lock, kind, backend| {
        let pid = owner.pid;
        let purpose = &*escape_text(&owner.purpose);
        info!(target: TARGET, lock, kind, backend, %attempt, pid, purpose, "dead entry removed");
    });
}

pub(super) fn held_long(reporter: &Reporter, attempt: AttemptId, token: FencingToken, held: Duration) {
    let held = held.as_secs_f64();
    lock_event(reporter, move |lock, kind, backend| {
        warn!(target: TARGET, lock, kind, backend, %attempt, %token, held, "held long");
    });
}

pub(super) fn cleanup_failed(reporter: &Reporter, error: &Error) {
    let error_kind = error_name(error.kind());
    let error = error.to_string();
    lock_event(reporter, move |lock, kind, backend| {
        warn!(target: TARGET, lock, kind, backend, %error, error_kind, "cleanup failed");
    });
}

pub(super) fn work_failed(reporter: &Reporter, token: FencingToken, failure: &WorkFailure) {
    let cause = failure.cause();
    let error = failure.error.clone();
    lock_event(reporter, move |lock, kind, backend| {
        let error = &*escape_text(&error);
        warn!(target: TARGET, lock, kind, backend, %token, cause, error, "work failed");
    });
}

pub(super) fn work_returned_early(reporter: &Reporter, token: FencingToken) {
    lock_event(reporter, move |lock, kind, backend| {
        warn!(target: TARGET, lock, kind, backend, %token, "work returned without a stop");
    });
}

pub(super) fn work_stopped(reporter: &Reporter, token: FencingToken, error: String) {
    lock_event(reporter, move |lock, kind, backend| {
        let error = &*escape_text(&error);
        debug!(target: TARGET, lock, kind, backend, %token, error, "work stopped");
    });
}

pub(super) fn done_after_stop(reporter: &Reporter, token: FencingToken) {
    lock_event(reporter, move |lock, kind, backend| {
        warn!(target: TARGET, lock, kind, backend, %token, "job done after a stop");
    });
}

pub(super) fn schedule_event(reporter: &Reporter, event: ScheduleEvent) {
    let time = |time| display(humantime::format_rfc3339_millis(time));
    lock_event(reporter, move |lock, kind, backend| match event {
        ScheduleEvent::Joined { timetable, due } => {
            info!(target: TARGET, lock, kind, backend, timetable, due = time(due), "schedule started");
        }
        ScheduleEvent::CountsSeconds { timetable } => {
            warn!(target: TARGET, lock, kind, backend, timetable, "first field counts seconds");
        }
        ScheduleEvent::Started { token, due, attempt, delay, .. } => {
            let due = time(due);
            let delay = delay.as_secs_f64();
            info!(target: TARGET, lock, kind, backend, %token, due, number = attempt, delay, "run started");
        }
        ScheduleEvent::Succeeded { token, due, attempt } => {
            let due = time(due);
            info!(target: TARGET, lock, kind, backend, %token, due, number = attempt, "occurrence succeeded");
        }
        ScheduleEvent::Failed { due, attempts } => {
            error!(target: TARGET, lock, kind, backend, due = time(due), attempts, "occurrence failed");
        }
        ScheduleEvent::Skipped { first, last } => {
            warn!(target: TARGET, lock, kind, backend, first = time(first), last = time(last), "occurrences skipped");
        }
        ScheduleEvent::Late { due } => {
            warn!(target: TARGET, lock, kind, backend, due = time(due), "schedule late");
        }
        ScheduleEvent::TimetableNotInForce { own, in_force } => {
            let in_force = &*escape_text(&in_force);
            warn!(target: TARGET, lock, kind, backend, timetable = own, in_force, "timetable not in force");
        }
        ScheduleEvent::StateLost => warn!(target: TARGET, lock, kind, backend, "schedule state lost"),
        ScheduleEvent::PauseRestored => {
            let remedy = "if the job should be running, use leasehold schedule resume";
            warn!(target: TARGET, lock, kind, backend, remedy, "schedule pause restored");
        }
    });
}

pub(super) fn partition_event(reporter: &Reporter, event: PartitionEvent) {
    lock_event(reporter, move |lock, kind, backend| match event {
        PartitionEvent::Full => warn!(target: TARGET, lock, kind, backend, "member full"),
        PartitionEvent::Unclaimed { count } => {
            warn!(target: TARGET, lock, kind, backend, count, "items unclaimed")
        }
        PartitionEvent::Offered => warn!(target: TARGET, lock, kind, backend, "items offered"),
        PartitionEvent::UnreadableClaims { member } => {
            warn!(target: TARGET, lock, kind, backend, attempt = %member, "claims unreadable");
        }
    });
}

/// Attaches the calling task's span to application code that will run in a new task.
pub(crate) fn in_current_span<F: Future>(work: F) -> impl Future<Output = F::Output> {
    work.in_current_span()
}

pub(crate) fn loop_stalled(origin: Origin, error: &Error) {
    let backend = origin.backend;
    let error_kind = error_name(error.kind());
    let error = error.to_string();

    origin.delivery.deliver(&EVENTS, move || {
        warn!(target: TARGET, backend, %error, error_kind, "loop stalled");
    });
}

pub(crate) fn change_reconciled(origin: Origin, path: &KeyPath) {
    if !is_debug_enabled() {
        return;
    }

    let lock = escape_text(&path.name()).into_owned();
    let kind = path.kind_segment();
    let backend = origin.backend;
    origin
        .delivery
        .deliver(&EVENTS, move || debug!(target: TARGET, lock, kind, backend, "change reconciled"));
}

pub(super) fn session_opened(origin: Origin, session: &dyn Session) {
    let ttl = session.ttl().as_secs_f64();
    session_event(origin, session, move |backend, session| {
        info!(target: TARGET, backend, session, ttl, "session opened");
    });
}

pub(super) fn ttl_shortened(origin: Origin, session: &dyn Session, requested: Duration) {
    let ttl = session.ttl().as_secs_f64();
    let requested = requested.as_secs_f64();
    session_event(origin, session, move |backend, session| {
        warn!(target: TARGET, backend, session, ttl, requested, "ttl shortened");
    });
}

pub(super) fn session_suspect(origin: Origin, session: &dyn Session, remaining: Duration) {
    let remaining = remaining.as_secs_f64();
    let detail = session.liveness().impending_loss().map(display);
    session_event(origin, session, move |backend, session| {
        warn!(target: TARGET, backend, session, remaining, detail, "session suspect");
    });
}

pub(super) fn session_recovered(origin: Origin, session: &dyn Session, remaining: Duration) {
    let remaining = remaining.as_secs_f64();
    session_event(origin, session, move |backend, session| {
        info!(target: TARGET, backend, session, remaining, "session recovered");
    });
}

pub(super) fn session_lost(origin: Origin, session: String, loss: Loss) {
    let backend = origin.backend;
    let reason = reason_name(loss.reason());
    let cause = cause_name(&loss);
    let detail = display(loss);

    origin.delivery.deliver(&EVENTS, move || {
        warn!(target: TARGET, backend, session, reason, cause, detail, "session lost");
    });
}

pub(super) fn session_refused(origin: Origin, error: &BackendError) {
    let backend = origin.backend;
    let error = error.to_string();
    origin.delivery.deliver(&EVENTS, move || warn!(target: TARGET, backend, %error, "session refused"));
}

pub(super) fn risky_setup(origin: Origin, warning: Finding) {
    let backend = origin.backend;
    let Finding { description, remedy, .. } = warning;

    origin.delivery.deliver(&EVENTS, move || {
        let description = &*escape_text(&description);
        let remedy = &*escape_text(&remedy);
        warn!(target: TARGET, backend, description, remedy, "risky setup");
    });
}

pub(super) fn session_closed(origin: Origin, session: &dyn Session) {
    session_event(origin, session, |backend, session| {
        info!(target: TARGET, backend, session, "session closed");
    });
}

pub(super) fn renewal_late(origin: Origin, session: &dyn Session, remaining: Duration) {
    let remaining = remaining.as_secs_f64();
    session_event(origin, session, move |backend, session| {
        warn!(target: TARGET, backend, session, remaining, "renewal late");
    });
}

pub(super) fn shedding_started(origin: Origin, cap: usize, patience: Duration) {
    let backend = origin.backend;
    let patience = patience.as_secs_f64();
    origin
        .delivery
        .deliver(&EVENTS, move || warn!(target: TARGET, backend, cap, patience, "shedding started"));
}

pub(super) fn calls_shed(origin: Origin, count: u64) {
    let backend = origin.backend;
    origin.delivery.deliver(&EVENTS, move || warn!(target: TARGET, backend, count, "calls shed"));
}

pub(super) fn shedding_stopped(origin: Origin) {
    let backend = origin.backend;
    origin.delivery.deliver(&EVENTS, move || info!(target: TARGET, backend, "shedding stopped"));
}

#[cfg(feature = "signal")]
pub(crate) fn signal_received() {
    super::Delivery::Queued.deliver(&EVENTS, || info!(target: TARGET, "shutdown signal received"));
}

#[cfg(feature = "signal")]
pub(crate) fn signal_handler_failed(error: std::io::Error) {
    // Deliver in place, because the system may also refuse to start the queue's thread.
    super::Delivery::InPlace.deliver(&EVENTS, move || warn!(target: TARGET, %error, "signal handler failed"));
}
