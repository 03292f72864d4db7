//! The task that watches a session's notification key while entries wait, then deletes the key.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Compare, CompareOp, EventType, Txn, TxnOp};
use futures_util::StreamExt;
use leasehold_core::backend::replica::WatchEvent;
use leasehold_core::backend::{AttemptId, BackendError};
use tokio::time::{Instant, sleep_until};

use super::{HeadWaiters, READ_QUEUE, WaiterTable};
use crate::connection::listing;
use crate::connection::watch_mux::KeyRange;
use crate::error::Idempotency;
use crate::keys;
use crate::queue::head_notify::notification::{self, EntryRef, HeadNotification};

const FORWARD_NOTIFICATION: &str = "forwarding a notification";
const DELETE_KEY: &str = "deleting a notification key";

/// How long to keep watching the key after the last entry is deleted.
const LINGER: Duration = Duration::from_secs(5);

impl HeadWaiters {
    pub(super) async fn run(self: Arc<Self>, key: String) {
        let failure = tokio::select! {
            biased;
            () = self.replica_context.closing.cancelled() => BackendError::session_ended(READ_QUEUE),
            failure = self.watch_notifications(&key) => failure,
            key_revision = self.wait_until_idle() => return self.delete_notification_key(&key, key_revision).await,
        };

        self.update_state(|state, wake_list| {
            state.running = false;
            state.failure = Some(failure);
            state.waiters.mark_range_changed(.., wake_list);
        });
    }

    /// Handles notifications until the watch fails permanently.
    async fn watch_notifications(&self, key: &str) -> BackendError {
        loop {
            let followed = self.follow_watch(key).await;
            if let Err(error) = followed {
                return error;
            }
        }
    }

    /// Waits until the session has an entry that is not known to be the head.
    async fn wait_for_waiter(&self) {
        let entry_added = self.entry_added.notified();
        let has_waiter = self.state.lock().entries.values().any(|own| !own.predecessor.is_at_head());
        if !has_waiter {
            entry_added.await;
        }
    }

    /// Opens a watch and handles notifications until it is interrupted.
    async fn follow_watch(&self, key: &str) -> Result<(), BackendError> {
        let mut turn = Some(self.replica_context.pacer.turn(self.wait_for_waiter()).await);
        let range = KeyRange { from: key.to_owned(), to: None, with_previous: false };
        let mut subscription = self.replica_context.watch_mux.watch(range);

        loop {
            match subscription.next().await {
                Some(WatchEvent::Resync) => {
                    self.update_state(WaiterTable::invalidate_predecessors);
                    drop(turn.take());
                }
                Some(WatchEvent::Changed(response)) => {
                    for event in response.events() {
                        let Some(kv) = event.kv() else { continue };
                        self.update_key_revision(event.event_type(), kv.mod_revision());
                        if let Some(notification) = notification::decode(kv.value()) {
                            self.handle_notification(notification).await;
                        }
                    }
                }
                Some(WatchEvent::Interrupted) => return Ok(()),
                Some(WatchEvent::Denied(error)) => return Err(error),
                None => return Err(BackendError::session_ended(READ_QUEUE)),
            }
        }
    }

    fn update_key_revision(&self, event: EventType, revision: i64) {
        let mut state = self.state.lock();
        state.key_revision = match event {
            EventType::Put => state.key_revision.max(revision),
            // Ignore the deletion if the key has since been rewritten.
            EventType::Delete if revision > state.key_revision => 0,
            EventType::Delete => state.key_revision,
        };
    }

    async fn handle_notification(&self, notification: HeadNotification) {
        let recipient = notification.head.attempt;
        let mut is_delivered = false;
        self.update_state(|state, wake_list| {
            is_delivered = state.apply_notification(notification, wake_list)
        });

        if !is_delivered {
            // The entry was withdrawn without notifying its successor. If forwarding fails, the
            // successors detect the deletion themselves.
            let _ = self.forward_notification(recipient).await;
        }
    }

    /// Notifies the current head instead of `stray`. The listing proves the head's position, so any
    /// session may send this notification.
    async fn forward_notification(&self, stray: AttemptId) -> Result<(), BackendError> {
        let listing =
            listing::list(&self.replica_context.connection, FORWARD_NOTIFICATION, self.layout.prefix())
                .await?;
        let entries = self.layout.entries(&listing);
        let Some((head, behind)) = entries.split_first() else { return Ok(()) };

        // An unregistered entry of this session uses the replica. Notifying it would loop forever.
        let is_own = head.attempt.session_nonce() == stray.session_nonce();
        if is_own && !self.state.lock().entries.contains_key(&head.attempt) {
            return Ok(());
        }

        let Some(head) = EntryRef::of(head) else { return Ok(()) };
        let behind: Vec<EntryRef> = behind.iter().filter_map(EntryRef::of).collect();
        let txn = Txn::new()
            .when([notification::entry_exists(&self.layout, head)])
            .and_then([notification::notify_op(&self.layout, head, &behind)]);
        self.request(FORWARD_NOTIFICATION, txn).await
    }

    /// Deletes the notification key unless it was written after `revision`, and clears the flag if
    /// the queue is empty. If this fails, both keys expire with their sessions.
    async fn delete_notification_key(&self, key: &str, revision: i64) {
        if revision == 0 {
            return;
        }

        let layout = &self.layout;
        let queue_is_empty = Compare::create_revision(layout.prefix(), CompareOp::Equal, 0);
        let queue_is_empty = queue_is_empty.with_range(keys::prefix_end(layout.prefix()));
        let clear_flag =
            Txn::new().when([queue_is_empty]).and_then([TxnOp::delete(layout.notify_flag_key(), None)]);

        let unused = Compare::mod_revision(key, CompareOp::Equal, revision);
        let txn = Txn::new().when([unused]).and_then([TxnOp::delete(key, None), TxnOp::txn(clear_flag)]);
        let _ = self.request(DELETE_KEY, txn).await;
    }

    async fn request(&self, what: &str, txn: Txn) -> Result<(), BackendError> {
        let call = self.replica_context.connection.call(what, Idempotency::Idempotent, |server| {
            let mut kv = server.kv.clone();
            let txn = txn.clone();
            async move { kv.txn(txn).await }
        });
        call.await.map(drop)
    }

    /// Waits until the table has been empty for `LINGER`, then marks the task as stopped. Returns
    /// the revision of the notification key.
    async fn wait_until_idle(&self) -> i64 {
        loop {
            let until = {
                let mut state = self.state.lock();
                if let Some(last_used) = state.last_used
                    && state.entries.is_empty()
                {
                    let idle_at = last_used + LINGER;
                    if idle_at <= Instant::now() {
                        state.running = false;
                        // The next enqueue writes the key again.
                        return std::mem::take(&mut state.key_revision);
                    }
                    idle_at
                } else {
                    Instant::now() + LINGER
                }
            };

            sleep_until(until).await;
        }
    }
}
