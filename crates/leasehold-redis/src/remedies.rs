//! Advice on persistence and replicas, which errors and server reports share.

use crate::server_settings::ServerSettings;

/// The order matters, because a server that starts with `appendonly yes` ignores its snapshot.
const APPEND_ONLY_STEPS: &str = "run CONFIG SET appendonly yes on it and any replicas, wait until INFO \
    persistence shows that the rewrite has finished, and then save the setting (don't just edit the \
    configuration file and restart, which wipes the data)";

pub(crate) fn enable_append_only(server: &ServerSettings) -> String {
    if server.allows_config() {
        return APPEND_ONLY_STEPS.to_owned();
    }

    format!(
        "CONFIG was refused, so have an administrator enable the append-only file in the provider's \
         settings, or {APPEND_ONLY_STEPS}"
    )
}

pub(crate) fn wait_for_replicas(primary: &ServerSettings) -> String {
    match safe_replicas(primary) {
        1 => "set replicas=1 and run two replicas, so that one is left after a failover".to_owned(),
        count => {
            format!("set replicas={count}, so that a network partition cannot leave two working primaries")
        }
    }
}

/// Doesn't recommend a lower value, because `replicas=0` is accepted while the replicas are down.
pub(crate) fn restore_replicas(required: u32) -> String {
    format!(
        "bring its replicas back online; if you lower replicas={required} instead, a failover can give a \
         lock two holders"
    )
}

/// Returns the alternative to fixing the server. Some managed services refuse `CONFIG` and have no
/// append-only file, but waiting for their replicas still protects locks from a failover.
pub(crate) fn accept_data_loss(primary: &ServerSettings, can_fail_over: bool, required: u32) -> String {
    const RISK: &str = "to accept that a lock can have two holders and a job can run twice";

    if primary.append_only || primary.allows_config() {
        return format!("or set accept_data_loss=true {RISK}");
    }

    let advice = format!("only if the service has no append-only file, set accept_data_loss=true {RISK}");
    if !can_fail_over {
        return advice;
    }

    let count = if required > 0 { required } else { safe_replicas(primary) };
    format!("{advice}, together with replicas={count}")
}

/// Returns the lowest `replicas` option with which only one side of a partition can grant locks.
fn safe_replicas(primary: &ServerSettings) -> u32 {
    primary.replicas.div_ceil(2).max(1)
}
