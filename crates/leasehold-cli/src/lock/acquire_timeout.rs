//! The time limit for connecting and acquiring.

use std::time::Duration;

use leasehold::Coordinator;
use tokio::time::Instant;

use crate::connection::ConnectionArgs;
use crate::exit::{CliError, NOT_OBTAINED};
use crate::warnings;

/// Minimum timeout for connecting, even if the timeout for the lock is shorter.
const MIN_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout for opening an SQLite file without `--wait`. Concurrent jobs open the file in turn.
const FILE_CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait for a lock.
#[derive(Debug, Clone, Copy)]
pub(crate) enum AcquireTimeout {
    Never,
    After(Wait),
    Immediate,
}

impl AcquireTimeout {
    /// Starts the `--wait` timer.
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
        let is_patient = matches!(self, Self::Never)
            && builder.backend_name() == "sqlite"
            && connection.parsed_url()?.connect_timeout().is_none();
        let limit = if is_patient { Some(FILE_CONNECT_TIMEOUT) } else { self.connect_limit() };

        let coordinator = match limit {
            Some(limit) => builder.connect_within(limit).await?,
            None => builder.connect().await?,
        };

        warnings::print(&coordinator);
        Ok(coordinator)
    }

    /// Returns the time allowed for connecting, or `None` if the connect timeout applies.
    pub(crate) fn connect_limit(self) -> Option<Duration> {
        match self {
            Self::After(wait) => Some(wait.limit.max(MIN_CONNECT_TIMEOUT)),
            Self::Immediate | Self::Never => None,
        }
    }

    /// Returns the error for a lock that stayed taken.
    pub(crate) fn error(self, name: &str, quiet: bool) -> CliError {
        if quiet {
            return CliError::new(NOT_OBTAINED, "");
        }

        let message = match self {
            Self::After(wait) => {
                format!("{name:?} was not acquired within {}", humantime::format_duration(wait.limit))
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
    /// Returns the time left. If connecting was slow, this still allows enough time to acquire an
    /// uncontended lock.
    pub(crate) fn remaining(self) -> Duration {
        const LAST_TRY: Duration = Duration::from_millis(250);

        let left = self.limit.saturating_sub(self.begun.elapsed());
        let minimum = self.limit.min(LAST_TRY);
        left.max(minimum)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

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
