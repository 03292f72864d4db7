//! A session's subscriptions on a shared connection, for services that publish changes on channels.
//!
//! # Implementation
//!
//! 1. A single task owns the connection and the channel table. [`Subscriptions`] sends it commands
//!    to subscribe. A dropped [`Subscription`] closes its receiver and sends a command with its
//!    channel's name. The task unsubscribes if the channel has no open receiver left.
//! 2. The connection only exists while there are subscriptions. The task connects, subscribes to
//!    all channels and sends each subscription a [`Resync`](WatchEvent::Resync), because earlier
//!    messages are lost. From then on it forwards messages in order. If the connection breaks, all
//!    subscriptions end with [`Interrupted`](WatchEvent::Interrupted) and their owners resubscribe,
//!    [waiters first](super::WatchPacer). The backoff keeps growing as long as connections are
//!    short-lived.
//! 3. Queued commands run in batches, so a new subscription does not wait a round trip for each
//!    earlier command. A batch unsubscribes first and subscribes second, so a channel that was
//!    dropped and added again ends up subscribed. The connection buffers messages meanwhile.
//! 4. If the service rejects a batch, the task retries each channel individually and ends the
//!    subscriptions to any that are rejected. Any other failure closes the connection and notifies
//!    `renew_now`, because the session's connection may be broken too.
//! 5. The task is only dropped with its session or runtime, which ends all subscriptions.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::Stream;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};

use super::WatchEvent;
use crate::contract::backend_error::BackendError;
use crate::util::environment::Backoff;

/// Channels per request. Limited because a backend may send its renewals on the same connection.
const MAX_BATCH_SIZE: usize = 100;

const FIRST_RECONNECT_DELAY: Duration = Duration::from_millis(10);
const MAX_RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// How long a connection must stay up for the backoff to be reset.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(2);

/// The connection that a backend uses for subscriptions. Its methods are never called concurrently.
///
/// # Errors
/// A transient error triggers a reconnect. If `connect` fails with a permanent error, every
/// subscription receives [`Denied`](WatchEvent::Denied). If a `subscribe` call for a single channel
/// fails with a permanent error, only that channel's subscriptions receive `Denied`.
pub trait Subscriber: Send + 'static {
    /// The type of published messages.
    type Message: Clone + Send + 'static;

    /// Opens a connection without subscriptions.
    fn connect(&mut self) -> impl Future<Output = Result<(), BackendError>> + Send;

    /// Closes the connection, which ends its subscriptions.
    fn disconnect(&mut self) {}

    /// Subscribes to all `channels`. The list is never empty. It can contain duplicates and
    /// channels that are already subscribed.
    fn subscribe(&mut self, channels: &[String]) -> impl Future<Output = Result<(), BackendError>> + Send;

    /// Unsubscribes from all `channels`. The list is never empty. It can contain channels that are
    /// not subscribed.
    fn unsubscribe(&mut self, channels: &[String]) -> impl Future<Output = Result<(), BackendError>> + Send;

    /// Waits for the next message.
    ///
    /// # Cancel safety
    /// Dropping the future loses no message.
    fn next(&mut self) -> impl Future<Output = SubscriberEvent<Self::Message>> + Send;

    /// Checks that the service is still responding after a [`SubscriberEvent::Idle`].
    fn check(&mut self) -> impl Future<Output = Result<(), BackendError>> + Send {
        std::future::ready(Ok(()))
    }
}

/// An event from a [`Subscriber`].
#[derive(Debug)]
pub enum SubscriberEvent<M> {
    /// A message.
    Message {
        /// The channel that the message was published on.
        channel: String,
        /// The published message.
        message: M,
    },
    /// The connection has been silent for long enough that it should be checked.
    Idle,
    /// The connection was lost.
    Disconnected,
    /// The session moved to another server, so this connection may miss changes.
    ServerChanged,
}

/// A stream of a channel's events. The stream ends when either the connection or the session ends.
#[derive(Debug)]
pub struct Subscription<M> {
    channel: String,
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
        self.events.close();

        let channel = std::mem::take(&mut self.channel);
        // If the task has ended, there is nothing to unsubscribe.
        let _ = self.commands.send(SubscriptionCommand::RemoveClosed(channel));
    }
}

#[derive(Debug)]
enum SubscriptionCommand<M> {
    Add(String, EventSender<M>),
    RemoveClosed(String),
}

/// The task's end of a [`Subscription`].
type EventSender<M> = mpsc::UnboundedSender<WatchEvent<M>>;

/// A cheaply cloneable handle for creating a session's subscriptions.
#[derive(Debug, Clone)]
pub struct Subscriptions<M> {
    commands: mpsc::UnboundedSender<SubscriptionCommand<M>>,
}

impl<M: Clone + Send + 'static> Subscriptions<M> {
    /// Returns a handle and the background task that serves it. The backend must spawn that task as
    /// one of the session's tasks. `renew_now` is notified when the connection breaks.
    pub fn new(
        subscriber: impl Subscriber<Message = M>,
        renew_now: Arc<Notify>,
    ) -> (Self, impl Future<Output = ()> + Send) {
        let (commands, received) = mpsc::unbounded_channel();
        let task = SubscriptionTask { subscriber, renew_now, commands: received, readers: HashMap::new() };
        (Self { commands }, task.run())
    }

    /// Subscribes to a channel. The outcome, either [`Resync`](WatchEvent::Resync) or
    /// [`Denied`](WatchEvent::Denied), is sent to the new subscription and to any existing
    /// subscriptions to the same channel.
    pub fn subscribe(&self, channel: String) -> Subscription<M> {
        let (reader, events) = mpsc::unbounded_channel();
        // If the task is gone, the subscription ends immediately.
        let _ = self.commands.send(SubscriptionCommand::Add(channel.clone(), reader));
        Subscription { channel, events, commands: self.commands.clone() }
    }
}

struct SubscriptionTask<S: Subscriber> {
    subscriber: S,
    renew_now: Arc<Notify>,
    commands: mpsc::UnboundedReceiver<SubscriptionCommand<S::Message>>,
    /// The readers of each channel.
    readers: HashMap<String, Vec<EventSender<S::Message>>>,
}

enum DisconnectReason {
    /// There are no subscriptions.
    Unused,
    Broken,
    ServerChanged,
    SessionEnded,
}

/// The subscription changes to send on an open connection for a batch of commands.
#[derive(Default)]
struct ChannelChanges {
    unsubscribe: Vec<String>,
    subscribe: Vec<String>,
}

impl<S: Subscriber> SubscriptionTask<S> {
    async fn run(mut self) {
        let new_backoff = || Backoff::new(FIRST_RECONNECT_DELAY, MAX_RECONNECT_DELAY);
        let mut backoff = new_backoff();

        loop {
            while self.readers.is_empty() {
                let Some(command) = self.commands.recv().await else { return };
                self.update_readers([command]);
            }

            let end = match self.open().await {
                Ok(()) => {
                    let opened_at = Instant::now();
                    let end = self.serve().await;
                    if matches!(end, DisconnectReason::Unused) || opened_at.elapsed() >= BACKOFF_RESET_AFTER {
                        backoff = new_backoff();
                    }

                    for reader in self.readers.drain().flat_map(|(_, readers)| readers) {
                        let _ = reader.send(WatchEvent::Interrupted);
                    }
                    end
                }
                Err(error) if error.is_transient() => DisconnectReason::Broken,
                Err(error) => {
                    let channels: Vec<String> = self.readers.keys().cloned().collect();
                    for channel in &channels {
                        self.send_denied(channel, &error);
                    }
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
            self.update_readers([command]);
        }

        let channels: Vec<String> = self.readers.keys().cloned().collect();
        self.subscribe(&channels).await
    }

    async fn serve(&mut self) -> DisconnectReason {
        let mut batch = Vec::new();
        while !self.readers.is_empty() {
            let handled = tokio::select! {
                event = self.subscriber.next() => match event {
                    SubscriberEvent::Message { channel, message } => {
                        for reader in self.readers.get(&channel).into_iter().flatten() {
                            let _ = reader.send(WatchEvent::Changed(message.clone()));
                        }
                        Ok(())
                    }
                    SubscriberEvent::Idle => self.subscriber.check().await,
                    SubscriberEvent::Disconnected => return DisconnectReason::Broken,
                    SubscriberEvent::ServerChanged => return DisconnectReason::ServerChanged,
                },
                count = self.commands.recv_many(&mut batch, MAX_BATCH_SIZE) => match count {
                    0 => return DisconnectReason::SessionEnded,
                    _ => self.execute_commands(std::mem::take(&mut batch)).await,
                },
            };

            if handled.is_err() {
                return DisconnectReason::Broken;
            }
        }

        DisconnectReason::Unused
    }

    /// Executes commands on the open connection.
    async fn execute_commands(
        &mut self,
        commands: Vec<SubscriptionCommand<S::Message>>,
    ) -> Result<(), BackendError> {
        let changes = self.update_readers(commands);
        if !changes.unsubscribe.is_empty() {
            self.subscriber.unsubscribe(&changes.unsubscribe).await?;
        }

        self.subscribe(&changes.subscribe).await
    }

    /// Subscribes, and sends each reader `Resync` or `Denied`. Fails only with a transient error.
    async fn subscribe(&mut self, channels: &[String]) -> Result<(), BackendError> {
        let mut batches: VecDeque<&[String]> = channels.chunks(MAX_BATCH_SIZE).collect();
        while let Some(batch) = batches.pop_front() {
            match self.subscriber.subscribe(batch).await {
                Ok(()) => {
                    for reader in batch.iter().filter_map(|channel| self.readers.get(channel)).flatten() {
                        let _ = reader.send(WatchEvent::Resync);
                    }
                }
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => match batch {
                    [channel] => self.send_denied(channel, &error),
                    // The error does not say which channel was refused.
                    _ => batches.extend(batch.chunks(1)),
                },
            }
        }

        Ok(())
    }

    fn update_readers(
        &mut self,
        commands: impl IntoIterator<Item = SubscriptionCommand<S::Message>>,
    ) -> ChannelChanges {
        let mut changes = ChannelChanges::default();
        for command in commands {
            match command {
                SubscriptionCommand::Add(channel, reader) => {
                    self.readers.entry(channel.clone()).or_default().push(reader);
                    changes.subscribe.push(channel);
                }
                SubscriptionCommand::RemoveClosed(channel) => {
                    let Some(readers) = self.readers.get_mut(&channel) else { continue };
                    readers.retain(|reader| !reader.is_closed());
                    if readers.is_empty() {
                        self.readers.remove(&channel);
                        changes.unsubscribe.push(channel);
                    }
                }
            }
        }

        changes.subscribe.retain(|channel| self.readers.contains_key(channel));
        changes
    }

    fn send_denied(&mut self, channel: &str, error: &BackendError) {
        let Some(readers) = self.readers.remove(channel) else { return };
        for reader in readers {
            let _ = reader.send(WatchEvent::Denied(error.duplicate()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::collections::BTreeSet;

    use futures_util::{FutureExt, StreamExt};

    use super::*;
    use crate::contract::backend_error::BackendErrorKind;
    use crate::util::sync::Mutex;

    /// A subscriber that accepts every channel except `secret`.
    #[derive(Clone, Default)]
    struct Recorder {
        channels: Arc<Mutex<BTreeSet<String>>>,
        requests: Arc<Mutex<usize>>,
        /// The error for the next connection attempt.
        connect_error: Option<BackendErrorKind>,
    }

    impl Subscriber for Recorder {
        type Message = ();

        async fn connect(&mut self) -> Result<(), BackendError> {
            match self.connect_error.take() {
                Some(kind) => Err(BackendError::new(kind, "refused")),
                None => Ok(()),
            }
        }

        async fn subscribe(&mut self, channels: &[String]) -> Result<(), BackendError> {
            if channels.iter().any(|channel| channel == "secret") {
                return Err(BackendError::new(BackendErrorKind::PermissionDenied, "refused"));
            }

            self.channels.lock().extend(channels.iter().cloned());
            *self.requests.lock() += 1;
            Ok(())
        }

        async fn unsubscribe(&mut self, channels: &[String]) -> Result<(), BackendError> {
            self.channels.lock().retain(|channel| !channels.contains(channel));
            *self.requests.lock() += 1;
            Ok(())
        }

        async fn next(&mut self) -> SubscriberEvent<()> {
            std::future::pending().await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejected_connection_only_fails_the_existing_subscriptions() {
        let recorder =
            Recorder { connect_error: Some(BackendErrorKind::Unauthenticated), ..Recorder::default() };
        let (subscriptions, task) = Subscriptions::new(recorder, Arc::default());
        tokio::spawn(task);

        let mut existing = subscriptions.subscribe("a".to_owned());
        assert_matches!(existing.next().await, Some(WatchEvent::Denied(_)));

        let mut later = subscriptions.subscribe("a".to_owned());
        assert_matches!(later.next().await, Some(WatchEvent::Resync));
    }

    #[tokio::test(start_paused = true)]
    async fn subscriptions_are_batched_but_fail_independently() {
        let recorder = Recorder::default();
        let (subscriptions, task) = Subscriptions::new(recorder.clone(), Arc::default());
        tokio::spawn(task);
        let subscribe = |channel: &str| subscriptions.subscribe(channel.to_owned());
        let until_idle = || sleep(Duration::from_secs(1));

        let mut kept = subscribe("kept");
        let again = subscribe("again");
        let mut secret = subscribe("secret");
        assert_matches!(kept.next().await, Some(WatchEvent::Resync));
        assert_matches!(secret.next().await, Some(WatchEvent::Denied(_)));

        drop((again, subscribe("kept"), subscribe("brief")));
        let mut again = subscribe("again");
        let mut secret = subscribe("secret");
        until_idle().await;
        assert_matches!(again.next().now_or_never(), Some(Some(WatchEvent::Resync)));
        assert_matches!(secret.next().now_or_never(), Some(Some(WatchEvent::Denied(_))));

        *recorder.requests.lock() = 0;
        let many: Vec<_> = (0..10 * MAX_BATCH_SIZE).map(|number| subscribe(&number.to_string())).collect();
        until_idle().await;
        drop(many);
        until_idle().await;

        assert_eq!(*recorder.requests.lock(), 2 * 10);
        assert!(recorder.channels.lock().iter().eq(["again", "kept"]));
    }
}
