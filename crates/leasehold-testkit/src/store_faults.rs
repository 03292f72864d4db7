//! Simulated network faults for a [`Store`] that has no network, such as an embedded database.
//!
//! An embedded database accesses its file directly, so there is no connection for a proxy to
//! disrupt. Instead, have your test service wrap the store with [`StoreFaults`]. The test cases
//! that involve lost and late replies can then run against your real store.
//!
//! # Implementation
//!
//! 1. Each request checks for faults twice: before it reaches the store and after the store
//!    replies. Dropping the future drops the underlying request.
//! 2. Calling `cut` makes the session attempt a renewal immediately. A later call to `heal` looks
//!    like a reconnection to the session.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use leasehold_core::backend::Idempotency::{AtMostOnce, ReadOnly};
use leasehold_core::backend::replica::{EntryChange, RegisterState, WatchEvent};
use leasehold_core::backend::store::{
    EnqueueReply, EntryRevision, LoadedQueue, NewSession, ReplicaScope, Request, Store, UpdateReply,
};
use leasehold_core::backend::{
    AttemptId, BackendError, BackendErrorKind, BatchAnswer, BatchRead, DeleteOutcome, EnqueueStatus, Entry,
    Finding, Fingerprint, Followed, GrantConfirmation, Idempotency, KeyKind, KeyPage, KeyPath, Mode,
    NewEntry, OwnEntry, RegisterWrite, RegisterWriteOutcome, ReportRegisters, Session, SessionOptions,
    UpdateEntry, VersionedValue,
};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

#[derive(Debug, Clone, Copy, Default)]
struct Faults {
    is_cut: bool,
    drops_replies: bool,
    holds_replies: bool,
    drops_notifications: bool,
}

/// A handle that turns faults on and off for the stores it wraps.
///
/// Its methods correspond to the [`TestService`](crate::contract::TestService) methods of the same
/// name. Clones control the same stores.
#[derive(Debug, Clone, Default)]
pub struct StoreFaults(watch::Sender<Faults>);

impl StoreFaults {
    /// Wraps `store` so that this handle can inject faults into it.
    pub fn wrap<S: Store>(&self, store: S, options: &SessionOptions, session: &NewSession) -> FaultyStore<S> {
        let request_timeout = options.request_timeout;
        let renew_now = session.renew_now.clone();
        FaultyStore { store, faults: self.clone(), request_timeout, renew_now }
    }

    /// Rejects all requests.
    pub fn cut(&self) {
        self.0.send_modify(|faults| faults.is_cut = true);
    }

    /// Lets requests take effect but drops their replies. The reply to an affected request is
    /// dropped even if it arrives after you call [`heal`](Self::heal).
    pub fn cut_replies(&self) {
        self.0.send_modify(|faults| faults.drops_replies = true);
    }

    /// Holds back the replies to writes until you call [`heal`](Self::heal) or the request times
    /// out.
    pub fn hold_replies(&self) {
        self.0.send_modify(|faults| faults.holds_replies = true);
    }

    /// Drops all but the first event of every watch.
    pub fn drop_notifications(&self) {
        self.0.send_modify(|faults| faults.drops_notifications = true);
    }

    /// Clears all faults.
    pub fn heal(&self) {
        self.0.send_replace(Faults::default());
    }

    async fn wait_for(&self, condition: impl Fn(&Faults) -> bool) {
        // The sender is in `self`, so the channel cannot close.
        let _ = self.0.subscribe().wait_for(condition).await;
    }
}

/// A store wrapper that injects the faults enabled through [`StoreFaults`].
#[derive(Debug)]
pub struct FaultyStore<S> {
    store: S,
    faults: StoreFaults,
    request_timeout: Duration,
    renew_now: Arc<Notify>,
}

impl<S: Store> FaultyStore<S> {
    async fn send<T: Send>(&self, effect: Idempotency, request: impl Request<T>) -> Result<T, BackendError> {
        let before = *self.faults.0.borrow();
        if before.is_cut {
            return Err(BackendError::new(BackendErrorKind::Unavailable, "the test has cut the store off"));
        }
        let replied = async {
            let reply = request.await;
            self.faults.wait_for(|faults| effect == ReadOnly || !faults.holds_replies).await;
            let Faults { is_cut, drops_replies, .. } = *self.faults.0.borrow();
            (!is_cut && !drops_replies && !before.drops_replies).then_some(reply)
        };
        let reply = timeout(self.request_timeout, replied).await.ok().flatten();
        reply.unwrap_or_else(|| {
            Err(BackendError::new(effect.no_response_kind(), "the test has lost the reply"))
        })
    }

    fn filter<T: Send>(
        &self,
        events: impl Stream<Item = WatchEvent<T>> + Send,
    ) -> impl Stream<Item = WatchEvent<T>> + Send {
        let mut is_first = true;
        events.filter(move |_| {
            ready(std::mem::take(&mut is_first) || !self.faults.0.borrow().drops_notifications)
        })
    }
}

/// Implements the requests that only pass through [`FaultyStore::send`].
macro_rules! forward {
    ($($effect:ident $name:ident($($argument:ident: $type:ty),*) -> $reply:ty;)*) => {$(
        async fn $name(&self, $($argument: $type),*) -> Result<$reply, BackendError> {
            self.send($effect, async { self.store.$name($($argument),*).await }).await
        }
    )*};
}

#[warn(clippy::missing_trait_methods)]
impl<S: Store> Store for FaultyStore<S> {
    const NAME: &'static str = S::NAME;

    forward! {
        ReadOnly open() -> ();
        ReadOnly renew() -> ();
        AtMostOnce close() -> ();
        ReadOnly sweep(is_awaited: bool) -> Option<Duration>;
        AtMostOnce enqueue(queue: &KeyPath, entry: &NewEntry) -> EnqueueReply;
        AtMostOnce withdraw(queue: &KeyPath, attempt: AttemptId, status: EnqueueStatus) -> Option<EntryRevision>;
        AtMostOnce update_entry(queue: &KeyPath, change: &UpdateEntry) -> UpdateReply;
        ReadOnly entry(queue: &KeyPath, attempt: AttemptId) -> Option<Entry>;
        ReadOnly entries(queue: &KeyPath) -> Vec<Entry>;
        ReadOnly load_queue(queue: &KeyPath, scope: ReplicaScope) -> LoadedQueue;
        ReadOnly queues(kind: KeyKind, prefix: &str) -> Vec<String>;
        ReadOnly own_entries() -> Vec<OwnEntry>;
        ReadOnly read(register: &KeyPath) -> Option<VersionedValue>;
        ReadOnly read_batch(reads: &[BatchRead]) -> Vec<Option<BatchAnswer>>;
        ReadOnly register_matches(register: &KeyPath, seen: &Fingerprint) -> bool;
        AtMostOnce write(register: &KeyPath, write: RegisterWrite) -> RegisterWriteOutcome;
        AtMostOnce delete(register: &KeyPath, version: u64) -> DeleteOutcome;
        ReadOnly register_keys(kind: KeyKind, page: KeyPage) -> Vec<Vec<u8>>;
        ReadOnly load_register(register: &KeyPath) -> RegisterState;
    }

    async fn wait_reconnected(&self) {
        let cut_and_healed = async {
            self.faults.wait_for(|faults| faults.is_cut).await;
            self.renew_now.notify_one();
            self.faults.wait_for(|faults| !faults.is_cut).await;
        };
        tokio::select! {
            () = cut_and_healed => {}
            () = self.store.wait_reconnected() => {}
        }
    }

    async fn follow_registers(
        &self,
        session: &dyn Session,
        followed: Followed<'_>,
        report: ReportRegisters<'_>,
    ) -> Result<(), BackendError> {
        self.store.follow_registers(session, followed, report).await
    }

    async fn reload(&self) {
        self.store.reload().await;
    }

    fn pending_expiry(&self, queue: &KeyPath, mode: Mode) -> Option<Duration> {
        self.store.pending_expiry(queue, mode)
    }

    fn warnings(&self) -> Vec<Finding> {
        self.store.warnings()
    }

    fn needs_polling(&self) -> bool {
        self.store.needs_polling()
    }

    fn watch_queue(
        &self,
        queue: &KeyPath,
        scope: ReplicaScope,
    ) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> + Send {
        self.filter(self.store.watch_queue(queue, scope))
    }

    fn watch_register(
        &self,
        register: &KeyPath,
    ) -> impl Stream<Item = WatchEvent<Vec<RegisterState>>> + Send {
        self.filter(self.store.watch_register(register))
    }

    fn confirm_grant<'a>(&'a self, queue: &'a KeyPath, attempt: AttemptId) -> Option<GrantConfirmation<'a>> {
        Some(Box::pin(self.send(ReadOnly, self.store.confirm_grant(queue, attempt)?)))
    }
}
