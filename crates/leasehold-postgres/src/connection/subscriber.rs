//! A session's subscriptions, which share a connection with its renewals.
//!
//! A channel name has at most 63 bytes, and a path can be longer. So `leasehold.listen` derives the
//! channel from the path and returns it. All notifications arrive in a single queue, tagged with
//! their connection's generation. Notifications of earlier connections are dropped.

use std::collections::HashMap;
use std::sync::Arc;

use leasehold_core::backend::BackendError;
use leasehold_core::backend::replica::{Subscriber, SubscriberEvent};
use tokio::sync::mpsc;
use tokio_postgres::Row;

use crate::connection::{Call, ChannelMessage, Connection, ServerConnection, texts};
use crate::error::Idempotency;
use crate::queue::codec::column;

const WHAT: &str = "subscription";

pub(crate) struct PostgresSubscriber {
    connection: Arc<Connection>,
    notifications: mpsc::UnboundedReceiver<ChannelMessage>,
    /// Stays open without subscriptions, because renewals use the connection too.
    server: Option<Arc<ServerConnection>>,
    /// The path of each channel.
    paths: HashMap<String, String>,
}

impl PostgresSubscriber {
    /// Creates a subscriber. `notifications` must come from `connection`.
    pub(crate) fn new(
        connection: Arc<Connection>,
        notifications: mpsc::UnboundedReceiver<ChannelMessage>,
    ) -> Self {
        Self { connection, notifications, server: None, paths: HashMap::new() }
    }

    /// Runs a statement with the array `paths` as its argument.
    async fn run(&self, statement: &'static str, paths: &[String]) -> Result<Vec<Row>, BackendError> {
        let Some(server) = &self.server else { return Ok(Vec::new()) };
        let call = Call { what: WHAT, idempotency: Idempotency::ReadOnly, statement, args: &[texts(&paths)] };
        self.connection.run_on(server, &call).await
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
        for row in self.run("SELECT leasehold.listen(path), path FROM unnest($1) AS path", paths).await? {
            self.paths.insert(column(&row, 0, WHAT)?, column(&row, 1, WHAT)?);
        }
        Ok(())
    }

    async fn unsubscribe(&mut self, paths: &[String]) -> Result<(), BackendError> {
        let statement = "SELECT leasehold.channel(path), leasehold.unlisten(path) FROM unnest($1) AS path";
        for row in self.run(statement, paths).await? {
            self.paths.remove(&column::<String>(&row, 0, WHAT)?);
        }
        Ok(())
    }

    async fn next(&mut self) -> SubscriberEvent<String> {
        let Some(server) = &self.server else { return SubscriberEvent::Disconnected };
        loop {
            let notification = tokio::select! {
                () = self.connection.wait_broken(server.generation()) => return SubscriberEvent::Disconnected,
                notification = self.notifications.recv() => notification,
            };
            // The `Connection` owns the sender.
            let Some(notification) = notification else { return SubscriberEvent::Disconnected };
            if notification.generation == server.generation()
                && let Some(path) = self.paths.get(&notification.channel)
            {
                return SubscriberEvent::Message { channel: path.clone(), message: notification.payload };
            }
        }
    }
}
