//! The connection that carries a session's subscriptions.
//!
//! The subscriber follows the session's requests to a new server, because a former primary may not
//! receive messages published on its successor.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use leasehold_core::backend::replica::{Subscriber, SubscriberEvent};
use leasehold_core::backend::{BackendError, Endpoint};
use redis::Value;
use redis::aio::{PubSubSink, PubSubStream};
use tokio::time::{Instant, sleep_until};

use crate::connection::Connection;
use crate::error::{ErrorClass, Idempotency, backend_error};

const WHAT: &str = "subscription";

pub(crate) struct RedisSubscriber {
    connection: Arc<Connection>,
    /// Timeout for the server's confirmations.
    confirm_timeout: Duration,
    pubsub: Option<PubSubConnection>,
}

struct PubSubConnection {
    sink: PubSubSink,
    messages: PubSubStream,
    endpoint: Endpoint,
    check_at: Instant,
}

impl RedisSubscriber {
    pub(crate) fn new(connection: Arc<Connection>, confirm_timeout: Duration) -> Self {
        Self { connection, confirm_timeout, pubsub: None }
    }

    async fn run_command<T>(
        &mut self,
        command: impl AsyncFnOnce(&mut PubSubSink) -> Result<T, redis::RedisError>,
    ) -> Result<(), BackendError> {
        let Some(PubSubConnection { sink, endpoint, .. }) = &mut self.pubsub else { return Ok(()) };

        match self.connection.while_current(endpoint, self.confirm_timeout, command(sink)).await {
            Some(Ok(_)) => Ok(()),
            Some(Err(error)) => Err(backend_error(WHAT, endpoint, error, Idempotency::ReadOnly)),
            None => {
                let message = format!("{WHAT}: Redis at {endpoint} did not answer in time");
                Err(BackendError::new(ErrorClass::Unanswered.kind(Idempotency::ReadOnly), message))
            }
        }
    }
}

impl Subscriber for RedisSubscriber {
    type Message = Vec<u8>;

    async fn connect(&mut self) -> Result<(), BackendError> {
        let (subscriber, endpoint) = self.connection.open_subscriber().await?;
        let (sink, messages) = subscriber.split();
        let check_at = Instant::now() + self.confirm_timeout * 2;
        self.pubsub = Some(PubSubConnection { sink, messages, endpoint, check_at });
        Ok(())
    }

    fn disconnect(&mut self) {
        self.pubsub = None;
    }

    async fn subscribe(&mut self, channels: &[String]) -> Result<(), BackendError> {
        self.run_command(async |sink| sink.subscribe(channels).await).await
    }

    async fn unsubscribe(&mut self, channels: &[String]) -> Result<(), BackendError> {
        self.run_command(async |sink| sink.unsubscribe(channels).await).await
    }

    async fn next(&mut self) -> SubscriberEvent<Vec<u8>> {
        let Some(pubsub) = &mut self.pubsub else { return SubscriberEvent::Disconnected };

        tokio::select! {
            () = self.connection.wait_server_changed(&pubsub.endpoint) => SubscriberEvent::ServerChanged,
            message = pubsub.messages.next() => match message {
                Some(message) => SubscriberEvent::Message {
                    channel: message.get_channel_name().to_owned(),
                    message: message.get_payload_bytes().to_vec(),
                },
                None => SubscriberEvent::Disconnected,
            },
            () = sleep_until(pubsub.check_at) => SubscriberEvent::Idle,
        }
    }

    async fn check(&mut self) -> Result<(), BackendError> {
        self.run_command(async |sink| sink.ping::<Value>().await).await?;

        if let Some(pubsub) = &mut self.pubsub {
            pubsub.check_at = Instant::now() + self.confirm_timeout * 2;
        }
        Ok(())
    }
}
