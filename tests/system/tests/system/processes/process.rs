//! Handles for the services and worker processes of these tests.

use std::collections::VecDeque;
use std::str::FromStr;
use std::time::Duration;

use leasehold::FencingToken;
use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{EtcdServer, PostgresServer, RedisServer, ServerOptions, ZooKeeperServer};
use tokio::time::{Instant, timeout};

/// The TTL, in seconds, of processes that are killed or paused.
pub(crate) const SHORT_TTL: u64 = 6;

/// The TTL, in seconds, of all remaining processes.
pub(crate) const LONG_TTL: u64 = 15;

/// The time to watch for an event that must not happen.
pub(crate) const QUIET: Duration = Duration::from_millis(300);

/// The timeout for a queue to reach an expected state.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// A running service, stopped on drop.
pub(crate) struct Service {
    /// The URL without the TTL.
    url: String,
    /// Dropping the server stops it.
    _server: Box<dyn Send + Sync>,
}

impl Service {
    pub(crate) async fn etcd() -> Self {
        let server = EtcdServer::start(ServerOptions::default()).await;
        let url = format!("etcd://{}?", server.endpoint());
        Self { url, _server: Box::new(server) }
    }

    pub(crate) async fn zookeeper() -> Self {
        let server = ZooKeeperServer::start(ServerOptions::default()).await;
        let url = format!("zookeeper://{}?tick=500ms&", server.endpoint());
        Self { url, _server: Box::new(server) }
    }

    pub(crate) async fn redis() -> Self {
        let server = RedisServer::start(ServerOptions::default()).await;
        let url = format!("redis://{}?", server.endpoint());
        Self { url, _server: Box::new(server) }
    }

    pub(crate) async fn postgres() -> Self {
        let server = PostgresServer::start(ServerOptions::default()).await;
        let url = format!("{}&", server.url("processes"));
        Self { url, _server: Box::new(server) }
    }

    /// Returns the URL with a TTL of `ttl` seconds.
    pub(crate) fn url(&self, ttl: u64) -> String {
        format!("{}ttl={ttl}s&connect_timeout=60s", self.url)
    }

    /// Starts a worker with a TTL of `ttl` seconds and waits until it is connected.
    pub(crate) async fn process(&self, ttl: u64) -> Process {
        let worker = env!("CARGO_BIN_EXE_leasehold-test-recipe-worker");
        let mut worker = Worker::start(worker, [self.url(ttl)]);
        worker.expect("ready").await;
        let pid = worker.pid().expect("it runs");
        Process { worker, pid, unread: VecDeque::new() }
    }

    /// Starts `N` workers.
    pub(crate) async fn processes<const N: usize>(&self, ttl: u64) -> [Process; N] {
        let mut processes = Vec::with_capacity(N);
        for _ in 0..N {
            processes.push(self.process(ttl).await);
        }
        processes.try_into().unwrap_or_else(|_| unreachable!("there are N"))
    }
}

/// A worker and its unread output.
pub(crate) struct Process {
    pub(crate) worker: Worker,
    pid: u32,
    unread: VecDeque<String>,
}

impl Process {
    /// Sends a line, `ID COMMAND`.
    pub(crate) async fn send(&mut self, line: &str) {
        self.worker.send(line).await;
    }

    /// Returns the next outcome of `id`, and buffers the outcomes of other IDs.
    pub(crate) async fn receive(&mut self, id: &str) -> String {
        let mut from = 0;
        loop {
            for at in from..self.unread.len() {
                if let Some(outcome) = outcome_for_id(&self.unread[at], id) {
                    let outcome = outcome.to_owned();
                    self.unread.remove(at);
                    return outcome;
                }
            }
            from = self.unread.len();
            let line = self.worker.line().await;
            let line = line.unwrap_or_else(|| panic!("the worker exited without an outcome for {id}"));
            self.unread.push_back(line);
        }
    }

    /// Sends a line and returns the next outcome of its ID.
    pub(crate) async fn request(&mut self, line: &str) -> String {
        self.send(line).await;
        let id = line.split_whitespace().next().expect("a line has an ID");
        self.receive(id).await
    }

    /// Sends a line and asserts its outcome.
    pub(crate) async fn request_expecting(&mut self, line: &str, outcome: &str) {
        assert_eq!(self.request(line).await, outcome, "{line}");
    }

    /// Sends a line and expects an error of the given kind.
    pub(crate) async fn request_expecting_error(&mut self, line: &str, kind: &str) {
        let outcome = self.request(line).await;
        assert!(outcome.starts_with(&format!("error {kind} ")), "{line}: {outcome}");
    }

    /// Sends a line and expects a grant.
    pub(crate) async fn acquire(&mut self, line: &str) -> FencingToken {
        value_after("granted ", &self.request(line).await)
    }

    /// Expects a grant as the next outcome of `id`.
    pub(crate) async fn expect_grant(&mut self, id: &str) -> FencingToken {
        value_after("granted ", &self.receive(id).await)
    }

    /// Returns the loss event and the last command's outcome, which may arrive in either order.
    pub(crate) async fn expect_loss(&mut self, id: &str) -> (String, String) {
        let one = self.receive(id).await;
        let other = self.receive(id).await;
        if one.starts_with("lost ") { (one, other) } else { (other, one) }
    }

    /// Asserts that the session of `id` has expired, and that the last command failed as `Lost`.
    pub(crate) async fn expect_expiry_and_refusal(&mut self, id: &str) {
        let (lost, late) = self.expect_loss(id).await;
        assert!(is_expiry(&lost), "{lost}");
        assert!(late.starts_with("error Lost "), "{late}");
    }

    /// Asserts that `id` has no unread outcome and reports none within `time`.
    pub(crate) async fn expect_silence(&mut self, id: &str, time: Duration) {
        if let Ok(outcome) = timeout(time, self.receive(id)).await {
            panic!("unexpected outcome for {id}: {outcome}");
        }
    }

    /// Polls until the queue matches the given holder and waiter labels.
    pub(crate) async fn wait_for_queue(&mut self, recipe: &str, name: &str, queue: &[String]) {
        let expected = format!("contenders {}", queue.join(" "));
        let until = Instant::now() + WAIT_TIMEOUT;
        loop {
            // No sleep is needed: each poll is a round trip through the worker and the service.
            let seen = self.request(&format!("look admin contenders {recipe} {name}")).await;
            if seen == expected {
                return;
            }
            assert!(Instant::now() < until, "expected {expected:?}, found {seen:?}");
        }
    }

    /// Returns this process's queue label as a holder.
    pub(crate) fn holder_label(&self) -> String {
        format!("holds:{}", self.pid)
    }

    /// Returns this process's queue label as a waiter.
    pub(crate) fn waiter_label(&self) -> String {
        format!("waits:{}", self.pid)
    }

    /// Kills the process with SIGKILL.
    pub(crate) async fn kill(mut self) {
        self.worker.kill().await;
    }
}

/// Returns the outcome if the line belongs to `id`.
fn outcome_for_id<'a>(line: &'a str, id: &str) -> Option<&'a str> {
    line.strip_prefix(id)?.strip_prefix(' ')
}

/// Parses the rest of an outcome that must start with `prefix`.
pub(crate) fn value_after<T: FromStr>(prefix: &str, outcome: &str) -> T {
    let value = outcome.strip_prefix(prefix).and_then(|value| value.parse().ok());
    value.unwrap_or_else(|| panic!("expected {prefix:?} and a value, found {outcome:?}"))
}

/// Returns `true` for a session expiry, detected either locally or by the service.
pub(crate) fn is_expiry(outcome: &str) -> bool {
    matches!(outcome, "lost DeadlinePassed" | "lost SessionEnded")
}

/// Generates each test for every service. Each test has its own server.
macro_rules! on_every_service {
    ($($(#[$attribute:meta])* $case:ident),+ $(,)?) => {
        leasehold_fixtures::test_module!(etcd, $crate::processes::process::Service::etcd().await,
            $($(#[$attribute])* $case)+);
        leasehold_fixtures::test_module!(zookeeper, $crate::processes::process::Service::zookeeper().await,
            $($(#[$attribute])* $case)+);
        leasehold_fixtures::test_module!(redis, $crate::processes::process::Service::redis().await,
            $($(#[$attribute])* $case)+);
    };
}

pub(crate) use on_every_service;
