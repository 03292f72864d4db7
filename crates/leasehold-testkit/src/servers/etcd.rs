use std::process::Command;
use std::{fs, io};

use super::cluster::Cluster;
use super::context::LaunchContext;
use super::error::StartError;
use super::http;
use super::metrics::Metrics;
use super::server::kind::ServerKind;
use super::server::{Package, Server};

const PACKAGE: Package = Package { what: "etcd", package: "etcd-server", variable: "LEASEHOLD_ETCD_BIN" };

/// The [`Service`](super::Service) type for etcd.
#[derive(Debug, Clone, Copy)]
pub enum Etcd {}

/// A single etcd server.
pub type EtcdServer = Server<Etcd>;

/// A cluster of three etcd servers.
pub type EtcdCluster = Cluster<Etcd>;

impl ServerKind for Etcd {
    const NAME: &'static str = "etcd";
    const PEER_PORTS: usize = 1;
    const FOREIGN_ENV_PREFIX: Option<&'static str> = Some("ETCD_");
    const SUPPORTS_NETWORK_NAMESPACES: bool = true;

    fn command(context: &LaunchContext) -> Result<Command, StartError> {
        let LaunchContext { options, members, index, .. } = context;
        let peer_url = |member: usize| format!("http://{}", members[member].peers[0].endpoint());
        let cluster: Vec<_> =
            (0..members.len()).map(|member| format!("m{member}={}", peer_url(member))).collect();
        let token: String = members.iter().map(|ports| ports.client.number().to_string()).collect();
        let client_url = format!("http://{}", context.ports().client.endpoint());
        let tls_url = context.tls().map(|(_, port)| format!(",https://{}", port.endpoint()));
        let mut command = Command::new(PACKAGE.program(options.program.as_deref(), "etcd")?);
        command.arg("--data-dir").arg(context.data_dir());
        command
            .args(["--name", &format!("m{index}")])
            .args(["--listen-client-urls", &format!("{client_url}{}", tls_url.unwrap_or_default())])
            .args(["--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url(*index)])
            .args(["--initial-advertise-peer-urls", &peer_url(*index)])
            .args(["--initial-cluster", &cluster.join(",")])
            .args(["--initial-cluster-token", &format!("leasehold-{token}")])
            .args(["--initial-cluster-state", "new"])
            .args(["--logger", "zap", "--log-outputs", "stderr", "--log-level", "warn"]);
        if let Some(tls) = &options.tls {
            command.args(["--cert-file", &context.write("tls-cert.pem", &tls.certificate)?]);
            command.args(["--key-file", &context.write("tls-key.pem", &tls.key)?]);
            // With a trusted CA file, etcd demands a certificate from every client.
            if tls.client_certificate_required {
                command.arg("--client-cert-auth");
                command.args(["--trusted-ca-file", &context.write("tls-ca.pem", &tls.authorities)?]);
            }
        }
        command.args(&options.args);
        if cfg!(target_arch = "aarch64") {
            // Without this variable, etcd 3.4 refuses to run on arm64.
            command.env("ETCD_UNSUPPORTED_ARCH", "arm64");
        }
        Ok(command)
    }

    /// Queries `/health`, which succeeds only if there is a leader and no alarm.
    async fn is_serving(endpoint: &str) -> bool {
        http::request(endpoint, "/health", None).await.is_ok()
    }

    async fn is_leader(endpoint: &str) -> bool {
        let metrics = http::request(endpoint, "/metrics", None).await.unwrap_or_default();
        Metrics::parse(&metrics).sum("etcd_server_is_leader") > 0.0
    }
}

impl Server<Etcd> {
    /// Deletes the data of this killed server and starts it as a new member. The cluster must
    /// already have added the member. Does not wait until the server is ready.
    pub async fn join(&self) {
        self.expect("remove the data", fs::remove_dir_all(self.dir().join("data")));
        self.respawn_with("--initial-cluster-state=existing").await;
    }

    /// Returns the server's current metrics.
    pub async fn metrics(&self) -> Metrics {
        self.expect("read the metrics", self.try_metrics().await)
    }

    /// Like `metrics`, but returns an error if the server is unreachable.
    pub async fn try_metrics(&self) -> io::Result<Metrics> {
        Ok(Metrics::parse(&http::request(&self.endpoint(), "/metrics", None).await?))
    }

    /// Sends a request to the server's JSON gateway, bypassing the client under test.
    ///
    /// An example of `path` is `/v3/kv/range`. Keys and values in `json` are in base64.
    ///
    /// # Panics
    /// If the request fails.
    pub async fn gateway(&self, path: &str, json: &str) -> String {
        self.expect(&format!("request {path}"), self.try_gateway(path, json).await)
    }

    /// Like `gateway`, but logs in first.
    pub(crate) async fn gateway_as(&self, user: &str, password: &str, path: &str, json: &str) -> String {
        let login = format!(r#"{{"name":"{user}","password":"{password}"}}"#);
        let reply = self.gateway("/v3/auth/authenticate", &login).await;
        let token = reply.split_once(r#""token":""#).and_then(|(_, rest)| rest.split_once('"'));
        let (token, _) = token.unwrap_or_else(|| panic!("{reply} has no token"));
        let header = format!("Authorization: {token}\r\n");
        let reply = http::request_with_headers(&self.endpoint(), path, &header, Some(json)).await;
        self.expect(&format!("request {path}"), reply)
    }

    /// Like `gateway`, but returns an error instead of panicking.
    ///
    /// # Errors
    /// Fails if the server is unreachable or rejects the request.
    ///
    /// # Cancel safety
    /// After the first poll, the server may execute the request.
    pub async fn try_gateway(&self, path: &str, json: &str) -> io::Result<String> {
        http::request(&self.endpoint(), path, Some(json)).await
    }
}
