//! The session key, which shows whether the session's lease still exists.
//!
//! The key is attached to the session's lease. etcd can confirm the renewal of a revoked lease
//! (issue 20590), so each renewal also reads this key. A watch on the key detects the end of the
//! session.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{
    Compare, CompareOp, Error, GetOptions, GetResponse, KeyValue, PutOptions, Txn, TxnOp, TxnOpResponse,
    TxnResponse,
};
use leasehold_core::backend::BackendError;

use crate::connection::Connection;
use crate::connection::endpoint::ServerConnection;
use crate::error::{corrupt, unsupported_server};
use crate::keys::{self, Keyspace};

const WHAT: &str = "opening a session";

#[derive(Clone)]
pub(crate) struct SessionKey {
    key: Arc<str>,
    revision: u64,
}

impl SessionKey {
    /// Creates the session key for a newly granted lease.
    pub(crate) async fn create(
        connection: &Connection,
        keyspace: &Keyspace,
        lease: i64,
        timeout: Duration,
    ) -> Result<Self, BackendError> {
        let key = keys::session_key(keyspace, lease);
        // The condition makes retries idempotent.
        let txn = Txn::new()
            .when([Compare::create_revision(key.as_str(), CompareOp::Equal, 0)])
            .and_then([TxnOp::put(key.as_str(), "", Some(PutOptions::new().with_lease(lease)))])
            .or_else([TxnOp::get(key.as_str(), None)]);

        // If the reply is lost, the key expires with the lease.
        let response = send(connection, &txn, timeout).await?;

        let revision = match response.op_responses().first() {
            Some(TxnOpResponse::Get(got)) => got.kvs().first().map(KeyValue::create_revision),
            _ => response.header().map(|header| header.revision()),
        };
        let revision = revision.and_then(keys::revision).ok_or_else(|| corrupt(WHAT))?;
        Ok(Self { key: key.into(), revision })
    }

    /// Checks that a comparison sees this key in a range that begins with a missing key.
    ///
    /// # Errors
    /// Returns `Unsupported` for etcd versions before 3.3, or any error from the request.
    pub(crate) async fn check_range_comparison(
        &self,
        connection: &Connection,
        timeout: Duration,
    ) -> Result<(), BackendError> {
        let key = self.as_str();
        // The key ends with a hexadecimal digit, which sorts after `!`.
        let start = format!("{}!", &key[..key.len() - 1]);
        let all_exist = Compare::create_revision(start, CompareOp::Greater, 0).with_range(format!("{key}\0"));
        let txn = Txn::new().when([all_exist]).or_else([TxnOp::get(key, None)]);

        let response = send(connection, &txn, timeout).await?;
        if response.succeeded() {
            return Ok(());
        }

        match response.op_responses().first() {
            Some(TxnOpResponse::Get(got)) if got.kvs().is_empty() => Err(BackendError::session_ended(WHAT)),
            _ => Err(unsupported_server::no_range_comparisons_error(&format!(
                "etcd at {}",
                connection.endpoint()
            ))),
        }
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.key
    }

    /// Returns the revision at which the key was created.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Reads the key. The reply is empty if the session has ended.
    pub(crate) async fn read(&self, server: &ServerConnection) -> Result<GetResponse, Error> {
        server.kv.clone().get(&*self.key, Some(GetOptions::new().with_keys_only())).await
    }
}

/// Sends an idempotent transaction, resending it as needed for up to `timeout`.
async fn send(connection: &Connection, txn: &Txn, timeout: Duration) -> Result<TxnResponse, BackendError> {
    let request = |server: &ServerConnection| {
        let mut kv = server.kv.clone();
        let txn = txn.clone();
        async move { kv.txn(txn).await }
    };
    connection.call_within(timeout, WHAT, request).await
}
