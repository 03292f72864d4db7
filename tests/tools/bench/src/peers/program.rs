//! A library of another language, run as a program with a line protocol.
//!
//! Once connected, the program prints `ready` and the library's version. It replies
//! to each command with `done` and these numbers (times in nanoseconds):
//!
//! - `uncontended ROUNDS`: elapsed time, wake-ups.
//! - `at-once LOCKS`: the same. All locks share a client.
//! - `hold LOCK TTL`: none. Acquires and keeps the numbered lock, in a new session with a TTL in
//!   seconds.
//! - `prepare CONTENDERS`: none.
//! - `group MEMBERS`: none. See [`Peer::resize_group`]; only Curator obeys this.
//! - `disconnect KEPT`: none. Closes all further clients; only Curator obeys this.
//! - `contend CONTENDERS SECONDS`: elapsed time, owner changes, all acquisitions, wake-ups, median
//!   wait, 99th percentile wait, and the grants of each contender.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_fixtures::process::Worker;
use tokio::process::Command;

use super::Peer;
use crate::Failure;
use crate::measure::{ContentionResult, Cost, Waits};

/// The repository's root.
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");

/// Java and Python need a thread per lock, and etcd refuses many more requests of Go's client.
const MAX_LOCKS_AT_ONCE: usize = 1_000;

pub(crate) struct Program {
    name: String,
    commands: &'static [&'static str],
    is_election: bool,
    line: Vec<String>,
    worker: Worker,
}

impl Program {
    /// Starts the peer for redis-py's lock.
    pub(crate) async fn redis_py(endpoint: &str) -> Result<Self, Failure> {
        let own = Self::python("redis-py", "redis_py.py", endpoint).await?;
        Ok(Self { commands: &["set", "evalsha", "eval"], ..own })
    }

    /// Starts the peer for kazoo's lock.
    pub(crate) async fn kazoo(endpoint: &str) -> Result<Self, Failure> {
        Self::python("kazoo", "kazoo_lock.py", endpoint).await
    }

    /// Starts the peer for the mutex of etcd's Go client.
    pub(crate) async fn go(endpoint: &str) -> Result<Self, Failure> {
        let program = run_build_script("ci/peers/go-peer.sh", &["benchmark"]).await?;
        Self::start("Go's concurrency.Mutex", vec![program, endpoint.to_owned()]).await
    }

    /// Starts the peer for client-go's election, which obeys only `hold` and `again`.
    pub(crate) async fn client_go(kubeconfig: &Path) -> Result<Self, Failure> {
        let program = run_build_script("ci/peers/go-peer.sh", &["election"]).await?;
        let own = Self::start("client-go", vec![program, kubeconfig.display().to_string()]).await?;
        Ok(Self { is_election: true, ..own })
    }

    /// Starts the peer for Curator's mutex, with `warm` warm-up acquisitions.
    pub(crate) async fn curator(endpoint: &str, warm: usize) -> Result<Self, Failure> {
        let class_path = run_build_script(
            "ci/peers/curator-peer.sh",
            &["tests/tools/bench/programs/curator/CuratorMutex.java"],
        )
        .await?;
        let java = std::env::var("LEASEHOLD_JAVA_BIN").unwrap_or_else(|_| "java".into());
        let line = [&java, "-Xmx256m", "-XX:+UseSerialGC", "-cp", &class_path, "CuratorMutex", endpoint];
        let mut curator = Self::start("Curator", line.map(str::to_owned).to_vec()).await?;
        curator.warm_up(warm).await?;
        Ok(curator)
    }

    async fn python(name: &str, program: &str, endpoint: &str) -> Result<Self, Failure> {
        let interpreter = run_build_script("ci/peers/python-venv.sh", &[]).await?;
        let program = Path::new(ROOT).join("tests/tools/bench/programs").join(program);
        // `-B` keeps bytecode out of the source directory.
        let line = vec![interpreter, "-B".into(), program.display().to_string(), endpoint.to_owned()];
        Self::start(name, line).await
    }

    async fn start(name: &str, line: Vec<String>) -> Result<Self, Failure> {
        let mut worker = Worker::start(&line[0], &line[1..]);
        let version = worker.expect("ready").await;
        let name = [name, &version].join(" ").trim_end().to_owned();
        Ok(Self { name, commands: &[], is_election: false, line, worker })
    }

    /// Sends a command and returns the numbers in the reply.
    async fn request(&mut self, line: &str) -> Result<Vec<u64>, Failure> {
        let answer = self.worker.request(line, "done").await;
        Ok(answer.split_whitespace().map(str::parse).collect::<Result<_, _>>()?)
    }

    async fn request_cost(&mut self, line: &str) -> Result<Cost, Failure> {
        match self.request(line).await?.as_slice() {
            [nanos, wake_ups] => Ok(Cost { time: Duration::from_nanos(*nanos), wake_ups: *wake_ups }),
            answer => Err(self.protocol_error(answer)),
        }
    }

    fn protocol_error(&self, answer: &[u64]) -> Failure {
        format!("{} answered {answer:?}", self.name).into()
    }
}

#[async_trait]
impl Peer for Program {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn commands(&self) -> &'static [&'static str] {
        self.commands
    }

    fn is_election(&self) -> bool {
        self.is_election
    }

    fn pid(&self) -> Option<u32> {
        self.worker.pid()
    }

    fn holder_command(&self) -> Option<Vec<String>> {
        Some(self.line.clone())
    }

    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure> {
        self.request_cost(&format!("uncontended {rounds}")).await
    }

    async fn at_once(&mut self, locks: usize) -> Result<Option<Cost>, Failure> {
        if locks > MAX_LOCKS_AT_ONCE {
            return Ok(None);
        }
        self.request_cost(&format!("at-once {locks}")).await.map(Some)
    }

    async fn resize_group(&mut self, members: usize) -> Result<bool, Failure> {
        Ok(self.name.starts_with("Curator") && self.request(&format!("group {members}")).await?.is_empty())
    }

    async fn prepare(&mut self, contenders: usize) -> Result<(), Failure> {
        self.request(&format!("prepare {contenders}")).await.map(drop)
    }

    async fn disconnect(&mut self) -> Result<(), Failure> {
        self.request("disconnect 1").await.map(drop)
    }

    async fn contend(&mut self, contenders: usize, time: Duration) -> Result<ContentionResult, Failure> {
        match self.request(&format!("contend {contenders} {}", time.as_secs_f64())).await?.as_slice() {
            [nanos, changes, acquisitions, wake_ups, median, p99, grants @ ..] => Ok(ContentionResult {
                grants: grants.to_vec(),
                changes: *changes,
                took: Duration::from_nanos(*nanos),
                acquisitions: *acquisitions,
                wake_ups: *wake_ups,
                waits: Waits { median: Duration::from_nanos(*median), p99: Duration::from_nanos(*p99) },
            }),
            answer => Err(self.protocol_error(answer)),
        }
    }
}

/// Runs a build script and returns its output, or an error naming the missing tool. Does not
/// block, because connected clients must renew their sessions during a long build.
async fn run_build_script(script: &str, arguments: &[&str]) -> Result<String, Failure> {
    let made = Command::new(Path::new(ROOT).join(script)).args(arguments).output().await;
    let made = made.map_err(|error| format!("{script}: {error}"))?;
    if !made.status.success() {
        return Err(String::from_utf8_lossy(&made.stderr).trim().into());
    }
    Ok(String::from_utf8(made.stdout)?.trim().to_owned())
}
