//! leasehold's two scripts, called directly with the same client crate.

use async_trait::async_trait;
use redis::Script;
use redis::aio::MultiplexedConnection;

use super::VALUE;
use crate::Failure;
use crate::peers::{Client, Release};

macro_rules! script {
    ($($file:literal),+) => {
        Script::new(concat!($(include_str!(concat!("../../../../../crates/leasehold-redis/src/scripts/", $file, ".lua"))),+))
    };
}

// The same length as in leasehold, because Redis stores short values differently.
const SESSION: &str = "f100000000000000000000000000000f";

pub(crate) struct RedisBaseline {
    connection: MultiplexedConnection,
    keys: [String; 5],
    /// The hashes of the scripts that enqueue and withdraw.
    scripts: [String; 2],
}

pub(crate) async fn connect(url: &str) -> Result<RedisBaseline, Failure> {
    let mut connection = redis::Client::open(url)?.get_multiplexed_async_connection().await?;
    let keys = ["seq", "index", "entries", "sessions", &format!("session:{SESSION}")]
        .map(|name| format!("{{bare/floor}}:{name}"));
    // The fast path needs the counter. In leasehold, storing the format version creates it.
    redis::cmd("INCR").arg(&keys[0]).exec_async(&mut connection).await?;
    let open = script!("prelude", "expiry", "open");
    expect(open.key(&keys).arg(SESSION).arg(3_600_000).invoke_async(&mut connection).await?, "ok")?;
    let scripts = [
        script!("enqueue_alone", "prelude", "enqueue").load_async(&mut connection).await?,
        script!("withdraw_alone", "prelude", "withdraw").load_async(&mut connection).await?,
    ];
    Ok(RedisBaseline { connection, keys, scripts })
}

#[async_trait]
impl Client for RedisBaseline {
    async fn lock(&self, name: &str) -> Result<Release, Failure> {
        let queue = format!("locks/{name}");
        let attempt = format!("f10000000000000f{:016x}", fastrand::u64(..));
        let [mut enqueue, mut withdraw] = self.scripts.each_ref().map(|hash| {
            let mut command = redis::cmd("EVALSHA");
            command.arg(hash).arg(self.keys.len()).arg(&self.keys).arg(SESSION).arg(&queue).arg(&attempt);
            command
        });
        let mut connection = self.connection.clone();
        expect(enqueue.arg("x").arg(VALUE).arg("0").query_async(&mut connection).await?, "alone")?;
        Ok(Box::pin(async move { expect(withdraw.arg("0").query_async(&mut connection).await?, "removed") }))
    }
}

/// Checks the reply, so failed calls are never measured.
fn expect(reply: Vec<Vec<u8>>, word: &str) -> Result<(), Failure> {
    match reply.first() {
        Some(first) if first == word.as_bytes() => Ok(()),
        _ => Err(format!("a script of the floor did not answer {word}").into()),
    }
}
