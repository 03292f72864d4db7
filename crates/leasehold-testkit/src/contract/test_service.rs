//! The control over a service that cases need in addition to the backend contract.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::backend::{KeyPath, LockBackend};
use leasehold_core::config::Namespace;

use super::Access;

/// A service under test, with methods to connect to it and to inject faults.
///
/// Cases run concurrently, each in its own namespace. They cut the network and restart the server,
/// so every case needs a new test service with its own network and server. Connect all of its
/// backends to the same server, because the cases expect a read to see other sessions' changes.
///
/// A method may panic if the backend has a [skip reason](crate::conformance#skipped-cases) for all
/// cases that call the method.
///
/// # Cancel safety
/// The methods need not be cancel safe, because cases await them to completion.
#[async_trait]
pub trait TestService: Send + Sync {
    /// Returns the name of the service, such as `memory` or `etcd`. It should match
    /// [`LockBackend::name`].
    fn name(&self) -> &'static str;

    /// Returns a new backend that connects over the network that this test service can cut.
    fn backend(&self) -> Arc<dyn LockBackend>;

    /// Returns a new backend that is not affected by network faults, such as
    /// [`cut`](TestService::cut).
    fn direct_backend(&self) -> Arc<dyn LockBackend>;

    /// Returns the shortest session TTL to use. Cases with faults derive their TTLs and timeouts
    /// from this value. Recipe cases without faults use a TTL of a minute.
    fn ttl(&self) -> Duration;

    /// Ends a session on the service, as if the session had expired. `id` comes from `Session::id`.
    async fn expire_session(&self, id: &str);

    /// Deletes all entries of a queue and their parent, as an administrator would.
    async fn remove_queue(&self, path: &KeyPath);

    /// Inserts data in a foreign format, including binary values, next to the entries of a queue.
    async fn insert_foreign_data(&self, path: &KeyPath);

    /// Returns all keys that begin with `prefix`, as read by an independent client.
    ///
    /// Whatever the service really stores, present it like this, without a leading slash:
    ///
    /// * A register is its path.
    /// * An entry is `<queue path>/<name>`, where the name contains the attempt id and no `!`.
    /// * A tombstone is any key in the namespace that contains the attempt id and a `!`, such as
    ///   `<queue path>/!<attempt id>`.
    ///
    /// Leave out the sessions themselves and any other bookkeeping. Unless the service removes them
    /// by itself, also leave out the entries and tombstones of expired sessions, because a case may
    /// have no session left to sweep them.
    async fn list_keys(&self, prefix: &str) -> Vec<String>;

    /// Returns a line for each key, node, row or lease of any namespace, including the backend's
    /// bookkeeping. The renewal of a session changes no line.
    async fn dump(&self) -> Vec<String>;

    /// Cuts the network between the test service's backends and the service.
    async fn cut(&self);

    /// Repairs the network.
    async fn heal(&self);

    /// Drops all replies until the network is healed. Requests still arrive.
    ///
    /// The cases expect three operations to take effect despite this fault: an enqueue into an
    /// empty queue, a withdrawal, and an unconditional write. The backend must send each of them
    /// without waiting for another reply, provided that the queue or register has been used before.
    async fn cut_replies(&self);

    /// Holds back the replies on existing connections until the network is healed, even across a
    /// [`restore`](TestService::restore). Requests still arrive, and new connections work.
    async fn hold_replies(&self);

    /// Drops all notifications of changes until the network is healed, also on new connections.
    /// Requests get their replies, and no connection breaks. Does nothing if the backend polls.
    async fn drop_notifications(&self);

    /// Kills the service and restarts it with the same data.
    async fn restart(&self);

    /// Saves the service's data, including its sessions. No connection breaks.
    async fn back_up(&self);

    /// Kills the service and restarts it with the data of the last
    /// [`back_up`](TestService::back_up). The sessions in the backup can reconnect.
    async fn restore(&self);

    /// Discards the service's history, so that a lagging watch cannot replay missed events. Does
    /// nothing if watches use no history.
    async fn compact(&self);

    /// Returns the `ip:port` that [`backend`](TestService::backend) connects to.
    fn address(&self) -> String;

    /// Returns a new backend with the given settings. All working hosts lead to
    /// [`address`](TestService::address).
    fn backend_with(&self, access: Access) -> Arc<dyn LockBackend>;

    /// Creates [`Access::USER`], [`Access::READER`] and [`Access::GUEST`] with `password`, and
    /// closes `namespace` to all clients except the first two.
    ///
    /// Afterwards a case calls only `address`, `backend_with`, `cut`, `heal`, `change_password` and
    /// `set_connections_full`.
    async fn require_password(&self, namespace: &Namespace, password: &str);

    /// Replaces the password of [`Access::USER`]. New logins with the old password fail.
    async fn change_password(&self, password: &str);

    /// Makes the service refuse new data for lack of space, or ends this state.
    ///
    /// The backend must report the refusal as `Unavailable`, with a
    /// [remedy](leasehold_core::backend::BackendError::with_remedy).
    async fn set_storage_full(&self, full: bool);

    /// Makes the service refuse new connections as at its limit, or ends this state. The backend
    /// must report this like full storage.
    async fn set_connections_full(&self, full: bool);
}
