//! The key by which a session is told of its turns: followed as long as entries wait, and then removed.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Compare, CompareOp, EventType, Txn, TxnOp};
use futures_util::StreamExt;
use leasehold_core::replica::WatchEvent;
use leasehold_core::{AttemptId, BackendError};
use tokio::time::{Instant, sleep_until};

use super::{HeadWaiters, READ_QUEUE, WaiterTable};
use crate::connection::listing;
use crate::connection::watch_mux::KeyRange;
use crate::error::Idempotency;
use crate::queue::head_notify::notification::{self, EntryRef, HeadNotification};
use crate::queue::keys;

const FORWARD_NOTIFICATION: &str = "passing on a turn";
const DELETE_KEY: &str = "end of the waits in a queue";

/// How long the session's key is watched without an entry.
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
            (state.running, state.failure) = (false, Some(failure));
            state.waiters.mark_range_changed(.., wake_list);
        });
    }

    /// Listens to what the session is told, until that is in vain.
    async fn watch_notifications(&self, key: &str) -> BackendError {
        let range = KeyRange { from: key.to_owned(), to: None, with_previous: false };
        let mut subscription = self.replica_context.watch_mux.watch(range);
        loop {
            match subscription.next().await {
                Some(WatchEvent::Resync) => self.update_state(WaiterTable::invalidate_predecessors),
                Some(WatchEvent::Changed(response)) => {
                    for event in response.events() {
                        let Some(kv) = event.kv() else { continue };
                        self.update_key_revision(event.event_type(), kv.mod_revision());
                        if let Some(notification) = notification::decode(kv.value()) {
                            self.handle_notification(notification).await;
                        }
                    }
                }
                Some(WatchEvent::Denied(error)) => return error,
                None => return BackendError::session_ended(READ_QUEUE),
            }
        }
    }

    /// The session's key has changed.
    fn update_key_revision(&self, event: EventType, revision: i64) {
        let mut state = self.state.lock();
        state.key_revision = match event {
            EventType::Put => state.key_revision.max(revision),
            // One that was put since is another one.
            EventType::Delete if revision > state.key_revision => 0,
            EventType::Delete => state.key_revision,
        };
    }

    async fn handle_notification(&self, notification: HeadNotification) {
        let (mut stray, of) = (false, notification.head.attempt);
        self.update_state(|state, wake_list| stray = !state.apply_notification(notification, wake_list));
        if stray {
            // Who left in that moment has told nobody. If this fails, those behind find out by themselves.
            let _ = self.forward_notification(of).await;
        }
    }

    /// Tells whoever is at the queue's head so, now that it is not the turn of `stray`. It is as true as any turn, whoever says it.
    async fn forward_notification(&self, stray: AttemptId) -> Result<(), BackendError> {
        let listing =
            listing::list(&self.replica_context.connection, FORWARD_NOTIFICATION, self.layout.prefix())
                .await?;
        let entries = self.layout.entries(&listing);
        let Some((head, behind)) = entries.split_first() else { return Ok(()) };
        // An entry of this session that does not wait to be told sees it in the copy; else there would be no end to this.
        let is_own = head.attempt.session_nonce() == stray.session_nonce();
        if is_own && !self.state.lock().entries.contains_key(&head.attempt) {
            return Ok(());
        }
        let Some(of) = EntryRef::of(head) else { return Ok(()) };
        let behind: Vec<EntryRef> = behind.iter().filter_map(EntryRef::of).collect();
        let txn = Txn::new()
            .when([notification::entry_exists(&self.layout, of)])
            .and_then([notification::notify_op(&self.layout, of, &behind)]);
        self.request(FORWARD_NOTIFICATION, txn).await
    }

    /// Removes the session's key, unless it was used since, and the mark, if nobody is left. If that fails, they go with their sessions.
    async fn delete_notification_key(&self, key: &str, revision: i64) {
        if revision == 0 {
            return;
        }
        let layout = &self.layout;
        let unused = Compare::mod_revision(key, CompareOp::Equal, revision);
        let queue_is_empty = Compare::create_revision(layout.prefix(), CompareOp::Equal, 0);
        let queue_is_empty = queue_is_empty.with_range(keys::prefix_end(layout.prefix()));
        let clear_flag =
            Txn::new().when([queue_is_empty]).and_then([TxnOp::delete(layout.notify_flag_key(), None)]);
        let txn = Txn::new().when([unused]).and_then([TxnOp::delete(key, None), TxnOp::txn(clear_flag)]);
        let _ = self.request(DELETE_KEY, txn).await;
    }

    async fn request(&self, what: &str, txn: Txn) -> Result<(), BackendError> {
        let call = self.replica_context.connection.call(what, Idempotency::Idempotent, |server| {
            let (mut kv, txn) = (server.kv.clone(), txn.clone());
            async move { kv.txn(txn).await }
        });
        call.await.map(drop)
    }

    /// Resolves when no entry has been here for a while, and then nothing is followed any more, with the revision of the session's key.
    async fn wait_until_idle(&self) -> i64 {
        loop {
            let until = {
                let mut state = self.state.lock();
                let until = state.last_used.filter(|_| state.entries.is_empty()).map(|used| used + LINGER);
                match until {
                    Some(until) if until <= Instant::now() => {
                        state.running = false;
                        // Whoever comes from now on puts it again.
                        return std::mem::take(&mut state.key_revision);
                    }
                    Some(until) => until,
                    None => Instant::now() + LINGER,
                }
            };
            sleep_until(until).await;
        }
    }
}
