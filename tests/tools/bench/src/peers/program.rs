//! A library of another language, run as a program with a line protocol.
//!
//! The program prints `ready` and its [version](Peer::version). It replies to each command with
//! `done` and these numbers. The TTLs are in seconds, and the replies' times in nanoseconds.
//!
//! | Command | Numbers |
//! |---|---|
//! | `connect CLIENTS TTL`, `group MEMBERS` | none |
//! | `free ROUNDS`, `new-names ROUNDS`, `at-once LOCKS NEW_PERCENT` | the elapsed time |
//! | `contend RECIPE WORK_MS TIME_MS PERMITS TASKS VARIATION` | the four fields of each [`Grant`] |
//! | `hold LOCK TTL` | none; connects, and acquires and keeps the numbered lock |
//!
//! Only Curator has a semaphore, so the other programs ignore the last three words of `contend`.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_fixtures::build_peer;
use leasehold_fixtures::process::Worker;

use super::Peer;
use crate::contest::{Contest, Grant, Recipe};
use crate::results::Work;
use crate::{Failure, options};

/// Java and Python need a thread per lock, and etcd refuses requests if the Go client sends many
/// more than this.
const MAX_LOCKS_AT_ONCE: usize = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Foreign {
    Go,
    Curator,
    Kazoo,
    RedisPy,
    ClientGo,
}

impl Foreign {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Go => "Go client",
            Self::Curator => "Curator",
            Self::Kazoo => "kazoo",
            Self::RedisPy => "redis-py",
            Self::ClientGo => "client-go",
        }
    }

    /// Builds the program, and returns its command line. Panics if a toolchain is missing.
    async fn build(self) -> Vec<String> {
        let python = async |program| {
            let interpreter = build_peer("python-venv.sh", &["tests/tools/bench/programs/requirements.txt"]);
            // `-B` keeps bytecode out of the source directory.
            vec![interpreter.await, "-B".into(), format!("{}/programs/{program}", env!("CARGO_MANIFEST_DIR"))]
        };

        match self {
            Self::Go => vec![build_peer("go-peer.sh", &["benchmark"]).await],
            Self::ClientGo => vec![build_peer("go-peer.sh", &["election"]).await],
            Self::Kazoo => python("kazoo_lock.py").await,
            Self::RedisPy => python("redis_py.py").await,
            Self::Curator => {
                let source = "tests/tools/bench/programs/curator/CuratorBenchmark.java";
                let java = std::env::var("LEASEHOLD_JAVA_BIN").unwrap_or_else(|_| "java".into());
                vec![
                    java,
                    "-cp".into(),
                    build_peer("curator-peer.sh", &[source]).await,
                    "CuratorBenchmark".into(),
                ]
            }
        }
    }
}

pub(crate) struct Program {
    library: Foreign,
    version: String,
    ttl: Duration,
    line: Vec<String>,
    worker: Worker,
}

impl Program {
    pub(crate) async fn start(library: Foreign, address: &str, ttl: Duration) -> Box<dyn Peer> {
        let line = [library.build().await, vec![address.to_owned()]].concat();
        let mut worker = Worker::start(&line[0], &line[1..]);
        Box::new(Self { library, version: worker.expect("ready").await, ttl, line, worker })
    }

    /// Sends a command and returns the numbers in the reply.
    async fn request(&mut self, line: &str) -> Result<Vec<u64>, Failure> {
        let answer = self.worker.request(line, "done").await;
        Ok(answer.split_whitespace().map(str::parse).collect::<Result<_, _>>()?)
    }

    async fn request_time(&mut self, line: &str) -> Result<Duration, Failure> {
        Ok(Duration::from_nanos(self.worker.request(line, "done").await.parse()?))
    }
}

#[async_trait(?Send)]
impl Peer for Program {
    fn name(&self) -> &'static str {
        self.library.name()
    }

    fn version(&self) -> Option<String> {
        Some(self.version.clone())
    }

    fn pid(&self) -> u32 {
        self.worker.pid().expect("the program runs")
    }

    fn supports(&self, work: Work) -> bool {
        match (self.library, work) {
            (Foreign::ClientGo, _) => matches!(work, Work::Handoff | Work::Takeover),
            (Foreign::Curator, Work::Contended(_) | Work::Join(_)) => true,
            (_, Work::Contended(contest)) => contest.recipe == Recipe::Mutex,
            (_, Work::AtOnce(locks) | Work::AtOnceNew { locks, .. }) => locks <= MAX_LOCKS_AT_ONCE,
            _ => matches!(work, Work::Free | Work::NewNames | Work::Takeover | Work::Restart),
        }
    }

    fn holder_command(&self, _recovery_dir: Option<&Path>) -> Vec<String> {
        self.line.clone()
    }

    async fn connect(&mut self, clients: usize) -> Result<(), Failure> {
        // The program of client-go knows only `hold` and `again`.
        if self.library != Foreign::ClientGo {
            self.request(&format!("connect {clients} {}", self.ttl.as_secs())).await?;
        }
        Ok(())
    }

    async fn free(&mut self, rounds: usize) -> Result<Duration, Failure> {
        self.request_time(&format!("free {rounds}")).await
    }

    async fn new_names(&mut self, rounds: usize) -> Result<Duration, Failure> {
        self.request_time(&format!("new-names {rounds}")).await
    }

    async fn at_once(&mut self, locks: usize, new_percent: usize) -> Result<Duration, Failure> {
        self.request_time(&format!("at-once {locks} {new_percent}")).await
    }

    async fn contend(&mut self, contest: Contest, time: Duration) -> Result<Vec<Grant>, Failure> {
        let Contest { recipe, permits, variation, work_ms, tasks, .. } = contest;
        let recipe = options::name(recipe);
        let line = format!("contend {recipe} {work_ms} {} {permits} {tasks} {variation}", time.as_millis());
        let numbers = self.request(&line).await?;
        let grants = numbers.as_chunks().0.iter().map(|&[task, asked, granted, done]| {
            let [asked, granted, done] = [asked, granted, done].map(Duration::from_nanos);
            Grant { task: task as usize, asked, granted, done }
        });
        Ok(grants.collect())
    }

    async fn resize_group(&mut self, members: usize) -> Result<(), Failure> {
        self.request(&format!("group {members}")).await.map(drop)
    }
}
