//! The service's public handle.

pub(crate) mod backup;
pub(crate) mod events;
pub(crate) mod queue_table;
mod register_log;
pub(crate) mod register_table;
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

/// An in-process coordination service that provides sessions, queues and registers.
///
/// Use it to test your code without a server, or to coordinate tasks within one process. Each call
/// to [`backend`](MemoryService::backend) creates a separate connection, so several coordinators
/// can share a service. Clones are cheap and refer to the same service, which stays alive until all
/// of its clones, backends and sessions have been dropped.
///
/// A session expires exactly one TTL after its last renewal. By then, its coordinator already
/// considers the session lost. The minimum TTL is 100 ms.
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

    /// Creates an independent service that follows the current Tokio runtime's clock, so that tests
    /// can pause time.
    ///
    /// The service's sessions must also run on the current runtime. If you call this function
    /// outside a runtime, the service uses real time.
    pub fn with_tokio_time() -> Self {
        Self::with_name_and_clock(String::new(), Clock::tokio())
    }

    /// Creates an independent service that [uses Tokio's clock](Self::with_tokio_time), then
    /// [connects](MemoryBackend::connect) a coordinator to the service.
    ///
    /// # Panics
    /// Panics unless it is called from a Tokio runtime with timers enabled.
    pub async fn for_test() -> (Self, Coordinator) {
        let service = Self::with_tokio_time();
        let coordinator = service.backend().connect().await.expect("a new service has no faults");
        (service, coordinator)
    }

    /// Returns the process-wide service behind `memory://NAME`.
    ///
    /// The service is created on first use and lives until the process exits.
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

    /// Returns the wall-clock time that this service's coordinators see.
    ///
    /// If the service uses [Tokio's clock](Self::with_tokio_time), the wall clock starts at the
    /// Unix epoch.
    pub fn wall_time(&self) -> SystemTime {
        self.shared.wall_clock.now()
    }

    /// Sets the wall clock for all of this service's coordinators.
    ///
    /// The clock keeps running from `time`. A [schedule](leasehold_core::Schedule) notices the jump
    /// immediately, so your test doesn't have to wait for a job to become due. Sessions, timeouts
    /// and Tokio's timers are not affected.
    pub fn set_wall_time(&self, time: SystemTime) {
        self.shared.wall_clock.set(time);
    }

    /// Spawns a task that calls `action` after `delay`.
    ///
    /// This method returns immediately, so you can use it to inject a failure while the code under
    /// test is running.
    ///
    /// # Panics
    /// Panics unless it is called from a Tokio runtime with timers enabled.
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
    /// The hook runs just before each call is sent. No internal mutex is held at that point, so it
    /// is safe to use the service from inside the hook.
    pub fn on_call(&self, hook: impl Fn(&Call) -> Fault + Send + Sync + 'static) {
        self.shared.transact(|state, _| state.undo_log = Some(UndoLog::default()));
        self.shared.faults.set(Some(Arc::new(hook)));
    }

    /// Removes the hook set by `on_call`.
    pub fn clear_on_call(&self) {
        self.shared.faults.set(None);
        self.shared.transact(|state, _| state.undo_log = None);
    }

    /// Returns how many reads have returned outdated data because of [`Fault::Stale`] since you
    /// last called `on_call`. A read isn't counted if the queue hadn't changed.
    #[doc(hidden)]
    pub fn stale_reads(&self) -> u64 {
        self.shared.transact(|state, _| state.undo_log.as_ref().map_or(0, |undo_log| undo_log.stale_reads))
    }

    /// Sets a hook that is called whenever a queue's entries change.
    ///
    /// The hook sees changes in order. A request that causes a change doesn't return until the hook
    /// has run. Although the hook runs without holding an internal mutex, it must not modify the
    /// service.
    #[doc(hidden)]
    pub fn on_change(&self, hook: impl Fn(&EntryEvent) + Send + Sync + 'static) {
        self.shared.event_hook.set(Arc::new(hook));
        self.shared.transact(|state, _| state.changes = Some(Vec::new()));
    }

    /// Pauses the service as if its process were frozen, until you call
    /// [`resume`](MemoryService::resume).
    ///
    /// Requests hang in the meantime and fail with `Indeterminate` if they time out, but they are
    /// still delivered when the service resumes. Session TTLs keep counting down.
    pub fn pause(&self) {
        self.shared.running.send_replace(false);
    }

    /// [Pauses](Self::pause) the service now and resumes it after `time`.
    ///
    /// If several pauses overlap, the service resumes as soon as any one of them ends.
    ///
    /// # Panics
    /// Panics unless it is called from a Tokio runtime with timers enabled.
    pub fn pause_for(&self, time: Duration) {
        self.pause();
        self.after(time, Self::resume);
    }

    /// Resumes a paused service.
    pub fn resume(&self) {
        self.shared.running.send_replace(true);
    }

    /// Simulates a restart without data loss, by breaking every connection once.
    ///
    /// In-flight requests fail with `Indeterminate`. Each session immediately starts a renewal and
    /// is reported as suspect (at risk of expiring) until it has been renewed.
    pub fn restart(&self) {
        self.shared.interrupt_networks();
    }

    /// Simulates a restart that loses all sessions, queues and registers.
    ///
    /// The restart breaks all connections. Despite the data loss, fencing tokens, versions and
    /// entry sequence numbers keep increasing.
    pub fn restart_without_data(&self) {
        self.shared.transact(|state, _| state.lose_data());
        self.shared.interrupt_networks();
    }

    /// Simulates a leader change in the service's own cluster, breaking every connection.
    ///
    /// A new leader doesn't know when each session was last renewed, so every session is extended
    /// to last at least `TTL + more` from now.
    pub fn change_leader(&self, more: Duration) {
        self.shared.transact(|state, now| state.extend_sessions(now, more));
        self.shared.interrupt_networks();
    }

    /// Sets whether renewals actually extend sessions (the default) or are acknowledged without
    /// taking effect.
    ///
    /// Passing `false` deliberately violates the backend contract. It simulates a follower server
    /// that keeps acknowledging renewals while cut off from its leader. As a result, sessions
    /// expire while clients still believe they hold their locks. This leaves fencing tokens as the
    /// only protection for your data.
    #[doc(hidden)]
    pub fn relay_renewals(&self, relay: bool) {
        self.shared.transact(|state, _| state.ignores_renewals = !relay);
    }

    /// Returns the IDs of the live sessions.
    pub fn sessions(&self) -> Vec<String> {
        self.shared.transact(|state, _| state.sessions.keys().map(u64::to_string).collect())
    }

    /// Expires a session as if its TTL had run out, returning `true` if the session existed.
    pub fn expire_session(&self, id: impl AsRef<str>) -> bool {
        let id = id.as_ref();
        let Ok(id) = id.parse() else { return false };
        self.shared.transact(|state, _| state.end_session(id, RemovalReason::Forced))
    }

    /// Expires all sessions, causing every holder to lose its lock.
    ///
    /// Registers keep their values.
    pub fn expire_sessions(&self) {
        self.shared.transact(|state, _| state.end_sessions());
    }

    /// Returns the entries of a queue, in order.
    #[doc(hidden)]
    pub fn entries(&self, path: &KeyPath) -> Vec<Entry> {
        self.shared.transact(|state, _| state.queues.get(path).map(QueueRecord::entries).unwrap_or_default())
    }

    /// Simulates an administrator removing an entry. The session that owns the entry stays open.
    /// Returns `true` if the entry existed.
    #[doc(hidden)]
    pub fn remove_entry(&self, path: &KeyPath, attempt: AttemptId) -> bool {
        let path = Arc::new(path.clone());
        let owner =
            self.shared.transact(|state, _| state.remove_entry(&path, attempt, RemovalReason::Forced));
        owner.is_some()
    }

    /// Simulates an administrator clearing a queue. This removes both the entries and the
    /// tombstones left by withdrawn attempts.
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

    /// Returns a sorted list of the keys that start with `prefix`. Keys have the form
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

    /// Returns `true` if the service has no sessions, no queue entries and no calls waiting for a
    /// change. Registers are ignored, because they outlive sessions.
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
