//! Lets cases control a service in ways that the backend contract doesn't cover.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::backend::{KeyPath, LockBackend};
use leasehold_core::config::Namespace;

use super::Access;
use crate::conformance::SkipReasons;

/// A service under test, with methods to connect to it and to inject faults.
///
/// Test cases run concurrently, each in its own namespace. Because test cases cut the network and
/// restart the server, each one needs a new test service with its own network and server. All
/// backends returned by one test service must connect to the same server, because the cases expect
/// a read to see other sessions' changes.
///
/// You can leave a method as a stub that panics if all the cases that call it are
/// [skipped](crate::conformance#skipped-cases) for your backend.
///
/// # Cancel safety
/// The methods don't have to be cancel safe, because test cases run them to completion.
#[async_trait]
pub trait TestService: Send + Sync {
    /// Returns the name of the service, such as `memory` or `etcd`, which should match
    /// [`LockBackend::name`].
    fn name(&self) -> &'static str;

    /// Returns a new backend that is subject to this test service's network faults.
    fn backend(&self) -> Arc<dyn LockBackend>;

    /// Returns a new backend that is not affected by network faults, such as
    /// [`cut`](TestService::cut).
    fn direct_backend(&self) -> Arc<dyn LockBackend>;

    /// Returns the shortest session TTL to use.
    ///
    /// Cases that inject faults derive their TTLs and timeouts from this value. Recipe cases
    /// without faults use a one-minute TTL.
    fn ttl(&self) -> Duration;

    /// Terminates a session on the server, as if it had expired.
    ///
    /// `id` is the value returned by `Session::id`.
    async fn expire_session(&self, id: &str);

    /// Deletes a queue and all of its entries, as an administrator would.
    async fn remove_queue(&self, path: &KeyPath);

    /// Inserts data that isn't in leasehold's format, including binary values, next to the entries
    /// of a queue.
    async fn insert_foreign_data(&self, path: &KeyPath);

    /// Returns all keys that begin with `prefix`, as read by an independent client.
    ///
    /// Regardless of how the service stores its data, return keys in the following form, without a
    /// leading slash:
    ///
    /// * For a register, return its path.
    /// * For an entry, return `<queue path>/<name>`. The name must contain the attempt id and must
    ///   not contain `!`.
    /// * For a tombstone (the record of a withdrawn attempt), return any key in the namespace that
    ///   contains both the attempt id and a `!`, such as `<queue path>/!<attempt id>`.
    ///
    /// Leave out the sessions themselves and any other bookkeeping. If the service doesn't
    /// automatically remove an expired session's entries and tombstones, leave those out too,
    /// because a test case may have no live session left to clean them up.
    async fn list_keys(&self, prefix: &str) -> Vec<String>;

    /// Returns a line for every key, node, row or lease in any namespace, including the backend's
    /// bookkeeping.
    ///
    /// Renewing a session must not change the output.
    async fn dump(&self) -> Vec<String>;

    /// Cuts the network between the test service's backends and the service.
    async fn cut(&self);

    /// Restores the network to normal.
    async fn heal(&self);

    /// Drops all replies until the network is healed, while still delivering requests.
    ///
    /// The cases expect three operations to take effect despite this fault: adding an entry to an
    /// empty queue, withdrawing an entry, and writing to a register unconditionally. If the queue
    /// or register has been used before, the backend must send these requests without first waiting
    /// for the reply to another request.
    async fn cut_replies(&self);

    /// Holds back replies on existing connections until the network is healed, even across a
    /// [`restore`](TestService::restore).
    ///
    /// Requests must still arrive, and new connections must work normally.
    async fn hold_replies(&self);

    /// Drops all change notifications until the network is healed, even on new connections.
    ///
    /// Requests must still get their replies, and connections must stay open. If your backend
    /// polls, this method should do nothing.
    async fn drop_notifications(&self);

    /// Kills the service and restarts it with the same data.
    async fn restart(&self);

    /// Backs up the service's data, including its sessions, without breaking any connections.
    async fn back_up(&self);

    /// Kills the service and restarts it with the data saved by the last call to
    /// [`back_up`](TestService::back_up).
    ///
    /// The sessions in the backup must be able to reconnect.
    async fn restore(&self);

    /// Discards the service's history, so that a lagging watch cannot replay missed events.
    ///
    /// If watches don't rely on history, this method should do nothing.
    async fn compact(&self);

    /// Returns the `ip:port` that [`backend`](TestService::backend) connects to.
    fn address(&self) -> String;

    /// Returns a new backend with the given settings.
    ///
    /// You can assume that every working host in `access` routes connections to
    /// [`address`](TestService::address).
    fn backend_with(&self, access: Access) -> Arc<dyn LockBackend>;

    /// Creates three users with the given `password`: [`Access::USER`], [`Access::READER`] and
    /// [`Access::GUEST`]. Only the first two are given access to `namespace`.
    ///
    /// After calling this method, a test case uses only `address`, `backend_with`, `cut`, `heal`,
    /// `change_password` and `set_connections_full`.
    async fn require_password(&self, namespace: &Namespace, password: &str);

    /// Changes the password for [`Access::USER`], so that logging in with the old one fails.
    async fn change_password(&self, password: &str);

    /// Sets whether the service rejects new data because it is out of space.
    ///
    /// The backend must report the refusal as `Unavailable`, with a
    /// [remedy](leasehold_core::backend::BackendError::with_remedy).
    async fn set_storage_full(&self, full: bool);

    /// Sets whether the service refuses new connections as if it had reached its limit.
    ///
    /// The backend must report a refused connection as `Unavailable`, with a
    /// [remedy](leasehold_core::backend::BackendError::with_remedy).
    async fn set_connections_full(&self, full: bool);

    /// Returns the behaviours that this service can't test, whichever backend runs on it.
    #[doc(hidden)]
    fn skip_reasons(&self) -> SkipReasons {
        &[]
    }

    /// Returns `true` if the service only pretends to be full, so that its errors have no remedy.
    #[doc(hidden)]
    fn is_simulated(&self) -> bool {
        false
    }
}
