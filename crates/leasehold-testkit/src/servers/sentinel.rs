use std::process::Command;

use super::cluster::Cluster;
use super::context::LaunchContext;
use super::error::StartError;
use super::options::ServerOptions;
use super::redis::{PACKAGE, Redis, RedisProtocol, RedisServer, try_command};
use super::server::kind::ServerKind;
use super::server::{POLL_INTERVAL, Server, poll_until_ok, start_members};

/// The number of sentinels. A majority must agree on a failover.
const SENTINELS: usize = 3;

/// The [`Service`](super::Service) type for a Redis sentinel.
#[derive(Debug, Clone, Copy)]
pub enum Sentinel {}

impl RedisProtocol for Sentinel {}

impl ServerKind for Sentinel {
    const NAME: &'static str = "redis-sentinel";
    const SUPPORTS_TLS: bool = false;
    const FOREIGN_ENV_PREFIX: Option<&'static str> = Some("REDIS_");

    /// Configures a sentinel for the primary named in the configuration lines of the options.
    fn command(context: &LaunchContext) -> Result<Command, StartError> {
        let LaunchContext { options, dir, .. } = context;
        let lines = options.config_lines.join("\n");
        let config = format!("port {}\nbind 127.0.0.1\ndir {}\n{lines}\n", context.port(), dir.display());
        let mut command = Command::new(PACKAGE.program(options.program.as_deref(), "redis-server")?);
        // A sentinel needs a configuration file to save its state in.
        command.arg(context.write("sentinel.conf", &config)?).arg("--sentinel").args(&options.args);
        Ok(command)
    }

    async fn is_serving(endpoint: &str) -> bool {
        Redis::is_serving(endpoint).await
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
        let sentinels = start_members(&watch, SENTINELS).await.unwrap_or_else(|error| error.panic());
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
        poll_until_ok(POLL_INTERVAL, || async {
            let mut reported = Vec::new();
            for sentinel in self.sentinels.iter().filter(|sentinel| sentinel.is_running()) {
                let question = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", Self::NAME];
                let address = try_command(&sentinel.endpoint(), &question).await;
                reported.extend(address.map(|address| address.texts().join(":")));
            }
            for server in self.servers() {
                let votes = reported.iter().filter(|endpoint| **endpoint == server.endpoint()).count();
                if votes * 2 > SENTINELS && server.is_leader().await {
                    return Ok(server);
                }
            }
            Err(format!("no primary; reported: {reported:?}"))
        })
        .await
    }

    async fn wait_for_discovery(&self) {
        for sentinel in &self.sentinels {
            poll_until_ok(POLL_INTERVAL, || async {
                let reported = sentinel.command(&["SENTINEL", "MASTER", Self::NAME]).await.texts();
                let has = |name: &str, count: usize| {
                    reported.chunks(2).any(|field| field == [name, &count.to_string()])
                };
                let complete =
                    has("num-slaves", self.servers().len() - 1) && has("num-other-sentinels", SENTINELS - 1);
                complete.then_some(()).ok_or(format!("the sentinels do not know each other: {reported:?}"))
            })
            .await;
        }
    }
}
