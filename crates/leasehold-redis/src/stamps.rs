//! Lists the versions of registers, for a prefix watch.
//!
//! Redis only reuses a version after losing data in a restart or failover, which also breaks the
//! connection. A version therefore identifies a write until the connection's generation changes.

use futures::{StreamExt, TryStreamExt, stream};
use leasehold_core::backend::{
    BackendError, MAX_BATCH_READS, Namespace, RegisterStamp, StampListing, StampRange, StampSource,
    async_trait,
};
use redis::cmd;

use crate::connection::{Call, Connection};
use crate::error::{Idempotency, corrupt};
use crate::queue::codec;
use crate::queue::keys::Keyspace;
use crate::scripts;

const WHAT: &str = "listing registers";

pub(crate) struct RedisStamps<'a> {
    pub(crate) connection: &'a Connection,
    pub(crate) keyspace: &'a Keyspace,
}

#[async_trait]
impl StampSource for RedisStamps<'_> {
    fn namespace(&self) -> &Namespace {
        self.keyspace.namespace()
    }

    fn generation(&self) -> u64 {
        self.connection.generation()
    }

    async fn stamps(&self, range: StampRange<'_>) -> Result<Option<StampListing>, BackendError> {
        if self.connection.is_read_only() {
            self.list_without_script(range).await.map(Some)
        } else {
            self.list_with_script(range).await
        }
    }
}

impl RedisStamps<'_> {
    async fn list_with_script(&self, range: StampRange<'_>) -> Result<Option<StampListing>, BackendError> {
        let index = self.keyspace.register_index();
        let prefix = self.keyspace.register_key("");
        let limit = range.limit.to_string();
        let args = &[
            prefix.as_bytes(),
            range.kind.segment().as_bytes(),
            range.after,
            range.last,
            limit.as_bytes(),
            range.known_digest.as_bytes(),
        ];
        let script = &scripts::STAMPS;
        let call = Call { what: WHAT, idempotency: Idempotency::ReadOnly, script, keys: &[&index], args };
        let reply = self.connection.run(&call).await?;

        let Some((digest, fields)) = reply.split_first() else { return Ok(None) };
        let (pairs, []) = fields.as_chunks() else { return Err(corrupt(WHAT)) };
        let stamps = pairs.iter().map(|[key, version]| (key.clone(), stamp_of(version))).collect();
        Ok(Some(StampListing { stamps, digest: String::from_utf8_lossy(digest).into_owned() }))
    }

    /// Downloads every name and version, since only a script could compute a digest.
    async fn list_without_script(&self, range: StampRange<'_>) -> Result<StampListing, BackendError> {
        let of_kind = format!("{}/", range.kind.segment()).into_bytes();
        let mut command = cmd("ZRANGEBYLEX");
        command.arg(self.keyspace.register_index());
        command
            .arg([b"(", &of_kind[..], range.after].concat())
            .arg([b"[", &of_kind[..], range.last].concat());
        let members: Vec<Vec<u8>> =
            self.connection.read(WHAT, command.arg("LIMIT").arg(0).arg(range.limit)).await?;

        let start = of_kind.len();
        let reads = stream::iter(members).map(|mut member| async move {
            let stamp = self.read_stamp(&member).await?;
            Ok::<_, BackendError>((member.split_off(start), stamp))
        });
        let stamps = reads.buffered(MAX_BATCH_READS).try_collect().await?;
        Ok(StampListing { stamps, digest: String::new() })
    }

    async fn read_stamp(&self, member: &[u8]) -> Result<RegisterStamp, BackendError> {
        let key = self.keyspace.register_key(&String::from_utf8_lossy(member));
        let read =
            self.connection.read::<Vec<Option<Vec<u8>>>>(WHAT, cmd("HMGET").arg(key).arg("version")).await;
        let mut fields = match read {
            Err(error) if error.is_transient() => return Err(error),
            // Reading the register reports the error.
            fields => fields.unwrap_or_default(),
        };
        Ok(stamp_of(&fields.pop().flatten().unwrap_or_default()))
    }
}

fn stamp_of(version: &[u8]) -> RegisterStamp {
    RegisterStamp { version: codec::parse_number(version).unwrap_or(0), write_id: String::new() }
}
