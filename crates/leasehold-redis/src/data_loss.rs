//! Rejects set-ups in which a crash or failover silently discards locks and completed jobs.
//!
//! The check runs whenever a session opens, and only needs the primary's reply to `INFO`. A session
//! that merely reconnects isn't checked again, because failing would cost it locks that the server
//! still has.

use leasehold_core::backend::{BackendError, BackendErrorKind};

use crate::config::{RedisConfig, Servers};
use crate::remedies;
use crate::server_settings::ServerSettings;

/// Rejects a primary that can lose acknowledged writes, unless `config` accepts that. The error
/// lists every cause, so that they can all be fixed at once.
pub(crate) fn check(primary: &ServerSettings, config: &RedisConfig) -> Result<(), BackendError> {
    if config.accepts_data_loss() {
        return Ok(());
    }

    let mut causes = Vec::new();
    let mut fixes = Vec::new();

    // Replicas are no substitute, because they copy a primary that restarts empty.
    if !primary.append_only {
        causes.push("no append-only file");
        fixes.push(remedies::enable_append_only(primary));
    }

    // Sentinels can promote a replica that isn't connected at the moment.
    let can_fail_over = primary.replicas > 0 || matches!(config.servers(), Servers::Sentinel { .. });
    if can_fail_over && config.required_replicas() == 0 {
        causes.push("replicas that may lag");
        fixes.push(remedies::wait_for_replicas(primary));
    }

    if causes.is_empty() {
        return Ok(());
    }

    let kind = BackendErrorKind::InvalidConfig;
    // A long remedy leaves little room for the message, which is cut in the middle.
    let message =
        format!("Redis at {} can forget locks and jobs: it has {}", primary.endpoint, causes.join(" and "));
    let last_resort = remedies::accept_data_loss(primary, can_fail_over, config.required_replicas());
    let remedy = format!("{}; {last_resort}", fixes.join("; also "));
    Err(BackendError::new(kind, message).with_remedy(kind, &remedy))
}
