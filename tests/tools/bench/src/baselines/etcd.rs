//! A transaction that creates a key in an empty queue, and a deletion. The client crate is the same
//! as leasehold's.

use async_trait::async_trait;
use etcd_client::{Compare, CompareOp, KvClient, PutOptions, Txn, TxnOp};

use super::VALUE;
use crate::Failure;
use crate::peers::{Client, Release};

/// Longer than any run, so the lease needs no renewal.
const TTL: i64 = 3_600;

pub(crate) struct EtcdBaseline {
    client: KvClient,
    lease: i64,
}

pub(crate) async fn connect(endpoint: &str) -> Result<EtcdBaseline, Failure> {
    let mut client = etcd_client::Client::connect([endpoint], None).await?;
    Ok(EtcdBaseline { lease: client.lease_grant(TTL, None).await?.id(), client: client.kv_client() })
}

#[async_trait]
impl Client for EtcdBaseline {
    async fn lock(&self, name: &str) -> Result<Release, Failure> {
        let mut client = self.client.clone();
        let queue = format!("floor/{name}/");
        // Reuse the key, because new keys would gradually slow the server down.
        let key = format!("{queue}1f-0");
        let is_empty = Compare::create_revision(queue, CompareOp::Equal, 0).with_prefix();
        let put = TxnOp::put(key.as_str(), VALUE, Some(PutOptions::new().with_lease(self.lease)));
        if !client.txn(Txn::new().when([is_empty]).and_then([put])).await?.succeeded() {
            return Err("a key of the floor already exists".into());
        }
        Ok(Box::pin(async move { Ok(client.delete(key, None).await.map(drop)?) }))
    }
}
