//! The time limit for connecting and acquiring.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::connection::ConnectionArgs;
use crate::exit::{CliError, NOT_OBTAINED, UNAVAILABLE};

/// Delay between connection attempts.
const RETRY_DELAY: Duration = Duration::from_millis(500);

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

    /// Calls `connect`. With a time limit, retries while the service is unreachable.
    pub(crate) async fn connect<T>(
        self,
        connection: &ConnectionArgs,
        connect: impl AsyncFn() -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let Self::After(wait) = self else { return connect().await };
        let time = wait.limit.max(MIN_CONNECT_TIMEOUT);
        let Ok(mut connected) = timeout(time, connect()).await else {
            let (time, at) = (humantime::format_duration(time), connection.hosts()?);
            return Err(CliError::new(
                UNAVAILABLE,
                format!("the service at {at} did not answer within {time}"),
            ));
        };
        while connected.as_ref().is_err_and(|error| error.status == UNAVAILABLE)
            && wait.remaining() > RETRY_DELAY
        {
            sleep(RETRY_DELAY).await;
            connected = timeout(wait.remaining(), connect()).await.unwrap_or(connected);
        }
        connected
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_time_for_connecting_counts_towards_the_wait() {
        let wait = Wait { limit: Duration::from_secs(3), begun: Instant::now() };
        for millis_left in [1000, 250] {
            sleep(Duration::from_secs(2)).await;
            assert_eq!(wait.remaining(), Duration::from_millis(millis_left));
        }
    }
}
