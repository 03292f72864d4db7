//! Rejects set-ups in which a crash or failover silently discards locks and completed jobs.
//!
//! The check runs whenever a session opens, and only needs the primary's reply to `INFO`. A session
//! that merely reconnects isn't checked again, because failing would cost it locks that the server
//! still has.

use leasehold_core::backend::{BackendError, BackendErrorKind};

use crate::config::{RedisConfig, Servers};
use crate::server_settings::ServerSettings;

/// The order matters, because a server that starts with `appendonly yes` ignores its snapshot.
pub(crate) const APPEND_ONLY_REMEDY: &str = "run CONFIG SET appendonly yes on it and any replicas, wait \
    until INFO persistence shows that the rewrite has finished, and then save the setting (don't just edit \
    the configuration file and restart, which wipes the data)";

pub(crate) const REPLICAS_REMEDY: &str =
    "set replicas=1 and run two replicas, so that one is left after a failover";

/// Rejects a primary that can lose acknowledged writes, unless `config` accepts that. The error
/// lists every cause, so that they can all be fixed at once.
pub(crate) fn check(primary: &ServerSettings, config: &RedisConfig) -> Result<(), BackendError> {
    if config.accepts_data_loss() {
        return Ok(());
    }

    let mut causes = Vec::new();
    let mut remedies = Vec::new();

    // Replicas are no substitute, because they copy a primary that restarts empty.
    if !primary.append_only {
        causes.push("reports no append-only file");
        remedies.push(APPEND_ONLY_REMEDY);
    }

    // Sentinels can promote a replica that isn't connected at the moment.
    let can_fail_over = primary.replicas > 0 || matches!(config.servers(), Servers::Sentinel { .. });
    if can_fail_over && config.required_replicas() == 0 {
        causes.push("may fail over to a replica that lags behind");
        remedies.push(REPLICAS_REMEDY);
    }

    if causes.is_empty() {
        return Ok(());
    }

    let kind = BackendErrorKind::InvalidConfig;
    let message = format!(
        "Redis at {} can forget locks and completed jobs, because it {}",
        primary.endpoint,
        causes.join(" and ")
    );
    let remedy = format!(
        "{}; or set accept_data_loss=true to accept that a lock can have two holders and a job can run twice",
        remedies.join("; also ")
    );
    Err(BackendError::new(kind, message).with_remedy(kind, &remedy))
}
