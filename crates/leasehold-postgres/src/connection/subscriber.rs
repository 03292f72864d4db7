//! The subscriptions of a session, over the connection of its notifications and renewals.
//!
//! The name of a channel has at most 63 bytes, and a path has more. So `leasehold.listen` derives the channel of a path and returns it. Notifications arrive
//! through one queue, each with the number of its connection; those of an earlier connection are thrown away.

use std::collections::HashMap;
use std::sync::Arc;

use leasehold_core::BackendError;
use leasehold_core::replica::{Subscriber, SubscriberEvent};
use tokio::sync::mpsc;

use crate::connection::{Call, ChannelMessage, Connection, ServerConnection, text};
use crate::error::{Idempotency, corrupt};
use crate::queue::codec::column;

const WHAT: &str = "subscription";

pub(crate) struct PostgresSubscriber {
    connection: Arc<Connection>,
    notifications: mpsc::UnboundedReceiver<ChannelMessage>,
    /// It is kept without subscriptions too, for the renewals.
    server: Option<Arc<ServerConnection>>,
    /// The path of each channel.
    paths: HashMap<String, String>,
}

impl PostgresSubscriber {
    /// `notifications` are those of the `Connection`.
    pub(crate) fn new(
        connection: Arc<Connection>,
        notifications: mpsc::UnboundedReceiver<ChannelMessage>,
    ) -> Self {
        Self { connection, notifications, server: None, paths: HashMap::new() }
    }
}

impl Subscriber for PostgresSubscriber {
    type Message = String;

    async fn connect(&mut self) -> Result<(), BackendError> {
        self.paths.clear();
        self.server = Some(self.connection.get_or_connect(WHAT).await?);
        Ok(())
    }

    async fn subscribe(&mut self, paths: &[String]) -> Result<(), BackendError> {
        let Some(server) = self.server.clone() else { return Ok(()) };
        for path in paths {
            let statement = "SELECT leasehold.listen($1)";
            let call = Call { what: WHAT, effect: Idempotency::ReadOnly, statement, args: &[text(path)] };
            let rows = self.connection.run_on(&server, &call).await?;
            let channel = column(rows.first().ok_or_else(|| corrupt(WHAT))?, 0, WHAT)?;
            self.paths.insert(channel, path.clone());
        }
        Ok(())
    }

    async fn unsubscribe(&mut self, path: &str) -> Result<(), BackendError> {
        let Some(server) = self.server.clone() else { return Ok(()) };
        self.paths.retain(|_, of| *of != path);
        let statement = "SELECT leasehold.unlisten($1)";
        let call = Call { what: WHAT, effect: Idempotency::ReadOnly, statement, args: &[text(&path)] };
        self.connection.run_on(&server, &call).await.map(drop)
    }

    async fn next(&mut self) -> SubscriberEvent<String> {
        let Some(server) = &self.server else { return SubscriberEvent::Disconnected };
        loop {
            let notification = tokio::select! {
                () = self.connection.wait_broken(server.generation()) => return SubscriberEvent::Disconnected,
                notification = self.notifications.recv() => notification,
            };
            // The sender is the `Connection`'s.
            let Some(notification) = notification else { return SubscriberEvent::Disconnected };
            if notification.generation == server.generation()
                && let Some(path) = self.paths.get(&notification.channel)
            {
                return SubscriberEvent::Message { channel: path.clone(), message: notification.payload };
            }
        }
    }
}
