//! The changes that reach a session, merged from notifications and from replies.
//!
//! A *channel* is a path prefixed with a letter: `w` for all changes to the path, or `o` for the
//! session's own entries and their predecessors. The server notifies an `o` channel only of two
//! events: one of the session's entries has become first, or another session has changed one of
//! them. The replies to the session's enqueues and withdrawals supply the remaining changes, which
//! therefore don't need a `NOTIFY`.
//!
//! # Implementation
//!
//! Notifications and replies arrive on different connections, in any order.
//!
//! 1. Replies are in order, because a single task sends the [batches](crate::store::batcher).
//! 2. A *late* notification is harmless. An entry that has become first stays first, and the queue
//!    replica ignores the line if the entry is gone. The other kind of event only triggers a
//!    reload.
//! 3. An *early* notification would be ignored, or overwritten by the older reply. To prevent that,
//!    the notifications for the paths of a batch are [held](Inbox::hold) until its reply is
//!    delivered.
//! 4. Lines for a channel without a subscription are dropped. A new subscription loads a snapshot.
//! 5. Reconnecting may lead to a server that was restored and is reusing revisions. For that
//!    reason, notifications from earlier connections are dropped, and the reply to an earlier batch
//!    only triggers a reload.

use std::collections::HashSet;

use leasehold_core::backend::KeyPath;
use leasehold_core::backend::sync::Mutex;
use tokio::sync::mpsc;

/// The line that makes the local replica of a queue or register load a snapshot.
pub(crate) const RELOAD: &str = "!";

/// Returns the channel for all changes to a queue or register.
pub(crate) fn watch_channel(path: &KeyPath) -> String {
    format!("w{path}")
}

/// Returns the channel for the session's own entries in a queue.
pub(crate) fn owner_channel(queue: &KeyPath) -> String {
    format!("o{queue}")
}

/// Returns the path of a [`watch_channel`].
pub(crate) fn watched_path(channel: &str) -> Option<&str> {
    channel.strip_prefix('w')
}

/// A channel, and lines that must be applied together.
pub(crate) type Message = (String, String);

#[derive(Default)]
pub(crate) struct Inbox(Mutex<InboxState>);

#[derive(Default)]
struct InboxState {
    /// The generation of the listening connection, and the subscriber's queue.
    subscriber: Option<(u64, mpsc::UnboundedSender<Message>)>,
    channels: HashSet<String>,
    batch: Option<Batch>,
}

struct Batch {
    channels: Vec<String>,
    held: Vec<Message>,
    /// `true` if the subscriber has reconnected since the batch was sent.
    is_outdated: bool,
}

impl InboxState {
    fn send(&self, channel: String, lines: impl FnOnce() -> String) {
        if let Some((_, subscriber)) = &self.subscriber
            && self.channels.contains(&channel)
        {
            // The subscriber exits when the session ends.
            let _ = subscriber.send((channel, lines()));
        }
    }
}

impl Inbox {
    /// Cancels all subscriptions and returns the message queue for the given connection generation.
    pub(crate) fn reset(&self, generation: u64) -> mpsc::UnboundedReceiver<Message> {
        let (sender, receiver) = mpsc::unbounded_channel();

        let mut state = self.0.lock();
        state.subscriber = Some((generation, sender));
        state.channels.clear();
        if let Some(batch) = &mut state.batch {
            batch.held.clear();
            batch.is_outdated = true;
        }
        receiver
    }

    pub(crate) fn subscribe(&self, channels: &[String]) {
        self.0.lock().channels.extend(channels.iter().cloned());
    }

    /// Returns `true` if a subscription remains.
    pub(crate) fn unsubscribe(&self, channels: &[String]) -> bool {
        let mut state = self.0.lock();
        for channel in channels {
            state.channels.remove(channel);
        }
        !state.channels.is_empty()
    }

    /// Delivers or holds a notification from the connection of this generation.
    pub(crate) fn deliver(&self, generation: u64, payload: &str) {
        let Some((channel, line)) = payload.split_once(' ') else { return };

        let mut state = self.0.lock();
        if state.subscriber.as_ref().is_none_or(|(listening, _)| *listening != generation) {
            return;
        }

        match &mut state.batch {
            Some(batch) if batch.channels.iter().any(|held| held == channel) => {
                batch.held.push((channel.to_owned(), line.to_owned()));
            }
            _ => state.send(channel.to_owned(), || line.to_owned()),
        }
    }

    /// Sends a line to a channel, as if from the server.
    pub(crate) fn send(&self, channel: String, line: &str) {
        self.0.lock().send(channel, || line.to_owned());
    }

    /// Holds the notifications for the channels of a batch, until [`Inbox::release`].
    pub(crate) fn hold(&self, channels: Vec<String>) {
        self.0.lock().batch = Some(Batch { channels, held: Vec::new(), is_outdated: false });
    }

    /// Delivers the reply's lines for each held channel, and then the held notifications.
    pub(crate) fn release(&self, lines_at: impl Fn(usize) -> String) {
        let mut state = self.0.lock();
        let Some(Batch { channels, held, is_outdated }) = state.batch.take() else { return };

        for (at, channel) in channels.into_iter().enumerate() {
            state.send(channel, || if is_outdated { RELOAD.to_owned() } else { lines_at(at) });
        }

        for (channel, line) in held {
            state.send(channel, || line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(messages: &mut mpsc::UnboundedReceiver<Message>) -> Vec<String> {
        std::iter::from_fn(|| messages.try_recv().ok())
            .map(|(channel, lines)| format!("{channel} {lines}"))
            .collect()
    }

    #[test]
    fn an_early_notification_is_delivered_after_the_reply() {
        let inbox = Inbox::default();
        let mut messages = inbox.reset(1);
        inbox.subscribe(&["oa".into(), "ob".into()]);

        inbox.hold(vec!["oa".into(), "oc".into()]);
        for payload in ["oa first", "ob unrelated", "oc not subscribed"] {
            inbox.deliver(1, payload);
        }
        inbox.release(|at| format!("reply {at}"));

        assert_eq!(received(&mut messages), ["ob unrelated", "oa reply 0", "oa first"]);
    }

    #[test]
    fn notifications_from_before_a_reconnect_are_discarded() {
        let inbox = Inbox::default();
        drop(inbox.reset(1));
        inbox.hold(vec!["oa".into()]);
        inbox.deliver(1, "oa held");

        let mut messages = inbox.reset(2);
        inbox.subscribe(&["oa".into()]);
        inbox.release(|_| "reply".into());
        inbox.deliver(1, "oa late");

        assert_eq!(received(&mut messages), ["oa !"]);
    }
}
