//! A session's subscriptions, which share a connection with its renewals.
//!
//! The session listens on a single PostgreSQL channel named after itself, and only while it has
//! subscriptions. A row in `leasehold.watchers` subscribes it to all changes to a path.
//!
//! Behind a pooler, `LISTEN` would succeed but never deliver anything, and would linger on a pooled
//! connection. In that case, subscribing doesn't send anything and the local replicas poll instead.

use std::sync::Arc;

use leasehold_core::backend::BackendError;
use leasehold_core::backend::replica::{Subscriber, SubscriberEvent, WatchEvent};
use tokio::sync::mpsc;

use super::inbox::{Message, watched_path};
use super::{Call, Connection, ServerConnection};
use crate::sql::sql;

const WHAT: &str = "subscription";

/// Parses the lines of a message. Any line that doesn't describe a change triggers a reload.
pub(crate) fn parse_event<T>(event: WatchEvent<String>, parse: fn(&str) -> Option<T>) -> WatchEvent<Vec<T>> {
    match event {
        WatchEvent::Changed(lines) => match lines.lines().map(parse).collect() {
            Some(changes) => WatchEvent::Changed(changes),
            None => WatchEvent::Resync,
        },
        event => event.map(|_| Vec::new()),
    }
}

pub(crate) struct PostgresSubscriber {
    connection: Arc<Connection>,
    session_id: String,
    /// Stays open without subscriptions, because renewals use the connection too.
    server: Option<(Arc<ServerConnection>, mpsc::UnboundedReceiver<Message>)>,
    is_listening: bool,
}

impl PostgresSubscriber {
    pub(crate) fn new(connection: Arc<Connection>, session_id: String) -> Self {
        Self { connection, session_id, server: None, is_listening: false }
    }

    /// Runs `statements`, except behind a pooler. The commit doesn't have to be durable, because
    /// subscriptions don't survive a crash anyway.
    async fn run(&self, statements: String) -> Result<(), BackendError> {
        let Some((server, _)) = &self.server else { return Ok(()) };
        if server.is_pooled || statements.is_empty() {
            return Ok(());
        }

        let call = Call::repeatable(WHAT, format!("SET LOCAL synchronous_commit = off; {statements}"));
        self.connection.run_on(server, self.connection.deadline(), &call).await.map(drop)
    }
}

fn watched_paths(channels: &[String]) -> Option<Vec<&str>> {
    let paths: Vec<_> = channels.iter().filter_map(|channel| watched_path(channel)).collect();
    if paths.is_empty() { None } else { Some(paths) }
}

impl Subscriber for PostgresSubscriber {
    type Message = String;

    async fn connect(&mut self) -> Result<(), BackendError> {
        let server = self.connection.server(self.connection.deadline(), WHAT).await?;
        let messages = self.connection.destination.inbox.reset(server.generation);

        self.server = Some((server, messages));
        self.is_listening = false;
        Ok(())
    }

    fn disconnect(&mut self) {
        self.server = None;
    }

    async fn subscribe(&mut self, channels: &[String]) -> Result<(), BackendError> {
        let mut statements = String::new();
        if !self.is_listening {
            // The id is safe to interpolate because it is hexadecimal. Any existing rows are left
            // over from an earlier connection.
            statements += &format!("LISTEN leasehold_{};", self.session_id);
            statements += &sql!("DELETE FROM leasehold.watchers WHERE session = {};", self.session_id);
        }
        if let Some(paths) = watched_paths(channels) {
            statements += &sql!("SELECT leasehold.watch({}, {})", self.session_id, paths);
        }

        self.run(statements).await?;

        self.is_listening = true;
        self.connection.destination.inbox.subscribe(channels);
        Ok(())
    }

    async fn unsubscribe(&mut self, channels: &[String]) -> Result<(), BackendError> {
        let mut statements = String::new();
        if let Some(paths) = watched_paths(channels) {
            statements += &sql!(
                "DELETE FROM leasehold.watchers WHERE session = {} AND path = ANY ({});",
                self.session_id,
                paths
            );
        }

        // Every NOTIFY in the database wakes every listener.
        let has_subscriptions = self.connection.destination.inbox.unsubscribe(channels);
        if !has_subscriptions {
            self.is_listening = false;
            statements += "UNLISTEN *";
        }

        self.run(statements).await
    }

    async fn next(&mut self) -> SubscriberEvent<String> {
        let Some((server, messages)) = &mut self.server else { return SubscriberEvent::Disconnected };

        tokio::select! {
            () = self.connection.wait_broken(server.generation) => SubscriberEvent::Disconnected,
            Some((channel, message)) = messages.recv() => SubscriberEvent::Message { channel, message },
        }
    }
}
