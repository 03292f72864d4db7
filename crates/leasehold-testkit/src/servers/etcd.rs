use std::ffi::OsString;
use std::{fs, io};

use super::cluster::Cluster;
use super::error::StartError;
use super::metrics::Metrics;
use super::options::ServerOptions;
use super::ports::Port;
use super::server::kind::ServerKind;
use super::server::{Package, Server};
use super::watchdog::CommandLine;
use super::{environment, http, storage};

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
    const SUPPORTS_NETWORK_NAMESPACES: bool = true;

    async fn launch(options: &ServerOptions, members: usize) -> Result<Vec<Server<Self>>, StartError> {
        let program = PACKAGE.program(options.program.as_deref(), "etcd")?;
        let mut ports = Vec::with_capacity(members);
        for index in 0..members {
            let host = environment::host(options, index);
            ports.push((Port::reserve_at(host)?, Port::reserve_at(host)?));
        }
        let cluster: Vec<String> = ports
            .iter()
            .enumerate()
            .map(|(i, (_, peer))| format!("m{i}=http://{}", peer.endpoint()))
            .collect();
        let cluster = cluster.join(",");
        let token =
            format!("leasehold-{}", ports.iter().map(|(c, _)| c.number().to_string()).collect::<String>());
        let mut nodes = Vec::with_capacity(members);
        for (index, (client, peer)) in ports.into_iter().enumerate() {
            let placed = storage::fresh_dir(options.storage, Etcd::NAME)?;
            let client_url = format!("http://{}", client.endpoint());
            let peer_url = format!("http://{}", peer.endpoint());
            let data = placed.0.join("data").into_os_string();
            let (tls_port, secured) = match &options.tls {
                Some(tls) => {
                    let port = Port::reserve()?;
                    (
                        Some(port),
                        tls.write(&placed.0).map_err(StartError::io("cannot write the certificates"))?,
                    )
                }
                None => (None, Default::default()),
            };
            let secure_url = tls_port.as_ref().map(|port| format!(",https://{}", port.endpoint()));
            let listen_urls = format!("{client_url}{}", secure_url.unwrap_or_default());
            let settings: [(&str, OsString); 12] = [
                ("--name", format!("m{index}").into()),
                ("--data-dir", data),
                ("--listen-client-urls", listen_urls.into()),
                ("--advertise-client-urls", client_url.into()),
                ("--listen-peer-urls", peer_url.clone().into()),
                ("--initial-advertise-peer-urls", peer_url.into()),
                ("--initial-cluster", cluster.clone().into()),
                ("--initial-cluster-token", token.clone().into()),
                ("--initial-cluster-state", "new".into()),
                ("--logger", "zap".into()),
                ("--log-outputs", "stderr".into()),
                ("--log-level", "warn".into()),
            ];
            let mut args: Vec<OsString> =
                settings.into_iter().flat_map(|(name, value)| [OsString::from(name), value]).collect();
            if let Some(tls) = &options.tls {
                let [certificate, key, authorities, _] = secured;
                args.extend(["--cert-file".into(), certificate.into(), "--key-file".into(), key.into()]);
                // With a trusted CA file, etcd demands a certificate from every client.
                if tls.client_certificate_required {
                    args.extend([
                        "--client-cert-auth".into(),
                        "--trusted-ca-file".into(),
                        authorities.into(),
                    ]);
                }
            }
            args.extend(options.args.iter().cloned());
            let mut env = options.env.clone();
            if cfg!(target_arch = "aarch64") {
                // Without this variable, etcd 3.4 refuses to run on arm64.
                env.insert(0, ("ETCD_UNSUPPORTED_ARCH".into(), "arm64".into()));
            }
            let line = environment::in_namespace(
                options,
                index,
                CommandLine {
                    program: program.clone(),
                    args,
                    env,
                    foreign_env_prefix: Some("ETCD_"),
                    stop_signal: "KILL",
                    network: None,
                },
            );
            nodes.push(Server::launch(line, placed, client, vec![peer]).await?.with_tls_port(tls_port));
        }
        Ok(nodes)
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
        let data = self.dir().join("data");
        if let Err(error) = fs::remove_dir_all(&data) {
            panic!("cannot remove {}: {error}", data.display());
        }
        self.respawn_with("--initial-cluster-state=existing").await;
    }

    /// Returns the server's current metrics.
    pub async fn metrics(&self) -> Metrics {
        match http::request(&self.endpoint(), "/metrics", None).await {
            Ok(text) => Metrics::parse(&text),
            Err(error) => panic!("cannot read the metrics of {}: {error}", self.description()),
        }
    }

    /// Sends a request to the server's JSON gateway, bypassing the client under test.
    ///
    /// An example of `path` is `/v3/kv/range`. Keys and values in `json` are in base64.
    ///
    /// # Panics
    /// If the request fails.
    pub async fn gateway(&self, path: &str, json: &str) -> String {
        match self.try_gateway(path, json).await {
            Ok(answer) => answer,
            Err(error) => panic!("{} refused {path}: {error}", self.description()),
        }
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
