//! Opens a short-lived session on each server to find out what the main client doesn't report.
//!
//! 1. Reconnecting renegotiates the TTL, but the client doesn't expose the result. The deadline is
//!    therefore based on the shortest TTL that any server grants.
//! 2. Every server in the ensemble has the session's node. A server that lacks it belongs to a
//!    different ensemble and would grant the same locks a second time. Reads can lag even after a
//!    `sync`, so only a transaction can prove that the node is missing.
//! 3. A server that doesn't respond in time is skipped, since the client can only move to it by
//!    reconnecting. When the client does reconnect, we [keep asking each server until it
//!    responds](granted_ttl), because servers are often busy or full at that point.
//! 4. The short-lived sessions own no nodes and are closed when dropped. Each one connects in a
//!    task that finishes within the TTL, so even a session that opens late is closed rather than
//!    being counted as expired by the server.

use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use leasehold_core::backend::{BackendError, BackendErrorKind, Backoff, Finding, Severity};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use zookeeper_client::{Client, Error};

use super::spawner::connect_on_tokio;
use crate::client::ensemble::{ClientSettings, Server};

/// Asks a server for a session with `ttl`. The request starts immediately, even if the future isn't
/// polled.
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

/// Waits for the server to answer a request for `ttl` and returns the TTL that it granted.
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

/// A survey that is still waiting for replies.
pub(crate) struct PendingSurvey {
    connections: Vec<(String, BoxFuture<'static, Option<Client>>)>,
}

impl PendingSurvey {
    /// If there are several servers, asks each one for a session with `ttl`.
    pub(crate) fn start(settings: &ClientSettings, ttl: Duration) -> Self {
        if settings.is_single_server {
            return Self { connections: Vec::new() };
        }

        let ask = |server: &Server| (server.to_string(), open(settings, server, ttl).boxed());
        Self { connections: settings.servers.iter().map(ask).collect() }
    }

    pub(crate) async fn finish(self, deadline: Instant) -> Survey {
        let mut answered = Vec::new();
        for (server, connection) in self.connections {
            let opened = timeout_at(deadline, connection).await;
            if let Ok(Some(client)) = opened {
                answered.push((server, client));
            }
        }
        Survey { clients: answered }
    }
}

impl Survey {
    /// Returns the minimum of `granted` and the TTLs granted to the survey's sessions.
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
            "give all servers the same tickTime, minSessionTimeout (at least 2 ticks) and maxSessionTimeout \
             (at least 20 ticks)",
        ))
    }

    /// Checks that every server has the `node` that `creator` created, waiting up to `time_limit`
    /// for their replies.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the servers belong to different ensembles.
    pub(crate) async fn check_same_ensemble(
        &self,
        creator: &Client,
        node: &str,
        time_limit: Duration,
    ) -> Result<(), BackendError> {
        let checks = self.clients.iter().map(|(server, client)| async move {
            match timeout(time_limit, check_node(client, node)).await {
                Ok(Presence::Absent) => Some(server.as_str()),
                Ok(Presence::Present | Presence::Unknown) | Err(_) => None,
            }
        });
        let missing_on: Vec<_> = join_all(checks).await.into_iter().flatten().collect();
        if missing_on.is_empty() {
            return Ok(());
        }

        let at_creator = check_node(creator, node).await;
        if at_creator != Presence::Present {
            return Ok(());
        }

        let kind = BackendErrorKind::InvalidConfig;
        let message = format!(
            "the servers belong to different ensembles, which would each grant the same lock: a new node is missing on {}",
            missing_on.join(", ")
        );
        let remedy = "list only the servers of one ensemble, and check that none runs standalone";
        Err(BackendError::new(kind, message).with_remedy(kind, remedy))
    }
}

/// Whether a server has a particular node.
#[derive(PartialEq, Eq)]
enum Presence {
    /// The server has the node.
    Present,
    /// A transaction has proven that the server lacks the node.
    Absent,
    /// The check failed.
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
