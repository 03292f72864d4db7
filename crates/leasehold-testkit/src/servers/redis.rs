use std::process::Command;
use std::time::Duration;

use super::context::LaunchContext;
use super::error::StartError;
use super::resp::{RedisClient, RedisReply};
use super::server::kind::ServerKind;
use super::server::{Package, Server, Service};

pub(super) const PACKAGE: Package =
    Package { what: "Redis", package: "redis-server", variable: "LEASEHOLD_REDIS_BIN" };

/// The [`Service`](super::Service) type for Redis.
#[derive(Debug, Clone, Copy)]
pub enum Redis {}

/// A service that uses the Redis protocol: a server, a cluster node or a sentinel.
pub trait RedisProtocol: Service {}

impl RedisProtocol for Redis {}

/// A single Redis server. The append-only file is synced at every write, so a kill loses no data.
pub type RedisServer = Server<Redis>;

impl ServerKind for Redis {
    const NAME: &'static str = "redis";
    const FOREIGN_ENV_PREFIX: Option<&'static str> = Some("REDIS_");
    const USES_LIBC_CLOCK: bool = true;

    /// Makes the first member the primary, and the other members its Redis replicas.
    fn command(context: &LaunchContext) -> Result<Command, StartError> {
        let primary = context.members[0].client.number().to_string();
        let replica = ["--replicaof", "127.0.0.1", &primary];
        server_command(context, if context.index == 0 { &[] } else { &replica })
    }

    /// Returns `true` once the data is loaded, or if the server demands a password.
    async fn is_serving(endpoint: &str) -> bool {
        match try_command(endpoint, &["PING"]).await {
            Some(RedisReply::Error(error)) => error.starts_with("NOAUTH"),
            answer => answer.is_some(),
        }
    }

    async fn is_leader(endpoint: &str) -> bool {
        let role = try_command(endpoint, &["ROLE"]).await;
        matches!(role, Some(RedisReply::List(role)) if role.first() == Some(&RedisReply::Value(b"master".to_vec())))
    }
}

/// Returns the command of a persistent server, with the additional arguments `more`.
pub(super) fn server_command(context: &LaunchContext, more: &[&str]) -> Result<Command, StartError> {
    let mut command = Command::new(PACKAGE.program(context.options.program.as_deref(), "redis-server")?);
    command.args(["--port", &context.port().to_string(), "--bind", "127.0.0.1"]);
    command.arg("--dir").arg(context.create_data_dir()?);
    command.args(["--save", "", "--appendonly", "yes", "--appendfsync", "always", "--daemonize", "no"]);
    command.args(more);
    if let Some((tls, port)) = context.tls() {
        command
            .args(["--tls-port", &port.number().to_string()])
            .args(["--tls-cert-file", &context.write("tls-cert.pem", &tls.certificate)?])
            .args(["--tls-key-file", &context.write("tls-key.pem", &tls.key)?])
            .args(["--tls-ca-cert-file", &context.write("tls-ca.pem", &tls.authorities)?])
            .args(["--tls-auth-clients", if tls.client_certificate_required { "yes" } else { "no" }]);
    }
    command.args(&context.options.args);
    Ok(command)
}

pub(super) async fn try_command(endpoint: &str, words: &[&str]) -> Option<RedisReply> {
    RedisClient::connect(endpoint).await.ok()?.command(words).await.ok()
}

impl<S: RedisProtocol> Server<S> {
    /// Sends a command on a new connection, bypassing the client under test.
    ///
    /// # Panics
    /// If the connection fails or the server replies with an error.
    pub async fn command(&self, words: &[impl AsRef<[u8]>]) -> RedisReply {
        let mut client = self.expect("connect", RedisClient::connect(&self.endpoint()).await);
        match self.expect("send a command", client.command(words).await) {
            RedisReply::Error(error) => panic!("{} refused: {error}", self.description()),
            reply => reply,
        }
    }

    /// Returns the keys that match a Redis glob pattern.
    pub async fn keys(&self, pattern: &str) -> Vec<String> {
        let mut keys = Vec::new();
        let mut cursor = "0".to_owned();
        loop {
            let page = self.command(&["SCAN", &cursor, "MATCH", pattern, "COUNT", "1000"]).await;
            let Some([next, found]) = page.as_list() else { panic!("invalid SCAN reply: {page:?}") };
            keys.extend(found.texts());
            cursor = next.text();
            if cursor == "0" {
                keys.sort_unstable();
                keys.dedup();
                return keys;
            }
        }
    }

    /// Returns how often a command was called, including calls from scripts.
    pub async fn command_calls(&self, command: &str) -> u64 {
        self.stat(command, "calls").await
    }

    /// Returns the total time that the server spent on a command, including calls from scripts.
    pub async fn command_time(&self, command: &str) -> Duration {
        Duration::from_micros(self.stat(command, "usec").await)
    }

    /// Returns a field of the command's statistics, or 0 if the command was never called.
    async fn stat(&self, command: &str, name: &str) -> u64 {
        let stats = self.command(&["INFO", "commandstats"]).await.text();
        let fields = stats.lines().find_map(|line| line.strip_prefix(&format!("cmdstat_{command}:")));
        let mut fields = fields.unwrap_or_default().split(',');
        let value = fields.find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
        value.and_then(|value| value.parse().ok()).unwrap_or(0)
    }
}
