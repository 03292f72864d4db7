//! The time limit for connecting and acquiring.

use std::time::Duration;

use leasehold::{Coordinator, Error};
use tokio::time::{Instant, sleep, timeout};

use crate::connection::{ConnectionArgs, retry_backoff};
use crate::exit::{CliError, NOT_OBTAINED, UNAVAILABLE};
use crate::shortened_ttl;

/// The time reserved for the last attempt to connect.
const LAST_ATTEMPT: Duration = Duration::from_millis(500);

/// The limit for a growing connect timeout. A session keeps the timeout for its reconnections.
const MAX_GROWN_TIMEOUT: Duration = Duration::from_secs(60);

/// Minimum timeout for connecting, even if the timeout for the lock is shorter.
const MIN_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum wait for a lock.
#[derive(Debug, Clone, Copy)]
pub(crate) enum AcquireTimeout {
    Never,
    After(Wait),
    Immediate,
}

impl AcquireTimeout {
    /// Starts the time of `--wait`.
    pub(crate) fn start(wait: Option<Duration>, no_wait: bool) -> Self {
        match wait {
            Some(limit) => Self::After(Wait { limit, begun: Instant::now() }),
            None if no_wait => Self::Immediate,
            None => Self::Never,
        }
    }

    /// Opens a session for holding a lock. See [`ConnectionArgs::builder`] for the arguments.
    pub(crate) async fn open_session(
        self,
        connection: &ConnectionArgs,
        ttl: Option<Duration>,
        purpose: &str,
    ) -> Result<Coordinator, CliError> {
        let builder = connection.builder(ttl, Some(purpose))?;
        let connect = |limit| builder.clone().connect_timeout(limit).connect();
        let (hosts, connect_timeout) = (builder.endpoint(), builder.configured_connect_timeout());
        self.connect(&hosts, connect_timeout, connect).await.inspect(shortened_ttl::warn)
    }

    /// Calls `connect` with a connect timeout. With a time limit, retries while the service is
    /// unavailable. All attempts must use the same backend, which keeps a running login.
    pub(crate) async fn connect<T>(
        self,
        hosts: &str,
        connect_timeout: Duration,
        connect: impl AsyncFn(Duration) -> Result<T, Error>,
    ) -> Result<T, CliError> {
        let connect = async |limit| Ok(connect(limit).await?);
        match self {
            Self::After(wait) => wait.retry(hosts, connect_timeout, connect).await,
            Self::Immediate | Self::Never => connect(connect_timeout).await,
        }
    }

    /// Returns the error for a lock that stayed taken.
    pub(crate) fn error(self, name: &str, quiet: bool) -> CliError {
        let message = match self {
            _ if quiet => String::new(),
            Self::After(wait) => {
                format!("{name:?} was not obtained within {}", humantime::format_duration(wait.limit))
            }
            Self::Immediate | Self::Never => format!("{name:?} is taken"),
        };
        CliError::new(NOT_OBTAINED, message)
    }
}

/// A time limit for connecting and acquiring together.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wait {
    limit: Duration,
    begun: Instant,
}

impl Wait {
    /// Returns the time left. After a late connection, leaves enough time to acquire a free lock.
    pub(crate) fn remaining(self) -> Duration {
        const LAST_TRY: Duration = Duration::from_millis(250);
        self.limit.saturating_sub(self.begun.elapsed()).max(self.limit.min(LAST_TRY))
    }

    /// Repeats `connect` while the service is unavailable and time is left.
    ///
    /// An attempt gets at least twice the duration of the previous attempt, so a slow connect can
    /// complete. The first timeout is not the whole wait: a dead connection would never be
    /// replaced, and backends wait a part of the timeout for a silent server.
    async fn retry<T>(
        self,
        hosts: &str,
        mut connect_timeout: Duration,
        connect: impl AsyncFn(Duration) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let (mut time, mut backoff) = (self.limit.max(MIN_CONNECT_TIMEOUT), retry_backoff());
        let message =
            format!("the service at {hosts} did not answer within {}", humantime::format_duration(time));
        let mut last_error = CliError::new(UNAVAILABLE, message);
        loop {
            let begun = Instant::now();
            match timeout(time, connect(connect_timeout)).await {
                Ok(Err(error)) if error.status == UNAVAILABLE => last_error = error,
                Ok(connected) => return connected,
                Err(_) => return Err(last_error),
            }
            connect_timeout = connect_timeout.max((begun.elapsed() * 2).min(MAX_GROWN_TIMEOUT));
            let spare = self.remaining().saturating_sub(LAST_ATTEMPT);
            if spare.is_zero() {
                return Err(last_error);
            }
            sleep(backoff.next_delay().min(spare)).await;
            time = self.remaining();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;
    use crate::exit::NO_PERMISSION;

    const SECOND: Duration = Duration::from_secs(1);

    /// Retries for a minute. Returns the exit status, and the start of each attempt.
    async fn attempts(connect: impl AsyncFn(Duration) -> u8) -> (u8, Vec<Duration>) {
        let (wait, starts) = (Wait { limit: SECOND * 60, begun: Instant::now() }, RefCell::new(Vec::new()));
        let connected = wait.retry("host", SECOND * 5, async |limit| {
            starts.borrow_mut().push(wait.begun.elapsed());
            match connect(limit).await {
                0 => Ok(()),
                status => Err(CliError::new(status, "")),
            }
        });
        (connected.await.map_or_else(|error| error.status, |()| 0), starts.into_inner())
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_for_connecting_counts_towards_the_wait() {
        let wait = Wait { limit: Duration::from_secs(3), begun: Instant::now() };
        for millis_left in [1000, 250] {
            sleep(Duration::from_secs(2)).await;
            assert_eq!(wait.remaining(), Duration::from_millis(millis_left));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_grow_and_are_random_and_the_whole_wait_is_used() {
        let (status, starts) = attempts(async |_| UNAVAILABLE).await;
        assert_eq!(status, UNAVAILABLE);
        assert!(
            starts[1] <= SECOND && starts[5] - starts[4] >= SECOND * 4 && starts.len() <= 21,
            "{starts:?}"
        );
        assert!((SECOND * 59..SECOND * 60).contains(starts.last().unwrap()), "{starts:?}");
        assert_ne!(attempts(async |_| UNAVAILABLE).await.1, starts);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connect_slower_than_the_timeout_is_completed() {
        let slow = async |limit| timeout(limit, sleep(SECOND * 18)).await.map_or(UNAVAILABLE, |()| 0);
        let (status, starts) = attempts(slow).await;
        assert_eq!((status, starts.len()), (0, 3));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_password_is_not_tried_again() {
        assert_eq!(attempts(async |_| NO_PERMISSION).await, (NO_PERMISSION, vec![Duration::ZERO]));
    }
}
