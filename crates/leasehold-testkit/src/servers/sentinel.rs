use std::fs;
use std::time::Instant;

use super::cluster::Cluster;
use super::error::StartError;
use super::options::ServerOptions;
use super::ports::Port;
use super::redis::{PACKAGE, Redis, RedisProtocol, RedisServer, try_command};
use super::server::kind::ServerKind;
use super::server::{POLL_INTERVAL, Server, start_members};
use super::storage;
use super::watchdog::CommandLine;
use crate::test_timeout::TEST_TIMEOUT;

/// The number of sentinels. A majority must agree on a failover.
const SENTINELS: usize = 3;

/// The [`Service`](super::Service) type for a Redis sentinel.
#[derive(Debug, Clone, Copy)]
pub enum Sentinel {}

impl RedisProtocol for Sentinel {}

impl ServerKind for Sentinel {
    const NAME: &'static str = "redis-sentinel";

    /// Starts sentinels that monitor the primary named in the configuration lines of `options`.
    async fn launch(options: &ServerOptions, members: usize) -> Result<Vec<Server<Self>>, StartError> {
        let program = PACKAGE.program(options.program.as_deref(), "redis-server")?;
        let mut sentinels = Vec::with_capacity(members);
        for _ in 0..members {
            let port = Port::reserve()?;
            let placed = storage::fresh_dir(options.storage, Sentinel::NAME)?;
            let mut lines = vec![
                format!("port {}", port.number()),
                "bind 127.0.0.1".to_owned(),
                format!("dir {}", placed.0.display()),
            ];
            lines.extend(options.config_lines.iter().cloned());
            // A sentinel needs a configuration file to save its state in.
            let config = placed.0.join("sentinel.conf");
            fs::write(&config, lines.join("\n") + "\n")
                .map_err(StartError::io(format!("cannot write {}", config.display())))?;
            let mut args = vec![config.into_os_string(), "--sentinel".into()];
            args.extend(options.args.iter().cloned());
            let env = options.env.clone();
            let line = CommandLine {
                program: program.clone(),
                args,
                env,
                foreign_env_prefix: Some("REDIS_"),
                stop_signal: "KILL",
                network: None,
            };
            sentinels.push(Server::launch(line, placed, port, Vec::new()).await?);
        }
        Ok(sentinels)
    }

    async fn is_serving(endpoint: &str) -> bool {
        Redis::is_serving(endpoint).await
    }

    /// Returns `false`, because sentinels elect a leader only for a failover.
    async fn is_leader(_endpoint: &str) -> bool {
        false
    }
}

/// A primary, two Redis replicas, and three sentinels that monitor them as [`NAME`](Self::NAME).
#[derive(Debug)]
pub struct RedisSentinels {
    servers: Cluster<Redis>,
    sentinels: Vec<Server<Sentinel>>,
}

impl RedisSentinels {
    /// The name under which the sentinels monitor the primary.
    pub const NAME: &'static str = "mymaster";

    /// Starts the servers with `options`, and then the sentinels. Waits until the sentinels have
    /// discovered the servers and each other, so that a failover is possible.
    ///
    /// The primary counts as failed after 700 ms without a reply.
    ///
    /// # Panics
    /// See [`Server::start`].
    pub async fn start(options: ServerOptions) -> Self {
        let servers = Cluster::start(options.clone()).await;
        let (primary, name) = (servers.node(servers.leader().await).endpoint(), Self::NAME);
        let (host, port) = primary.split_once(':').unwrap_or((&primary, ""));
        let lines = [
            format!("sentinel monitor {name} {host} {port} {}", SENTINELS / 2 + 1),
            format!("sentinel down-after-milliseconds {name} 700"),
            format!("sentinel failover-timeout {name} 4000"),
        ];
        let mut watch = ServerOptions::default().storage(options.storage);
        watch.program = options.program;
        watch.config_lines.extend(lines);
        let sentinels = match start_members(&watch, SENTINELS).await {
            Ok(sentinels) => sentinels,
            Err(error) => error.panic(),
        };
        let started = Self { servers, sentinels };
        started.wait_for_discovery().await;
        started
    }

    /// Returns the Redis servers. Any of them may be the primary.
    pub fn servers(&self) -> &[RedisServer] {
        self.servers.nodes()
    }

    /// Returns the sentinels.
    pub fn sentinels(&self) -> &[Server<Sentinel>] {
        &self.sentinels
    }

    /// Returns the addresses of the sentinels.
    pub fn endpoints(&self) -> Vec<String> {
        self.sentinels.iter().map(Server::endpoint).collect()
    }

    /// Returns the primary, once a majority of the sentinels and the server itself agree.
    ///
    /// # Panics
    /// If they do not agree within two minutes.
    pub async fn primary(&self) -> &RedisServer {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let mut reported = Vec::new();
            for sentinel in self.sentinels.iter().filter(|sentinel| sentinel.is_running()) {
                let question = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", Self::NAME];
                reported.extend(
                    try_command(&sentinel.endpoint(), &question)
                        .await
                        .map(|address| address.texts().join(":")),
                );
            }
            for server in self.servers() {
                let votes = reported.iter().filter(|endpoint| **endpoint == server.endpoint()).count();
                if votes * 2 > SENTINELS && server.is_leader().await {
                    return server;
                }
            }
            assert!(Instant::now() < deadline, "no primary after {TEST_TIMEOUT:?}; reported: {reported:?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn wait_for_discovery(&self) {
        let deadline = Instant::now() + TEST_TIMEOUT;
        for sentinel in &self.sentinels {
            loop {
                let reported = sentinel.command(&["SENTINEL", "MASTER", Self::NAME]).await.texts();
                let field = |name: &str| {
                    let value = reported
                        .iter()
                        .position(|field| field == name)
                        .map(|at| reported[at + 1].parse().unwrap_or(0));
                    value.unwrap_or(0)
                };
                if field("num-slaves") == self.servers().len() - 1
                    && field("num-other-sentinels") == self.sentinels.len() - 1
                {
                    break;
                }
                assert!(Instant::now() < deadline, "the sentinels do not know each other: {reported:?}");
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}
