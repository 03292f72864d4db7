//! A short session on each server, to learn what the session's client does not report.
//!
//! 1. A reconnection negotiates the TTL again, and the client hides the result. So the deadline
//!    counts the shortest TTL that any server grants.
//! 2. A server of the same ensemble has the session's node. Any other server would grant the same
//!    locks again. A read can lag even after a `sync`, so only a transaction proves the absence.
//! 3. A server that does not answer in time is left out. The client can only move there by
//!    reconnecting. Then each server is [asked until it answers](granted_ttl), because a server is
//!    often busy or full just after a reconnection.
//! 4. The short sessions have no nodes, and are closed when dropped. Each connects in a task, which
//!    ends within the TTL. So a late session is closed too, and no server counts it as expired.

use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use leasehold_core::backend::{BackendError, BackendErrorKind, Backoff, Finding, Severity};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use zookeeper_client::{Client, Error};

use super::spawner::connect_on_tokio;
use crate::connection::ensemble::{ClientSettings, Server};

/// Asks a server for a session with `ttl`, before the future is polled.
pub(crate) fn open(
    settings: &ClientSettings,
    server: &Server,
    ttl: Duration,
) -> impl Future<Output = Option<Client>> + use<> {
    let address = settings.connect_string_of(server);
    let connector = settings.connector(ttl);
    let connecting = tokio::spawn(async move { connect_on_tokio(connector, &address).await });
    async { connecting.await.ok()?.ok() }
}

/// Waits until the server answers a request for `ttl`, and returns the granted TTL.
pub(crate) async fn granted_ttl(settings: &ClientSettings, server: &Server, ttl: Duration) -> Duration {
    let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));
    loop {
        settings.refresh_addresses().await;
        let opened = open(settings, server, ttl).await;
        if let Some(client) = opened {
            return client.session_timeout();
        }

        sleep(backoff.next_delay()).await;
    }
}

/// The servers that have opened a session.
pub(crate) struct Survey {
    clients: Vec<(String, Client)>,
}

/// A survey that waits for the servers.
pub(crate) struct PendingSurvey {
    openings: Vec<(String, BoxFuture<'static, Option<Client>>)>,
}

impl PendingSurvey {
    /// Asks each of several servers for a session with `ttl`.
    pub(crate) fn start(settings: &ClientSettings, ttl: Duration) -> Self {
        if settings.is_single_server {
            return Self { openings: Vec::new() };
        }

        let ask = |server: &Server| (server.to_string(), open(settings, server, ttl).boxed());
        Self { openings: settings.servers.iter().map(ask).collect() }
    }

    pub(crate) async fn finish(self, deadline: Instant) -> Survey {
        let mut answered = Vec::new();
        for (server, opening) in self.openings {
            let opened = timeout_at(deadline, opening).await;
            if let Ok(Some(client)) = opened {
                answered.push((server, client));
            }
        }
        Survey { clients: answered }
    }
}

impl Survey {
    /// Returns the shortest of `granted` and the TTLs of the short sessions.
    pub(crate) fn shortest_ttl(&self, granted: Duration) -> Duration {
        self.clients.iter().map(|(_, client)| client.session_timeout()).fold(granted, Duration::min)
    }

    /// Returns a warning if the servers grant different TTLs.
    pub(crate) fn warning(&self) -> Option<Finding> {
        let shortest = self.shortest_ttl(Duration::MAX);
        if self.clients.iter().all(|(_, client)| client.session_timeout() == shortest) {
            return None;
        }

        let grants: Vec<_> = self
            .clients
            .iter()
            .map(|(server, client)| format!("{server}: {:?}", client.session_timeout()))
            .collect();
        Some(Finding::new(
            Severity::Warning,
            format!("the servers grant different TTLs ({}), so the shortest applies", grants.join(", ")),
            "give all servers the same tickTime, minSessionTimeout and maxSessionTimeout",
        ))
    }

    /// Checks that all servers have the `node` that `creator` has created. Waits at most `limit`
    /// for them.
    ///
    /// # Errors
    /// `InvalidConfig` if the servers belong to different ensembles.
    pub(crate) async fn check_one_ensemble(
        &self,
        creator: &Client,
        node: &str,
        limit: Duration,
    ) -> Result<(), BackendError> {
        let checks = self.clients.iter().map(|(server, client)| async move {
            match timeout(limit, check_node(client, node)).await {
                Ok(Presence::Absent) => Some(server.as_str()),
                Ok(Presence::Present | Presence::Unknown) | Err(_) => None,
            }
        });
        let apart: Vec<_> = join_all(checks).await.into_iter().flatten().collect();
        if apart.is_empty() {
            return Ok(());
        }

        let at_creator = check_node(creator, node).await;
        if at_creator != Presence::Present {
            return Ok(());
        }

        let kind = BackendErrorKind::InvalidConfig;
        let message = format!(
            "the servers belong to different ensembles, which would each grant the same lock: a new node is missing on {}",
            apart.join(", ")
        );
        let remedy = "list only the servers of one ensemble, and check that none runs standalone";
        Err(BackendError::new(kind, message).with_remedy(kind, remedy))
    }
}

/// A server's answer to the check of a node.
#[derive(PartialEq, Eq)]
enum Presence {
    /// The server has the node.
    Present,
    /// A transaction has proven that the server lacks the node.
    Absent,
    /// The check has failed.
    Unknown,
}

async fn check_node(client: &Client, node: &str) -> Presence {
    let mut transaction = client.new_multi_writer();
    let Ok(()) = transaction.add_check_version(node, 0) else { return Presence::Unknown };

    match transaction.commit().await.map_err(Error::from) {
        Ok(_) => Presence::Present,
        Err(Error::NoNode) => Presence::Absent,
        Err(_) => Presence::Unknown,
    }
}
