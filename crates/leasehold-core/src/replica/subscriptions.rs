//! A session's subscriptions on a shared connection, for services that publish changes on channels.
//!
//! # Implementation
//!
//! 1. A single task owns the connection and the channel table. [`Subscriptions`] sends it commands
//!    to subscribe. A dropped [`Subscription`] unsubscribes through the same command queue.
//! 2. The connection exists only while there are subscriptions. The task connects, subscribes to
//!    all channels, and sends each subscription a [`Resync`](WatchEvent::Resync), because earlier
//!    messages are lost. Then it forwards messages in order. If the connection breaks, the task
//!    starts again. So every gap is followed by a `Resync`.
//! 3. A new subscription is added to the open connection, which buffers messages meanwhile.
//! 4. If the service refuses a channel, its subscriptions end. Any other failure closes the
//!    connection and notifies `renew_now`, because the session's connection may be broken too.
//! 5. The task is dropped only with its session or runtime. Then the subscriptions end.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::Stream;
use tokio::sync::{Notify, mpsc};
use tokio::time::sleep;

use super::WatchEvent;
use crate::contract::backend_error::BackendError;
use crate::util::environment::Backoff;

/// A backend's connection for subscriptions. Its methods are never called concurrently.
///
/// # Errors
/// A transient error causes a reconnect. A permanent error denies the affected channels.
pub trait Subscriber: Send + 'static {
    /// The type of published messages.
    type Message: Clone + Send + 'static;

    /// Opens a connection without subscriptions.
    fn connect(&mut self) -> impl Future<Output = Result<(), BackendError>> + Send;

    /// Closes the connection, which ends its subscriptions.
    fn disconnect(&mut self) {}

    /// Subscribes to more channels.
    fn subscribe(&mut self, channels: &[String]) -> impl Future<Output = Result<(), BackendError>> + Send;

    /// Ends the subscription to a channel.
    fn unsubscribe(&mut self, channel: &str) -> impl Future<Output = Result<(), BackendError>> + Send;

    /// Waits for the next message.
    ///
    /// # Cancel safety
    /// Dropping the future loses no message.
    fn next(&mut self) -> impl Future<Output = SubscriberEvent<Self::Message>> + Send;

    /// Checks that the service still replies, after [`SubscriberEvent::Idle`].
    fn check(&mut self) -> impl Future<Output = Result<(), BackendError>> + Send {
        std::future::ready(Ok(()))
    }
}

/// An event from a [`Subscriber`].
#[derive(Debug)]
pub enum SubscriberEvent<M> {
    /// A message.
    Message {
        /// The channel of the message.
        channel: String,
        /// The published message.
        message: M,
    },
    /// The connection has been silent for long enough to need a check.
    Idle,
    /// The connection has broken.
    Disconnected,
    /// The session moved to another server, so this connection may miss changes.
    ServerChanged,
}

/// A stream of a channel's events, which ends with the session.
#[derive(Debug)]
pub struct Subscription<M> {
    id: u64,
    events: mpsc::UnboundedReceiver<WatchEvent<M>>,
    commands: mpsc::UnboundedSender<SubscriptionCommand<M>>,
}

impl<M> Stream for Subscription<M> {
    type Item = WatchEvent<M>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<WatchEvent<M>>> {
        self.events.poll_recv(cx)
    }
}

impl<M> Drop for Subscription<M> {
    fn drop(&mut self) {
        // If the task has ended, there is nothing to unsubscribe.
        let _ = self.commands.send(SubscriptionCommand::Remove(self.id));
    }
}

#[derive(Debug)]
enum SubscriptionCommand<M> {
    Add(String, Reader<M>),
    Remove(u64),
}

#[derive(Debug)]
struct Reader<M> {
    id: u64,
    events: mpsc::UnboundedSender<WatchEvent<M>>,
}

/// A handle for creating a session's subscriptions. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Subscriptions<M> {
    commands: mpsc::UnboundedSender<SubscriptionCommand<M>>,
    next_id: Arc<AtomicU64>,
}

impl<M: Clone + Send + 'static> Subscriptions<M> {
    /// Returns the handle and its task, which the backend must spawn with the session. `renew_now`
    /// is notified when the connection breaks.
    pub fn new(
        subscriber: impl Subscriber<Message = M>,
        renew_now: Arc<Notify>,
    ) -> (Self, impl Future<Output = ()> + Send) {
        let (commands, received) = mpsc::unbounded_channel();
        let task = SubscriptionTask { subscriber, renew_now, commands: received, readers: HashMap::new() };
        (Self { commands, next_id: Arc::default() }, task.run())
    }

    /// Subscribes to a channel.
    pub fn subscribe(&self, channel: String) -> Subscription<M> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, events) = mpsc::unbounded_channel();
        // Without the task the subscription ends at once.
        let _ = self.commands.send(SubscriptionCommand::Add(channel, Reader { id, events: sender }));
        Subscription { id, events, commands: self.commands.clone() }
    }
}

struct SubscriptionTask<S: Subscriber> {
    subscriber: S,
    renew_now: Arc<Notify>,
    commands: mpsc::UnboundedReceiver<SubscriptionCommand<S::Message>>,
    /// The readers of each channel.
    readers: HashMap<String, Vec<Reader<S::Message>>>,
}

enum DisconnectReason {
    /// There are no subscriptions.
    Unused,
    Broken,
    ServerChanged,
    SessionEnded,
}

/// The action a command requires on an open connection.
enum ChannelAction {
    Nothing,
    AlreadySubscribed(String),
    Subscribe(String),
    Unsubscribe(String),
}

impl<S: Subscriber> SubscriptionTask<S> {
    async fn run(mut self) {
        let new_backoff = || Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
        let mut backoff = new_backoff();
        loop {
            while self.readers.is_empty() {
                match self.commands.recv().await {
                    Some(command) => drop(self.update_readers(command)),
                    None => return,
                }
            }
            let end = match self.open().await {
                Ok(()) => {
                    backoff = new_backoff();
                    self.serve().await
                }
                Err(error) if error.is_transient() => DisconnectReason::Broken,
                Err(error) => {
                    let channels: Vec<String> = self.readers.keys().cloned().collect();
                    channels.iter().for_each(|channel| self.send_denied(channel, &error));
                    DisconnectReason::Unused
                }
            };
            self.subscriber.disconnect();
            match end {
                DisconnectReason::Unused | DisconnectReason::ServerChanged => {}
                DisconnectReason::Broken => {
                    self.renew_now.notify_one();
                    sleep(backoff.next_delay()).await;
                }
                DisconnectReason::SessionEnded => return,
            }
        }
    }

    /// Connects and subscribes to all channels.
    async fn open(&mut self) -> Result<(), BackendError> {
        self.subscriber.connect().await?;
        // Apply the commands that arrived while connecting.
        while let Ok(command) = self.commands.try_recv() {
            self.update_readers(command);
        }
        let channels: Vec<String> = self.readers.keys().cloned().collect();
        if !channels.is_empty() {
            self.subscriber.subscribe(&channels).await?;
        }
        for reader in self.readers.values().flatten() {
            let _ = reader.events.send(WatchEvent::Resync);
        }
        Ok(())
    }

    async fn serve(&mut self) -> DisconnectReason {
        while !self.readers.is_empty() {
            let done = tokio::select! {
                event = self.subscriber.next() => match event {
                    SubscriberEvent::Message { channel, message } => {
                        for reader in self.readers.get(&channel).into_iter().flatten() {
                            let _ = reader.events.send(WatchEvent::Changed(message.clone()));
                        }
                        Ok(())
                    }
                    SubscriberEvent::Idle => self.subscriber.check().await,
                    SubscriberEvent::Disconnected => return DisconnectReason::Broken,
                    SubscriberEvent::ServerChanged => return DisconnectReason::ServerChanged,
                },
                command = self.commands.recv() => match command {
                    Some(command) => self.execute_command(command).await,
                    None => return DisconnectReason::SessionEnded,
                },
            };
            if done.is_err() {
                return DisconnectReason::Broken;
            }
        }
        DisconnectReason::Unused
    }

    /// Executes a command on the open connection.
    async fn execute_command(
        &mut self,
        command: SubscriptionCommand<S::Message>,
    ) -> Result<(), BackendError> {
        match self.update_readers(command) {
            ChannelAction::Nothing => {}
            ChannelAction::AlreadySubscribed(channel) => self.send_resync(&channel),
            ChannelAction::Subscribe(channel) => {
                match self.subscriber.subscribe(std::slice::from_ref(&channel)).await {
                    Ok(()) => self.send_resync(&channel),
                    Err(error) if error.is_transient() => return Err(error),
                    Err(error) => self.send_denied(&channel, &error),
                }
            }
            ChannelAction::Unsubscribe(channel) => self.subscriber.unsubscribe(&channel).await?,
        }
        Ok(())
    }

    fn update_readers(&mut self, command: SubscriptionCommand<S::Message>) -> ChannelAction {
        match command {
            SubscriptionCommand::Add(channel, reader) => {
                let readers = self.readers.entry(channel.clone()).or_default();
                readers.push(reader);
                if readers.len() == 1 {
                    ChannelAction::Subscribe(channel)
                } else {
                    ChannelAction::AlreadySubscribed(channel)
                }
            }
            SubscriptionCommand::Remove(id) => {
                let mut emptied = None;
                self.readers.retain(|channel, readers| {
                    readers.retain(|reader| reader.id != id);
                    if readers.is_empty() {
                        emptied = Some(channel.clone());
                    }
                    !readers.is_empty()
                });
                emptied.map_or(ChannelAction::Nothing, ChannelAction::Unsubscribe)
            }
        }
    }

    /// Sends `Resync` to the newest reader of a channel.
    fn send_resync(&self, channel: &str) {
        if let Some(reader) = self.readers.get(channel).and_then(|readers| readers.last()) {
            let _ = reader.events.send(WatchEvent::Resync);
        }
    }

    fn send_denied(&mut self, channel: &str, error: &BackendError) {
        for reader in self.readers.remove(channel).into_iter().flatten() {
            let _ = reader.events.send(WatchEvent::Denied(error.duplicate()));
        }
    }
}
