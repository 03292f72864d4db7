//! Replacement of servers with diverged data.
//!
//! After a leader change under load, a single ZooKeeper 3.8.0 server may keep nodes despite an
//! acknowledged deletion (compare ZOOKEEPER-5010 and ZOOKEEPER-4785). Its clients then wait for
//! deleted entries. Followers detect this from the leader's digest in each transaction, but only
//! count the mismatch. Clients have no workaround.

use std::time::Duration;

use leasehold_history::EventKind;
use tokio::time::sleep;

use crate::nemesis::FaultContext;

/// The fault kind of a divergence, which is observed rather than injected.
pub(crate) const DIVERGED: &str = "server-astray";

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Replaces diverged servers until the future is dropped, except while a fault has [reserved the
/// servers](FaultContext::reserve_servers).
pub(crate) async fn replace_diverged_servers(context: &FaultContext) {
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(_reserved) = context.reserve_servers() else { continue };
        if let Some(server) = context.service.diverged_server().await {
            replace(context, server).await;
        }
    }
}

/// Restarts the server empty, so it copies all data from its peers.
async fn replace(context: &FaultContext, server: usize) {
    let id = context.recorder.next_id();
    let kind = DIVERGED.to_owned();
    let target = format!("server {server}");
    context.recorder.record(EventKind::Fault { id, kind, target, lasting: true });
    let servers = context.service.servers();
    servers.kill(server).await;
    context.service.replace(server).await;
    servers.ready().await;
    context.recorder.record(EventKind::Healed { id });
}
