//! Servers that are killed and started again over their data, and servers that are stopped.

use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::OwnedMutexGuard;
use tokio::time::sleep;

use super::fault::{Exemptions, Fault, FaultClass, FaultContext, Injection, LONGER_THAN_A_TTL};
use crate::seeded_rng::SeededRng;
use crate::service::ServiceKind;

const CLUSTERS: &[ServiceKind] = &[ServiceKind::Etcd, ServiceKind::ZooKeeper];

/// How much later a change is seen that only a dead server has told its client of: another leader has to come first.
const ELECTION: Duration = Duration::from_secs(6);

/// Which server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerSelection {
    Any,
    Leader,
    /// One after the other, each when the one before serves again.
    Rolling,
    All,
}

/// What happens to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServerAction {
    Killed,
    Stopped,
    /// Stopped for longer than the TTL that a coordinator has by default, and then killed.
    Frozen,
    /// Killed, and replaced by a new server without data.
    Replaced,
}

/// One server, or all, killed or stopped.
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
        context.service.servers().endpoints().len()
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
            ServerSelection::Any | ServerSelection::All => &ServiceKind::ALL,
            ServerSelection::Leader | ServerSelection::Rolling => CLUSTERS,
        }
    }

    fn exemptions(&self) -> Exemptions {
        Exemptions { event_log_lag: ELECTION, recovery: ELECTION, ..Exemptions::default() }
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &mut SeededRng) -> Option<Injection> {
        self.reserved = Some(context.reserve_servers()?);
        self.server = match self.selection {
            ServerSelection::Any => rng.below(Self::count(context)),
            ServerSelection::Leader => match context.service.servers().leader().await {
                Some(leader) => leader,
                None => {
                    self.reserved = None;
                    return None;
                }
            },
            ServerSelection::Rolling | ServerSelection::All => 0,
        };
        let target = match self.selection {
            ServerSelection::Rolling | ServerSelection::All => "all servers".to_owned(),
            ServerSelection::Any | ServerSelection::Leader => format!("server {}", self.server),
        };
        // Past the election time-out, and sometimes past the TTL.
        let lasts = match self.action {
            ServerAction::Killed | ServerAction::Replaced => rng.millis(200..=3000),
            ServerAction::Stopped => rng.millis(1500..=6000),
            ServerAction::Frozen => rng.millis(LONGER_THAN_A_TTL),
        };
        Some(Injection { target, duration: lasts })
    }

    async fn inject(&mut self, context: &FaultContext, _rng: &mut SeededRng) {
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
            // A leader of etcd that goes on after a TTL revokes leases that another leader has renewed meanwhile (seen with 3.4.23 and 3.6.17).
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
