//! Retries for the initial connection.
//!
//! # Implementation
//!
//! 1. Attempts run one at a time, and a permanent error stops the retries.
//! 2. Each attempt gets the full connect timeout, because the session reuses that timeout when it
//!    reconnects. If the limit cuts the last attempt short, we report the previous attempt's error.
//! 3. Each attempt is allowed at least twice as long as the previous one took, so that a slow
//!    connection can complete. We don't give all of a long limit to a single attempt, because a
//!    dead connection would never be replaced, and backends spend a fraction of the timeout waiting
//!    for an unresponsive server.
//! 4. Resolvers resend a lost query after 5 s, which is also the default connect timeout. The
//!    default limit therefore only starts once the [names are resolved](DnsObserver). An attempt
//!    may time out before then, but its lookups keep running and the next attempt uses their
//!    results.
//! 5. Dropping the future cancels the current attempt.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::contract::backend::MAX_SESSION_TIME;
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::endpoints::dns_observer::DnsObserver;
use crate::util::environment::{Backoff, RandomSource};

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The maximum time to reserve for the last attempt.
const LAST_ATTEMPT_RESERVE: Duration = Duration::from_millis(500);

/// How far the connect timeout may grow between attempts.
const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to keep trying to make the initial connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectLimit {
    /// A limit that includes the time spent on DNS lookups. Use this when the user has chosen the
    /// limit.
    Total(Duration),
    /// A limit that doesn't start counting down until the DNS lookups of all unresolved names have
    /// completed. Use this when the user hasn't chosen a limit.
    ///
    /// Because a client library may repeat the lookups, the limit is also extended by however long
    /// they took, up to a total of twice its original length. Each lookup times out after 30 s.
    AfterLookups(Duration),
}

impl ConnectLimit {
    /// Returns the time limit, capped at [`MAX_SESSION_TIME`].
    pub fn duration(self) -> Duration {
        let (Self::Total(duration) | Self::AfterLookups(duration)) = self;
        duration.min(MAX_SESSION_TIME)
    }
}

/// A running [`ConnectLimit`].
struct Countdown {
    limit: ConnectLimit,
    begun: Instant,
    dns: DnsObserver,
}

impl Countdown {
    fn remaining(&self) -> Duration {
        let uncounted = match self.limit {
            ConnectLimit::Total(_) => Duration::ZERO,
            // A client crate may repeat the lookups internally.
            ConnectLimit::AfterLookups(limit) => self.dns.delay() + self.dns.delay().min(limit),
        };
        (self.limit.duration() + uncounted).saturating_sub(self.begun.elapsed())
    }

    async fn expired(&self) {
        loop {
            sleep(self.remaining()).await;
            if self.remaining().is_zero() {
                return;
            }
        }
    }
}

/// Retries `attempt` on transient errors until `limit` is reached, using exponential backoff with
/// jitter.
///
/// The coordinator uses this function to connect its backend. `attempt` must finish within the
/// timeout it is passed, which starts out as `connect_timeout` and may grow for later attempts.
/// `endpoint` identifies the service in error messages.
///
/// # Errors
/// Returns the error from the last completed attempt, or `Unavailable` if none completed. The error
/// mentions DNS if `attempt` was held up waiting for [`Endpoints`](super::Endpoints) to resolve a
/// name.
///
/// # Cancel safety
/// Dropping the future cancels the current attempt.
pub async fn retry_connect<T, F>(
    endpoint: &str,
    limit: ConnectLimit,
    connect_timeout: Duration,
    random_source: RandomSource,
    attempt: impl Fn(Duration) -> F,
) -> Result<T, BackendError>
where
    F: Future<Output = Result<T, BackendError>>,
{
    let countdown = Countdown { limit, begun: Instant::now(), dns: DnsObserver::new() };
    let tries = retry_loop(endpoint, &countdown, connect_timeout, random_source, attempt);
    let connected = countdown.dns.observe(tries).await;
    connected.map_err(|error| countdown.dns.explain(error))
}

async fn retry_loop<T, F>(
    endpoint: &str,
    countdown: &Countdown,
    mut connect_timeout: Duration,
    random_source: RandomSource,
    connect: impl Fn(Duration) -> F,
) -> Result<T, BackendError>
where
    F: Future<Output = Result<T, BackendError>>,
{
    let limit = countdown.limit.duration();
    let max_delay = (limit / 10).clamp(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
    let mut backoff = Backoff::with_random_source(FIRST_RETRY_DELAY, max_delay, random_source);
    let silence = || {
        let message = format!("the service at {endpoint} did not answer within {limit:?}");
        BackendError::new(BackendErrorKind::Unavailable, message)
    };

    let mut last_error = None;
    loop {
        let begun = Instant::now();
        // Prefer the backend's own timeout, which gives a better error message.
        let is_bounded = last_error.is_none() && connect_timeout <= limit;
        let error = tokio::select! {
            biased;
            connected = connect(connect_timeout) => match connected {
                Err(error) if error.is_transient() => error,
                connected => return connected,
            },
            () = countdown.expired(), if !is_bounded => return Err(last_error.unwrap_or_else(silence)),
        };

        let reserved = LAST_ATTEMPT_RESERVE.min(limit / 20);
        let spare = countdown.remaining().saturating_sub(reserved);
        if spare.is_zero() {
            return Err(error);
        }

        last_error = Some(error);
        connect_timeout = grown_timeout(connect_timeout, begun.elapsed());
        sleep(backoff.next_delay().min(spare)).await;
    }
}

/// Returns the timeout for the attempt that follows one which failed after `elapsed`.
pub(crate) fn grown_timeout(connect_timeout: Duration, elapsed: Duration) -> Duration {
    let needed = (elapsed * 2).min(MAX_CONNECT_TIMEOUT);
    connect_timeout.max(needed)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use BackendErrorKind::{Unauthenticated, Unavailable};
    use tokio::time::timeout;

    use super::*;
    use crate::endpoints::{Endpoints, Host, Resolver};

    const SECOND: Duration = Duration::from_secs(1);

    /// Retries for a minute, then returns the error kind and each attempt's start time.
    async fn attempts(
        connect: impl AsyncFn(Duration) -> Result<(), BackendErrorKind>,
    ) -> (Option<BackendErrorKind>, Vec<Duration>) {
        let begun = Instant::now();
        let starts = RefCell::new(Vec::new());
        let attempt = async |limit| {
            starts.borrow_mut().push(begun.elapsed());
            connect(limit).await.map_err(|kind| BackendError::new(kind, "cause"))
        };

        let limit = ConnectLimit::Total(SECOND * 60);
        let error = retry_connect("host", limit, SECOND * 5, RandomSource::system(), &attempt).await.err();

        assert!(begun.elapsed() <= SECOND * 60 && error.iter().all(|error| error.message() == "cause"));
        (error.map(|error| error.kind()), starts.take())
    }

    #[tokio::test(start_paused = true)]
    async fn retries_back_off_with_jitter_until_the_time_limit() {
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
    async fn connect_timeout_grows_to_fit_a_slow_connection() {
        for (seconds, expected) in [(18, (None, 3)), (30, (Some(Unavailable), 4))] {
            let slow = async |limit| timeout(limit, sleep(SECOND * seconds)).await.map_err(|_| Unavailable);
            let (kind, starts) = attempts(slow).await;
            assert_eq!((kind, starts.len()), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn authentication_failure_is_not_retried() {
        assert_eq!(
            attempts(async |_| Err(Unauthenticated)).await,
            (Some(Unauthenticated), vec![Duration::ZERO])
        );
    }

    const DEFAULT: ConnectLimit = ConnectLimit::AfterLookups(Duration::from_secs(5));
    const EXPLICIT: ConnectLimit = ConnectLimit::Total(Duration::from_secs(5));

    /// Returns the endpoints for names like `a.5`, where the number is how many seconds each lookup
    /// takes.
    fn slow_names(names: &[&str]) -> Endpoints {
        let resolver = Resolver::new(async |host: Host| {
            let seconds: f64 = host.name()[2..].parse().unwrap();
            sleep(Duration::from_secs_f64(seconds)).await;
            Ok(vec![([10, 0, 0, host.name().as_bytes()[0]], 1).into()])
        });
        Endpoints::new(names.iter().map(|name| Host::new(*name, 1)), resolver)
    }

    /// Connects to each of `steps` in turn. Servers reply after half a second, and only those whose
    /// names start with `a` accept the connection. Returns the error message and the elapsed time
    /// in whole seconds.
    async fn connect_through(steps: &[Endpoints], limit: ConnectLimit) -> (Option<String>, u64) {
        let failed = |message| BackendError::new(Unavailable, message);
        let greet = async |endpoint: crate::endpoints::Endpoint| {
            sleep(SECOND / 2).await;
            if endpoint.host().name().starts_with('a') { Ok(()) } else { Err(failed("a standby")) }
        };
        let connect = async || {
            for endpoints in steps {
                endpoints.connect(greet).await?;
            }
            Ok(())
        };
        let attempt = async |limit| timeout(limit, connect()).await.unwrap_or(Err(failed("no answer")));

        let begun = Instant::now();
        let connected = retry_connect("host", limit, SECOND * 5, RandomSource::system(), &attempt).await;
        (connected.err().map(|error| error.message().to_owned()), begun.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn default_time_limit_excludes_dns_lookups() {
        for names in [&["a.4.9"][..], &["a.5.1"], &["a.15"], &["b.0", "a.5.1"]] {
            assert_eq!(connect_through(&[slow_names(names)], DEFAULT).await.0, None, "{names:?}");
        }

        // As with Redis Sentinel, the first server refers the client to the second.
        let two_steps = [slow_names(&["a.5.1"]), slow_names(&["a.5.2"])];
        assert_eq!(connect_through(&two_steps, DEFAULT).await.0, None);
    }

    #[tokio::test(start_paused = true)]
    async fn explicit_time_limit_includes_lookups_and_the_error_blames_dns() {
        for (names, expected) in [
            (&["a.5.1"][..], "DNS has not resolved a.5.1:1 within 5.0s"),
            (&["b.0", "a.5.1"], "DNS has not resolved a.5.1:1, and no answer"),
            (&["a.4.9"], "DNS took 4.9s, and then no answer"),
        ] {
            let outcome = connect_through(&[slow_names(names)], EXPLICIT).await;
            assert_eq!(outcome, (Some(expected.to_owned()), 5));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_dns_extends_the_limit_once_and_does_not_mask_server_errors() {
        let (message, seconds) = connect_through(&[slow_names(&["b.5.1"])], DEFAULT).await;
        assert_eq!(message.as_deref(), Some("a standby"));
        assert!(seconds <= 15, "{seconds}");

        let (message, seconds) = connect_through(&[slow_names(&["a.1000"])], DEFAULT).await;
        assert!(message.as_ref().unwrap().starts_with("DNS has not resolved"), "{message:?}");
        assert_eq!(seconds, 40);
    }
}
