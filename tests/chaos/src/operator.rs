//! Replaces a server whose data differ from those of the others.
//!
//! ZooKeeper 3.8.0 may keep nodes whose deletion it had acknowledged, at one server and not at the others, when the leader changes under load (compare
//! ZOOKEEPER-5010 and ZOOKEEPER-4785): whoever is connected there waits for entries that are long gone. The followers notice, since every transaction
//! comes with a digest of the leader's data, and only count that. Nothing that a client does can help.

use std::time::Duration;

use leasehold_history::EventKind;
use tokio::time::sleep;

use crate::nemesis::FaultContext;

/// What it is called in the history: a fault, which nobody made.
pub(crate) const DIVERGED: &str = "server-astray";

/// Between two looks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Looks after them until this is dropped, but not while [somebody else has the servers](FaultContext::reserve_servers).
pub(crate) async fn replace_diverged_servers(context: &FaultContext) {
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(_reserved) = context.reserve_servers() else { continue };
        if let Some(server) = context.service.diverged_server().await {
            replace(context, server).await;
        }
    }
}

/// Has it learn everything from the others.
async fn replace(context: &FaultContext, server: usize) {
    let id = context.recorder.next_id();
    let (kind, target) = (DIVERGED.to_owned(), format!("server {server}"));
    context.recorder.record(EventKind::Fault { id, kind, target, lasting: true });
    let servers = context.service.servers();
    servers.kill(server).await;
    context.service.replace(server).await;
    servers.ready().await;
    context.recorder.record(EventKind::Healed { id });
}
