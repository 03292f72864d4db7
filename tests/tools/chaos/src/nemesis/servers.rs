//! Kills, restarts and pauses of servers.

use std::time::Duration;

use async_trait::async_trait;
use leasehold_testkit::SeededRng;
use tokio::sync::OwnedMutexGuard;
use tokio::time::sleep;

use super::fault::{Exemptions, Fault, FaultClass, FaultContext, Injection, LONGER_THAN_A_TTL};
use crate::service::ServiceKind;

const CLUSTERS: &[ServiceKind] = &[ServiceKind::Etcd, ServiceKind::ZooKeeper];

/// The time to elect a leader. A change confirmed just before a server died may reach the event log
/// this much later.
const ELECTION: Duration = Duration::from_secs(6);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerSelection {
    Any,
    Leader,
    /// Each server in turn, after the previous server has recovered.
    Rolling,
    All,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerAction {
    Killed,
    Stopped,
    /// Stopped for longer than the TTL of 15 s, then killed.
    Frozen,
    /// Killed, and replaced by a new server without data.
    Replaced,
}

/// A kill or pause of one or all servers.
#[derive(Debug)]
pub(super) struct ServerFault {
    selection: ServerSelection,
    action: ServerAction,
    server: usize,
    reserved: Option<OwnedMutexGuard<()>>,
}

impl ServerFault {
    pub(super) fn new(action: ServerAction, selection: ServerSelection) -> Self {
        Self { selection, action, server: 0, reserved: None }
    }

    fn count(context: &FaultContext) -> usize {
        context.service.servers().count()
    }
}

#[async_trait]
impl Fault for ServerFault {
    fn name(&self) -> &'static str {
        match (self.action, self.selection) {
            (ServerAction::Killed, ServerSelection::Any) => "kill-server",
            (ServerAction::Killed, ServerSelection::Leader) => "kill-leader",
            (ServerAction::Killed, ServerSelection::Rolling) => "rolling-restart",
            (ServerAction::Killed, ServerSelection::All) => "restart-all",
            (ServerAction::Frozen, ServerSelection::Leader) => "freeze-leader",
            (ServerAction::Frozen, _) => "freeze-server",
            (ServerAction::Replaced, _) => "replace-server",
            (ServerAction::Stopped, ServerSelection::Leader) => "pause-leader",
            (ServerAction::Stopped, _) => "pause-server",
        }
    }

    fn class(&self) -> FaultClass {
        FaultClass::Server
    }

    fn services(&self) -> &'static [ServiceKind] {
        match self.selection {
            ServerSelection::Any if matches!(self.action, ServerAction::Stopped) => {
                // A pause would not reach all processes of PostgreSQL.
                &[ServiceKind::Etcd, ServiceKind::ZooKeeper, ServiceKind::Redis, ServiceKind::Kubernetes]
            }
            ServerSelection::Any | ServerSelection::All => &ServiceKind::WITH_SERVERS,
            ServerSelection::Leader | ServerSelection::Rolling => CLUSTERS,
        }
    }

    fn exemptions(&self) -> Exemptions {
        Exemptions { event_log_lag: ELECTION, recovery: ELECTION, ..Exemptions::default() }
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &SeededRng) -> Option<Injection> {
        let reserved = context.reserve_servers()?;
        self.server = match self.selection {
            ServerSelection::Any => rng.index(Self::count(context)),
            ServerSelection::Leader => context.service.servers().leader().await?,
            ServerSelection::Rolling | ServerSelection::All => 0,
        };
        self.reserved = Some(reserved);

        let target = match self.selection {
            ServerSelection::Rolling | ServerSelection::All => "all servers".to_owned(),
            ServerSelection::Any | ServerSelection::Leader => format!("server {}", self.server),
        };
        // Past the election timeout, and sometimes past the TTL.
        let lasts = match self.action {
            ServerAction::Killed | ServerAction::Replaced => rng.millis_in(200..=3000),
            ServerAction::Stopped => rng.millis_in(1500..=6000),
            ServerAction::Frozen => rng.millis_in(LONGER_THAN_A_TTL),
        };
        Some(Injection { target, duration: lasts })
    }

    async fn inject(&mut self, context: &FaultContext, _rng: &SeededRng) {
        match (self.action, self.selection) {
            (ServerAction::Stopped | ServerAction::Frozen, _) => context.service.servers().pause(self.server),
            (ServerAction::Killed, ServerSelection::Any | ServerSelection::Leader)
            | (ServerAction::Replaced, _) => {
                context.service.servers().kill(self.server).await;
            }
            (ServerAction::Killed, ServerSelection::All) => {
                for server in 0..Self::count(context) {
                    context.service.servers().kill(server).await;
                }
            }
            (ServerAction::Killed, ServerSelection::Rolling) => {
                for server in 0..Self::count(context) {
                    context.service.servers().kill(server).await;
                    sleep(Duration::from_millis(200)).await;
                    context.service.servers().respawn(server).await;
                    context.service.servers().ready().await;
                }
            }
        }
    }

    async fn heal(&mut self, context: &FaultContext) {
        match (self.action, self.selection) {
            (ServerAction::Stopped, _) => context.service.servers().resume(self.server),
            // An etcd leader resumed after a TTL revokes leases that the new leader has renewed
            // (seen with 3.4.23 and 3.6.17).
            (ServerAction::Frozen, _) => {
                context.service.servers().kill(self.server).await;
                context.service.servers().respawn(self.server).await;
            }
            (ServerAction::Replaced, _) => context.service.replace(self.server).await,
            (ServerAction::Killed, ServerSelection::Any | ServerSelection::Leader) => {
                context.service.servers().respawn(self.server).await
            }
            (ServerAction::Killed, ServerSelection::All) => {
                for server in 0..Self::count(context) {
                    context.service.servers().respawn(server).await;
                }
            }
            (ServerAction::Killed, ServerSelection::Rolling) => {}
        }

        context.service.servers().ready().await;
        self.reserved = None;
    }
}
