//! The time limit for connecting and acquiring.

use std::time::Duration;

use leasehold::Coordinator;
use leasehold_core::backend::quoted;
use tokio::time::Instant;

use crate::connection::ConnectionArgs;
use crate::exit::{CliError, NOT_OBTAINED, UNAVAILABLE};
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
            Some(timeout) => Self::After(Wait { timeout, started: Instant::now() }),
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
        let builder = self.limit_reading(connection.builder(ttl, Some(purpose))).await?;
        let needs_file_timeout = matches!(self, Self::Never)
            && builder.backend_name() == "sqlite"
            && connection.parsed_url()?.connect_timeout().is_none();
        let timeout = if needs_file_timeout { Some(FILE_CONNECT_TIMEOUT) } else { self.connect_budget() };

        let coordinator = match timeout {
            Some(timeout) => builder.connect_within(timeout).await?,
            None => builder.connect().await?,
        };

        warnings::print(&coordinator);
        Ok(coordinator)
    }

    /// Applies `--wait` to a future that reads the password and certificate files.
    pub(crate) async fn limit_reading<T>(
        self,
        reading: impl Future<Output = Result<T, CliError>>,
    ) -> Result<T, CliError> {
        let Some(budget) = self.connect_budget() else { return reading.await };

        tokio::time::timeout(budget, reading).await.unwrap_or_else(|_| {
            let budget = humantime::format_duration(budget);
            let message = format!("a password or certificate file could not be read within {budget}");
            Err(CliError::new(UNAVAILABLE, message))
        })
    }

    /// Returns `true` if the command would still wait for its lock.
    pub(crate) fn has_time_left(self) -> bool {
        match self {
            Self::Never => true,
            Self::After(wait) => wait.started.elapsed() < wait.timeout,
            Self::Immediate => false,
        }
    }

    /// Returns the time left for connecting, or `None` if the connect timeout applies.
    pub(crate) fn connect_budget(self) -> Option<Duration> {
        match self {
            Self::After(wait) => {
                // Whole seconds keep the limit readable in error messages.
                let spent = Duration::from_secs(wait.started.elapsed().as_secs());
                Some(wait.timeout.saturating_sub(spent).max(MIN_CONNECT_TIMEOUT))
            }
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
                format!(
                    "{} was not acquired within {}",
                    quoted(name),
                    humantime::format_duration(wait.timeout)
                )
            }
            Self::Immediate | Self::Never => format!("{} is taken", quoted(name)),
        };
        CliError::new(NOT_OBTAINED, message)
    }
}

/// A time limit for connecting and acquiring together.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wait {
    timeout: Duration,
    started: Instant,
}

impl Wait {
    /// Returns the time left. If connecting was slow, this still allows enough time to acquire an
    /// uncontended lock.
    pub(crate) fn remaining(self) -> Duration {
        const MIN_ATTEMPT_TIME: Duration = Duration::from_millis(250);

        let left = self.timeout.saturating_sub(self.started.elapsed());
        let minimum = self.timeout.min(MIN_ATTEMPT_TIME);
        left.max(minimum)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn connection_time_counts_towards_the_timeout() {
        let wait = Wait { timeout: Duration::from_secs(3), started: Instant::now() };
        for millis_left in [1000, 250] {
            sleep(Duration::from_secs(2)).await;
            assert_eq!(wait.remaining(), Duration::from_millis(millis_left));
        }
    }
}
