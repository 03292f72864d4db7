//! Requests that bring a session's server up to date before the next read.
//!
//! # Implementation
//!
//! 1. A server answers reads from its local state, but only after the session's earlier requests. A
//!    client never moves to a server that is behind what it has seen.
//! 2. A follower answers a `sync` once it has caught up with its leader. A leader, however, answers
//!    immediately, even if it has been deposed or still has writes to apply (ZOOKEEPER-1675).
//! 3. A transaction is ordered behind all writes that the leader has accepted, and is answered
//!    after a quorum has logged it. A deposed leader has no quorum.
//! 4. Step 3 also holds for a transaction that changes nothing, or fails its check.
//! 5. Callers that arrive together [share a request](SharedRequest).

use std::sync::Arc;

use leasehold_core::backend::Namespace;
use zookeeper_client::{Client, Error, MultiWriteError};

use crate::client::shared_request::{SharedReply, SharedRequest};
use crate::client::transaction::{ANY_VERSION, commit};

/// A request that changes nothing, but has to reach the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NoOp {
    /// A `sync`, which a deposed leader answers too.
    Sync,
    /// A transaction with a single check. It needs a quorum, and costs the servers as much as a
    /// write.
    Transaction,
}

impl NoOp {
    /// Sends the request. It works for any `path`, but the servers' audit log reports a transaction
    /// as failed unless the session can read that node.
    pub(crate) async fn send(self, client: &Client, path: &str) -> Result<(), Error> {
        if self == Self::Sync {
            return client.sync(path).await;
        }

        match commit(client, |writer| writer.add_check_version(path, ANY_VERSION)).await {
            Ok(_) | Err(MultiWriteError::OperationFailed { source: Error::NoNode | Error::NoAuth, .. }) => {
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Sends the requests that make a session's reads current.
pub(crate) struct CatchUp {
    no_op: NoOp,
    /// The namespace's node.
    node: Arc<str>,
    request: SharedRequest<()>,
}

impl CatchUp {
    pub(crate) fn new(no_op: NoOp, namespace: &Namespace) -> Self {
        Self { no_op, node: format!("/{}", namespace.as_str()).into(), request: SharedRequest::default() }
    }

    /// Returns the strongest request that the session may send.
    pub(crate) fn no_op(&self) -> NoOp {
        self.no_op
    }

    /// Returns the path to send with a [`NoOp`].
    pub(crate) fn node(&self) -> &Arc<str> {
        &self.node
    }

    /// Waits until the client has been given a request that is newer than this call, and returns
    /// its reply. If that reply is `Ok`, every read that the client gets from now on is current.
    pub(crate) async fn begin(&self, client: &Arc<Client>) -> SharedReply<()> {
        let no_op = self.no_op;
        let client = client.clone();
        let node = self.node.clone();
        self.request.begin(async move { no_op.send(&client, &node).await }).await
    }
}
