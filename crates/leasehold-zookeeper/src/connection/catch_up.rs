//! Requests that bring a session's server up to date before the next read.
//!
//! # Implementation
//!
//! 1. A server answers reads from its local state, but only after the session's earlier requests.
//! 2. A follower answers a `sync` once it has caught up with its leader. A leader, however, answers
//!    immediately, even if it has been deposed or still has writes to apply (ZOOKEEPER-1675).
//! 3. A transaction is ordered behind all writes that the leader has accepted, and is answered
//!    after a quorum has logged it. A deposed leader has no quorum.
//! 4. Step 3 also holds for a transaction that changes nothing, or fails its check.

use futures::FutureExt;
use zookeeper_client::{Client, Error};

use crate::connection::ANY_VERSION;
use crate::queue::enqueue::commit;

/// The request that precedes a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CatchUp {
    /// A `sync`, after which the read can still be stale.
    Sync,
    /// A transaction with a single check. It costs the servers as much as a write.
    Quorum,
}

impl CatchUp {
    /// Passes the request to the client before the future is polled. The node at `path` doesn't
    /// have to exist, but if it does, the session needs permission to read it.
    pub(crate) fn send<'a>(
        self,
        client: &'a Client,
        path: &'a str,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'a {
        match self {
            Self::Sync => client.sync(path).left_future(),
            Self::Quorum => check(client, path).right_future(),
        }
    }
}

fn check<'a>(client: &'a Client, path: &'a str) -> impl Future<Output = Result<(), Error>> + Send + use<'a> {
    let committed = commit(client, move |writer| writer.add_check_version(path, ANY_VERSION));

    async move {
        match committed.await.map_err(Error::from) {
            Ok(_) | Err(Error::NoNode) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
