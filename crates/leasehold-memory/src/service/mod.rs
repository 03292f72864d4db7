//! The public handle of the service.

pub(crate) mod backup;
pub(crate) mod events;
pub(crate) mod queue_table;
mod register_table;
pub(crate) mod shared;
pub(crate) mod state;
mod undo_log;

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use leasehold_core::Coordinator;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{AttemptId, Clock, Entry, KeyPath, VersionedValue};

use self::events::{EntryEvent, RemovalReason};
use self::queue_table::QueueRecord;
use self::shared::SharedService;
use self::undo_log::UndoLog;
use crate::backend::MemoryBackend;
use crate::connection::fault::{Call, Fault};

static NAMED_SERVICES: LazyLock<Mutex<HashMap<String, MemoryService>>> = LazyLock::new(Mutex::default);

/// An in-process coordination service: sessions with a TTL, queues, registers.
///
/// Clones are cheap and refer to the same service, which lives as long as any handle, backend or
/// session. Each [`backend`](MemoryService::backend) is a separate connection, so several
/// coordinators can share a service.
///
/// A session expires exactly one TTL after its last renewal. The owner's local deadline passes
/// earlier. The minimum TTL is 100 ms.
///
/// ```
/// # mod leasehold { pub use leasehold_core::*; pub use leasehold_memory as memory; }
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use leasehold::LossReason;
/// use leasehold::memory::MemoryService;
///
/// let (service, here) = MemoryService::for_test().await;
/// let there = service.backend().connect().await?;
///
/// let guard = here.mutex("report").lock().await?;
/// let tried = there.mutex("report").try_lock().await;
/// assert_eq!(tried.unwrap_err().kind(), leasehold_core::ErrorKind::Busy);
///
/// // Simulate the expiry of the holder's session.
/// let session = here.status().borrow().session.clone().expect("it is connected");
/// assert!(service.expire_session(&session));
/// assert_eq!(guard.lost().await, LossReason::SessionEnded);
/// there.mutex("report").lock().await?.release().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct MemoryService {
    shared: Arc<SharedService>,
}

impl Default for MemoryService {
    fn default() -> Self {
        Self::new()
    }
}

impl MemoryService {
    /// Creates an independent service that uses [`Clock::system`].
    pub fn new() -> Self {
        Self::with_name_and_clock(String::new(), Clock::system())
    }

    /// Creates an independent service on the current Tokio runtime's clock, which a test can pause.
    ///
    /// The sessions must run on the same runtime. Outside of a runtime, the service uses real time.
    pub fn with_tokio_time() -> Self {
        Self::with_name_and_clock(String::new(), Clock::tokio())
    }

    /// Creates an independent service [on Tokio's clock](Self::with_tokio_time), and
    /// [connects](MemoryBackend::connect) a coordinator.
    ///
    /// # Panics
    /// Panics outside of a Tokio runtime with timers.
    pub async fn for_test() -> (Self, Coordinator) {
        let service = Self::with_tokio_time();
        let coordinator = service.backend().connect().await.expect("a new service has no faults");
        (service, coordinator)
    }

    /// Returns the process-wide service for `memory://NAME`. The service is created on first use,
    /// and lives until the process exits.
    pub fn named(name: impl AsRef<str>) -> Self {
        let name = name.as_ref();
        let create = || Self::with_name_and_clock(name.into(), Clock::system());

        let mut named = NAMED_SERVICES.lock();
        named.entry(name.into()).or_insert_with(create).clone()
    }

    fn with_name_and_clock(name: String, clock: Clock) -> Self {
        Self { shared: Arc::new(SharedService::new(name, clock)) }
    }

    /// Creates a new connection to the service.
    pub fn backend(&self) -> MemoryBackend {
        MemoryBackend::new(Arc::clone(&self.shared))
    }

    /// Returns the time on the wall clock of the service's coordinators. On [Tokio's
    /// clock](Self::with_tokio_time), it starts at the Unix epoch.
    pub fn wall_time(&self) -> SystemTime {
        self.shared.wall_clock.now()
    }

    /// Sets the wall clock of all coordinators of this service. The clock runs on from `time`.
    ///
    /// A [schedule](leasehold_core::Schedule) notices the jump at once, so a test need not wait for
    /// a due time. Sessions, timeouts and Tokio's timers are not affected.
    pub fn set_wall_time(&self, time: SystemTime) {
        self.shared.wall_clock.set(time);
    }

    /// Returns immediately, and calls `action` in a task after `delay`. Use this to inject a
    /// failure in the middle of the code under test.
    ///
    /// # Panics
    /// Panics outside of a Tokio runtime with timers.
    pub fn after(&self, delay: Duration, action: impl FnOnce(&Self) + Send + 'static) {
        let service = self.clone();
        let due = tokio::time::sleep(delay);
        tokio::spawn(async move {
            due.await;
            action(&service);
        });
    }

    /// Sets a hook that chooses a fault for each call, and resets the call counter.
    ///
    /// The hook runs before the call is sent, with no mutex held, so it may use the service.
    pub fn on_call(&self, hook: impl Fn(&Call) -> Fault + Send + Sync + 'static) {
        self.shared.transact(|state, _| state.undo_log = Some(UndoLog::default()));
        self.shared.faults.set(Some(Arc::new(hook)));
    }

    /// Removes the hook set by `on_call`.
    pub fn clear_on_call(&self) {
        self.shared.faults.set(None);
        self.shared.transact(|state, _| state.undo_log = None);
    }

    /// Returns the number of [stale](Fault::Stale) reads that returned an outdated state since the
    /// last `on_call`. A read of an unchanged queue does not count.
    #[doc(hidden)]
    pub fn stale_reads(&self) -> u64 {
        self.shared.transact(|state, _| state.undo_log.as_ref().map_or(0, |undo_log| undo_log.stale_reads))
    }

    /// Sets a hook that receives each change of a queue's entries, in order, before the request
    /// that made the change returns.
    ///
    /// The hook runs with no mutex held, but must not change the service.
    #[doc(hidden)]
    pub fn on_change(&self, hook: impl Fn(&EntryEvent) + Send + Sync + 'static) {
        self.shared.event_hook.set(Arc::new(hook));
        self.shared.transact(|state, _| state.changes = Some(Vec::new()));
    }

    /// Pauses the service until [`resume`](MemoryService::resume), like a stopped process.
    ///
    /// Callers wait up to the request timeout, then get `Indeterminate`. Their requests are
    /// delivered on resume. TTLs keep running.
    pub fn pause(&self) {
        self.shared.running.send_replace(false);
    }

    /// [Pauses](Self::pause) the service now, and resumes it after `time`. Pauses do not nest.
    ///
    /// # Panics
    /// Panics outside of a Tokio runtime with timers.
    pub fn pause_for(&self, time: Duration) {
        self.pause();
        self.after(time, Self::resume);
    }

    /// Ends a pause.
    pub fn resume(&self) {
        self.shared.running.send_replace(true);
    }

    /// Simulates a restart without data loss, by breaking every connection once.
    ///
    /// Pending requests become indeterminate. Sessions are suspect until their next renewal, which
    /// starts immediately.
    pub fn restart(&self) {
        self.shared.interrupt_networks();
    }

    /// Simulates a restart that loses all sessions, queues and registers, and breaks every
    /// connection. Orders, versions and fencing tokens keep increasing.
    pub fn restart_without_data(&self) {
        self.shared.transact(|state, _| state.lose_data());
        self.shared.interrupt_networks();
    }

    /// Simulates a leader change, which breaks every connection.
    ///
    /// A new leader does not know the last renewals, so every session gets at least its full TTL
    /// plus `more` from now.
    pub fn change_leader(&self, more: Duration) {
        self.shared.transact(|state, now| state.extend_sessions(now, more));
        self.shared.interrupt_networks();
    }

    /// Sets whether renewals are applied (the default) or only acknowledged.
    ///
    /// `false` violates the backend contract, like a follower that acknowledges renewals while cut
    /// off from its leader. A session then expires while its owner still considers its locks held,
    /// and only fencing protects the resource.
    #[doc(hidden)]
    pub fn relay_renewals(&self, relay: bool) {
        self.shared.transact(|state, _| state.ignores_renewals = !relay);
    }

    /// Returns the IDs of the live sessions.
    pub fn sessions(&self) -> Vec<String> {
        self.shared.transact(|state, _| state.sessions.keys().map(u64::to_string).collect())
    }

    /// Ends a session as if its TTL had passed. Returns `true` if the session existed.
    pub fn expire_session(&self, id: impl AsRef<str>) -> bool {
        let id = id.as_ref();
        let Ok(id) = id.parse() else { return false };
        self.shared.transact(|state, _| state.end_session(id, RemovalReason::Forced))
    }

    /// Ends all sessions, so every holder loses its lock. Registers keep their values.
    pub fn expire_sessions(&self) {
        self.shared.transact(|state, _| state.end_sessions());
    }

    /// Returns the entries of a queue, in order.
    #[doc(hidden)]
    pub fn entries(&self, path: &KeyPath) -> Vec<Entry> {
        self.shared.transact(|state, _| state.queues.get(path).map(QueueRecord::entries).unwrap_or_default())
    }

    /// Removes an entry, as an administrator would, without ending its session. Returns `true` if
    /// the entry existed.
    #[doc(hidden)]
    pub fn remove_entry(&self, path: &KeyPath, attempt: AttemptId) -> bool {
        let path = Arc::new(path.clone());
        let owner =
            self.shared.transact(|state, _| state.remove_entry(&path, attempt, RemovalReason::Forced));
        owner.is_some()
    }

    /// Removes a queue's entries and the tombstones of its withdrawn attempts, as an administrator
    /// would.
    #[doc(hidden)]
    pub fn remove_queue(&self, path: &KeyPath) {
        let path = Arc::new(path.clone());
        self.shared.transact(|state, _| state.remove_queue(&path));
    }

    /// Returns all registers with their values.
    #[doc(hidden)]
    pub fn registers(&self) -> Vec<(KeyPath, VersionedValue)> {
        self.shared.transact(|state, _| {
            state.registers.iter().map(|(path, value)| (KeyPath::clone(path), value.clone())).collect()
        })
    }

    /// Returns the sorted keys that start with `prefix`. Keys have the form
    /// `<queue>/entries/<attempt>`, `<queue>/tombstones/<attempt>` or `<register>`.
    #[doc(hidden)]
    pub fn keys(&self, prefix: impl AsRef<str>) -> Vec<String> {
        let prefix = prefix.as_ref();
        let mut keys: Vec<String> = self.shared.transact(|state, _| {
            let entries = state.queues.iter().flat_map(|(path, queue)| {
                queue.contenders.iter().map(move |entry| format!("{path}/entries/{}", entry.attempt))
            });
            let tombstones =
                state.tombstones.keys().map(|(path, attempt)| format!("{path}/tombstones/{attempt}"));
            let registers = state.registers.keys().map(|path| path.to_string());
            entries.chain(tombstones).chain(registers).filter(|key| key.starts_with(prefix)).collect()
        });

        keys.sort_unstable();
        keys
    }

    /// Returns `true` if there are no sessions, entries or waits. Registers outlive sessions and do
    /// not count.
    #[doc(hidden)]
    pub fn is_empty(&self) -> bool {
        self.shared.transact(|state, _| {
            state.sessions.is_empty()
                && state.queues.is_empty()
                && state.tombstones.is_empty()
                && state.waiters.is_empty()
        })
    }
}

impl fmt::Debug for MemoryService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryService").field("name", &self.shared.name).finish_non_exhaustive()
    }
}
