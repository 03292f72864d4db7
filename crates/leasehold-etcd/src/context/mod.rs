//! The part of a session that its queues and registers use.

pub(crate) mod key;
pub(crate) mod lease;

use std::sync::Arc;

use etcd_client::{Compare, Txn, TxnOp};
use leasehold_core::backend::{BackendError, BackendErrorKind, LivenessCell, LossReason};

use self::key::SessionKey;
use self::lease::Lease;
use crate::connection::Connection;
use crate::connection::txn_batcher::{Batchable, TxnBatcher, TxnOutcome};
use crate::keys::Keyspace;
use crate::keys::key_pool::KeyPool;

/// The state shared by a session's queues.
pub(crate) struct SessionContext {
    pub(crate) connection: Arc<Connection>,
    pub(crate) batcher: TxnBatcher,
    pub(crate) lease: Lease,
    pub(crate) liveness: Arc<LivenessCell>,
    pub(crate) key: SessionKey,
    pub(crate) key_pool: KeyPool,
    pub(crate) keyspace: Keyspace,
    /// The longest queue that uses a replica, per entry that this session has in it.
    pub(crate) replica_limit: usize,
}

impl SessionContext {
    /// Runs a transaction on a single queue, or on a register if `batchable` is `None`.
    ///
    /// # Errors
    /// Returns `SessionLost` if the transaction attaches a key to the session's lease, and the
    /// lease has ended.
    pub(crate) async fn txn(
        &self,
        what: &'static str,
        batchable: Option<Batchable<'_, '_>>,
        conditions: Vec<Compare>,
        then: Vec<TxnOp>,
        otherwise: Vec<TxnOp>,
    ) -> Result<TxnOutcome, BackendError> {
        let txn = Txn::new().when(conditions).and_then(then).or_else(otherwise);
        let outcome = self.batcher.transact(what, batchable, txn).await;
        self.end_session_if_lost(outcome)
    }

    /// Marks the session as ended if `outcome` is a `SessionLost` error.
    pub(crate) fn end_session_if_lost<T>(&self, outcome: Result<T, BackendError>) -> Result<T, BackendError> {
        if let Err(error) = &outcome
            && error.kind() == BackendErrorKind::SessionLost
        {
            self.liveness.end(LossReason::SessionEnded);
        }
        outcome
    }
}
