//! The repetition of a first connection.
//!
//! # Implementation
//!
//! 1. One attempt runs at a time. A permanent error ends the series.
//! 2. An attempt gets the whole connect timeout, because a session keeps this timeout for its
//!    reconnections. The limit cuts the last attempt off, and the previous error is reported.
//! 3. An attempt gets at least twice the duration of the previous attempt, so a slow connection can
//!    complete. A long limit is not given to a single attempt: a dead connection would never be
//!    replaced, and backends wait a part of the timeout for a silent server.
//! 4. Dropping the future drops the running attempt.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use crate::contract::backend::MAX_SESSION_TIME;
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::util::environment::{Backoff, RandomSource};

const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// The most time that is reserved for the last attempt.
const LAST_ATTEMPT: Duration = Duration::from_millis(500);

/// The limit for a growing connect timeout.
const MAX_GROWN_TIMEOUT: Duration = Duration::from_secs(60);

/// Repeats `attempt` after transient errors until `limit`, with random and growing pauses.
///
/// `attempt` must end within the timeout that it gets, which is at first `connect_timeout`.
/// `endpoint` names the service in an error. A coordinator calls this function for its backend.
///
/// # Errors
/// The error of the last complete attempt, or `Unavailable` if there was none.
///
/// # Cancel safety
/// Dropping the future drops the running attempt.
pub async fn retry_connect<T, F>(
    endpoint: &str,
    limit: Duration,
    mut connect_timeout: Duration,
    random_source: RandomSource,
    attempt: impl Fn(Duration) -> F,
) -> Result<T, BackendError>
where
    F: Future<Output = Result<T, BackendError>>,
{
    let deadline = Instant::now() + limit.min(MAX_SESSION_TIME);
    let max_pause = (limit / 10).clamp(FIRST_PAUSE, MAX_PAUSE);
    let mut backoff = Backoff::with_random_source(FIRST_PAUSE, max_pause, random_source);
    let silence = || {
        let message = format!("the service at {endpoint} did not answer within {limit:?}");
        BackendError::new(BackendErrorKind::Unavailable, message)
    };
    let mut last_error = None;
    loop {
        let begun = Instant::now();
        // The backend's own timeout has the better message.
        let is_bounded = last_error.is_none() && connect_timeout <= limit;
        let cut_at = if is_bounded { deadline + MAX_SESSION_TIME } else { deadline };
        let error = match timeout_at(cut_at, attempt(connect_timeout)).await {
            Ok(Err(error)) if error.is_transient() => error,
            Ok(connected) => return connected,
            Err(_) => return Err(last_error.unwrap_or_else(silence)),
        };
        let spare = (deadline - Instant::now()).saturating_sub(LAST_ATTEMPT.min(limit / 20));
        if spare.is_zero() {
            return Err(error);
        }
        last_error = Some(error);
        connect_timeout = connect_timeout.max((begun.elapsed() * 2).min(MAX_GROWN_TIMEOUT));
        sleep(backoff.next_delay().min(spare)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use BackendErrorKind::{Unauthenticated, Unavailable};
    use tokio::time::timeout;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Retries for a minute. Returns the kind of the error, and the start of each attempt.
    async fn attempts(
        connect: impl AsyncFn(Duration) -> Result<(), BackendErrorKind>,
    ) -> (Option<BackendErrorKind>, Vec<Duration>) {
        let begun = Instant::now();
        let starts = RefCell::new(Vec::new());
        let attempt = async |limit| {
            starts.borrow_mut().push(begun.elapsed());
            connect(limit).await.map_err(|kind| BackendError::new(kind, "cause"))
        };
        let error =
            retry_connect("host", SECOND * 60, SECOND * 5, RandomSource::system(), &attempt).await.err();
        assert!(begun.elapsed() <= SECOND * 60 && error.iter().all(|error| error.message() == "cause"));
        (error.map(|error| error.kind()), starts.take())
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_grow_and_are_random_and_the_whole_limit_is_used() {
        let (kind, starts) = attempts(async |_| Err(Unavailable)).await;
        assert_eq!(kind, Some(Unavailable));
        assert!(
            starts[1] <= SECOND && starts[8] - starts[7] >= SECOND * 2 && starts.len() <= 32,
            "{starts:?}"
        );
        assert!(starts.last() > Some(&(SECOND * 59)), "{starts:?}");
        assert_ne!(attempts(async |_| Err(Unavailable)).await.1, starts);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_slower_than_the_timeout_is_completed_within_the_limit() {
        for (seconds, expected) in [(18, (None, 3)), (30, (Some(Unavailable), 4))] {
            let slow = async |limit| timeout(limit, sleep(SECOND * seconds)).await.map_err(|_| Unavailable);
            let (kind, starts) = attempts(slow).await;
            assert_eq!((kind, starts.len()), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_password_is_not_tried_again() {
        assert_eq!(
            attempts(async |_| Err(Unauthenticated)).await,
            (Some(Unauthenticated), vec![Duration::ZERO])
        );
    }
}
