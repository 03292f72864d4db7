//! The minimum cost on Redis: leasehold's scripts, called directly with the same client crate.

use std::time::Duration;

use async_trait::async_trait;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Script};
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use crate::Failure;
use crate::measure::{self, ContentionResult, Cost, Stopwatch};
use crate::peers::Peer;

macro_rules! source {
    ($($file:literal),+) => {
        concat!($(include_str!(concat!("../../../../../crates/leasehold-redis/src/scripts/", $file, ".lua"))),+)
    };
}

// The same lengths as in leasehold, because Redis stores short values differently.
const SESSION: &str = "f100000000000000000000000000000f";
const VALUE: &[u8] =
    b"host=a%2Dserver%2Din%2Da%2Drack&pid=12345&since=1764181234567&purpose=&job=0123456789ab";

/// Returns scripts that do less than leasehold's, to show where the server's time goes. They are
/// not locks. Each entry has a name, and replacements for the two scripts.
fn reduced_scripts() -> [(&'static str, String, String); 3] {
    let silent = |script: &str| {
        let lines: Vec<_> = script.lines().filter(|line| !line.contains("'PUBLISH'")).collect();
        lines.join("\n").replace(" and call('HEXISTS', entries, '!' .. attempt) == 0", "")
    };
    [
        ("two empty scripts", "return { 'alone' }".into(), "return { 'removed' }".into()),
        // No check of the session or of a tombstone, no clock, and no notification.
        (
            "two scripts with 6 of the 18 commands",
            "redis.call('ZLEXCOUNT', KEYS[2], '[' .. ARGV[2] .. '/', '(' .. ARGV[2] .. '0')
            redis.call('INCR', KEYS[1])
            redis.call('HSET', KEYS[3], ARGV[3], ARGV[1], '=' .. ARGV[3], ARGV[5])
            redis.call('ZADD', KEYS[2], '0', ARGV[2] .. '/' .. ARGV[3], '0', '!' .. ARGV[1] .. ARGV[3])
            return { 'alone' }"
                .into(),
            "redis.call('ZREM', KEYS[2], ARGV[2] .. '/' .. ARGV[3], '!' .. ARGV[1] .. ARGV[3])
            redis.call('HDEL', KEYS[3], ARGV[3], '=' .. ARGV[3])
            return { 'removed' }"
                .into(),
        ),
        // leasehold's fast paths, without notifications and without the check for a tombstone.
        (
            "two scripts with 13 of the 18 commands",
            silent(source!("enqueue_alone")),
            silent(source!("withdraw_alone")),
        ),
    ]
}

pub(crate) struct RedisFloor {
    name: &'static str,
    connection: MultiplexedConnection,
    keys: [String; 5],
    enqueue: Script,
    withdraw: Script,
    attempts: u64,
}

impl RedisFloor {
    /// Opens a session in a namespace of its own.
    pub(crate) async fn open(endpoint: &str) -> Result<Self, Failure> {
        Self::over("the same two scripts, bare", connect(endpoint.to_owned()).await?).await
    }

    /// Like `open`, but with the connection on its own thread, safe from blocking code. Shows the
    /// cost of two thread switches, which leasehold also pays.
    pub(crate) async fn open_on_own_thread(endpoint: &str) -> Result<Self, Failure> {
        let (connect, (give, given)) = (connect(endpoint.to_owned()), oneshot::channel());
        let runtime = Builder::new_current_thread().enable_all().build()?;
        std::thread::spawn(move || {
            runtime.block_on(async {
                // The run may be over.
                let _ = give.send(connect.await);
                std::future::pending::<()>().await
            })
        });
        Self::over("bare, with a thread for the connection", given.await??).await
    }

    /// Opens a floor for each pair of [`reduced_scripts`].
    pub(crate) async fn open_reduced(endpoint: &str) -> Result<Vec<Self>, Failure> {
        let mut floors = Vec::new();
        for (name, enqueue, withdraw) in reduced_scripts() {
            let mut floor = Self::over(name, connect(endpoint.to_owned()).await?).await?;
            (floor.enqueue, floor.withdraw) = (Script::new(&enqueue), Script::new(&withdraw));
            floor.load_scripts().await?;
            floors.push(floor);
        }
        Ok(floors)
    }

    async fn load_scripts(&mut self) -> Result<(), Failure> {
        for script in [&self.enqueue, &self.withdraw] {
            script.prepare_invoke().load_async(&mut self.connection).await?;
        }
        Ok(())
    }

    async fn over(name: &'static str, mut connection: MultiplexedConnection) -> Result<Self, Failure> {
        let keys = ["seq", "index", "entries", "sessions", &format!("session:{SESSION}")]
            .map(|name| format!("{{bare/floor}}:{name}"));
        let (enqueue, withdraw) = (
            Script::new(source!("enqueue_alone", "prelude", "enqueue")),
            Script::new(source!("withdraw_alone", "prelude", "withdraw")),
        );
        // The fast path needs the counter. In leasehold, storing the format version creates it.
        redis::cmd("INCR").arg(&keys[0]).exec_async(&mut connection).await?;
        let open = Script::new(source!("prelude", "expiry", "open"));
        let mut opening = open.prepare_invoke();
        opening.key(&keys).arg(SESSION).arg(3_600_000);
        expect(opening.invoke_async(&mut connection).await?, "ok")?;
        let mut floor = Self { name, connection, keys, enqueue, withdraw, attempts: 0 };
        floor.load_scripts().await?;
        Ok(floor)
    }

    /// Sends the requests of a lock and its release.
    fn pair(&mut self, queue: String) -> impl Future<Output = Result<(), Failure>> + Send + use<> {
        self.attempts += 1;
        let attempt = format!("f10000000000000f{:016x}", self.attempts);
        let mut enqueue = evalsha(&self.enqueue, &self.keys);
        enqueue.arg(&queue).arg(&attempt).arg("x").arg(VALUE).arg("0");
        let mut withdraw = evalsha(&self.withdraw, &self.keys);
        withdraw.arg(queue).arg(attempt).arg("0");
        let mut connection = self.connection.clone();
        async move {
            expect(enqueue.query_async(&mut connection).await?, "alone")?;
            expect(withdraw.query_async(&mut connection).await?, "removed")
        }
    }
}

#[async_trait]
impl Peer for RedisFloor {
    fn name(&self) -> String {
        self.name.to_owned()
    }

    fn commands(&self) -> &'static [&'static str] {
        &["evalsha"]
    }

    fn contends(&self, _contenders: usize) -> bool {
        false
    }

    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure> {
        let started = Stopwatch::now()?;
        for _ in 0..rounds {
            self.pair("locks/alone".to_owned()).await?;
        }
        started.cost()
    }

    async fn at_once(&mut self, locks: usize) -> Result<Option<Cost>, Failure> {
        let pairs: Vec<_> = (0..locks).map(|lock| self.pair(format!("locks/{lock:06}"))).collect();
        measure::run_concurrently(pairs).await.map(Some)
    }

    async fn prepare(&mut self, _contenders: usize) -> Result<(), Failure> {
        Ok(())
    }

    async fn contend(&mut self, _contenders: usize, _time: Duration) -> Result<ContentionResult, Failure> {
        Err("the bare scripts do not contend".into())
    }
}

async fn connect(endpoint: String) -> Result<MultiplexedConnection, Failure> {
    let client = redis::Client::open(format!("redis://{endpoint}"))?;
    // With thousands of concurrent requests, the last replies exceed the default timeout.
    let config = AsyncConnectionConfig::new().set_response_timeout(None);
    Ok(client.get_multiplexed_async_connection_with_config(&config).await?)
}

fn evalsha(script: &Script, keys: &[String]) -> redis::Cmd {
    let mut command = redis::cmd("EVALSHA");
    command.arg(script.get_hash()).arg(keys.len()).arg(keys).arg(SESSION);
    command
}

/// Checks the reply, so failed calls are never measured.
fn expect(reply: Vec<Vec<u8>>, word: &str) -> Result<(), Failure> {
    match reply.first() {
        Some(first) if first == word.as_bytes() => Ok(()),
        _ => Err(format!("a script of the floor did not answer {word}").into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_names_give_the_number_of_commands() {
        let commands = |enqueue: &str, withdraw: &str| [enqueue, withdraw].concat().matches("call('").count();
        assert_eq!(commands(source!("enqueue_alone"), source!("withdraw_alone")), 18);
        assert_eq!(reduced_scripts().map(|(_, enqueue, withdraw)| commands(&enqueue, &withdraw)), [0, 6, 13]);
    }
}
