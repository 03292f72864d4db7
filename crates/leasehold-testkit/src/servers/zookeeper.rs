use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::cluster::Cluster;
use super::error::StartError;
use super::options::{ServerOptions, ServerTls};
use super::ports::Port;
use super::server::kind::ServerKind;
use super::server::{Package, Server};
use super::watchdog::CommandLine;
use super::{environment, storage};

const JAVA: Package =
    Package { what: "Java", package: "default-jre-headless", variable: "LEASEHOLD_JAVA_BIN" };

const PACKAGE: Package =
    Package { what: "ZooKeeper", package: "zookeeper", variable: "LEASEHOLD_ZOOKEEPER_CLASSPATH" };

/// Debian's jar. Its manifest lists the dependencies.
const JAR: &str = "/usr/share/java/zookeeper.jar";

/// Jars from `libnetty-java` that TLS needs but the manifest omits.
const NETTY_JARS: &str = "/usr/share/java/netty-codec.jar:/usr/share/java/netty-resolver.jar";

/// The jar that makes the server log to standard error. Installed as a dependency of ZooKeeper.
const LOGGING_JAR: &str = "/usr/share/java/slf4j-simple.jar";

const MAIN: &str = "org.apache.zookeeper.server.quorum.QuorumPeerMain";

const TICK: Duration = Duration::from_millis(500);

/// The [`Service`](super::Service) type for ZooKeeper.
#[derive(Debug, Clone, Copy)]
pub enum ZooKeeper {}

/// A single ZooKeeper server.
pub type ZooKeeperServer = Server<ZooKeeper>;

/// A cluster of three ZooKeeper servers.
pub type ZooKeeperCluster = Cluster<ZooKeeper>;

impl ServerKind for ZooKeeper {
    const NAME: &'static str = "zookeeper";
    const SUPPORTS_NETWORK_NAMESPACES: bool = true;
    const USES_LIBC_CLOCK: bool = true;

    async fn launch(options: &ServerOptions, members: usize) -> Result<Vec<Server<Self>>, StartError> {
        let java = JAVA.program(options.program.as_deref(), "java")?;
        let classpath = classpath()?;
        let mut ports = Vec::with_capacity(members);
        for index in 0..members {
            let host = environment::host(options, index);
            ports.push(Ports {
                client: Port::reserve_at(host)?,
                quorum: Port::reserve_at(host)?,
                election: Port::reserve_at(host)?,
            });
        }
        // Without a member list, the server runs standalone.
        let cluster = if members == 1 { String::new() } else { cluster_lines(&ports) };
        let mut nodes = Vec::with_capacity(members);
        for (index, ports) in ports.into_iter().enumerate() {
            let placed = storage::fresh_dir(options.storage, ZooKeeper::NAME)?;
            let tls_port = options.tls.as_ref().map(|_| Port::reserve()).transpose()?;
            let more = match (&options.tls, &tls_port) {
                (Some(tls), Some(port)) => tls_lines(tls, port, &placed.0)
                    .map_err(StartError::io("cannot write the certificates"))?,
                _ => String::new(),
            };
            let config = configure(&placed.0, index + 1, &ports.client, &format!("{cluster}{more}"), options)
                .map_err(StartError::io("cannot write ZooKeeper's configuration"))?;
            let line = environment::in_namespace(
                options,
                index,
                CommandLine {
                    program: java.clone(),
                    args: arguments(&classpath, config, options),
                    env: environment::env(options),
                    foreign_env_prefix: Some("JAVA_TOOL_OPTIONS"),
                    stop_signal: "KILL",
                    network: None,
                },
            );
            let peers = vec![ports.quorum, ports.election];
            nodes.push(Server::launch(line, placed, ports.client, peers).await?.with_tls_port(tls_port));
        }
        Ok(nodes)
    }

    /// Checks for a mode, which a server reports only when serving: standalone, or with a quorum.
    async fn is_serving(endpoint: &str) -> bool {
        four_letter(endpoint, "srvr").await.is_ok_and(|answer| mode(&answer).is_some())
    }

    async fn is_leader(endpoint: &str) -> bool {
        four_letter(endpoint, "srvr").await.is_ok_and(|answer| mode(&answer) == Some("leader"))
    }
}

fn mode(srvr: &str) -> Option<&str> {
    srvr.lines().find_map(|line| line.strip_prefix("Mode: "))
}

async fn four_letter(endpoint: &str, word: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(endpoint).await?;
    stream.write_all(word.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

impl Server<ZooKeeper> {
    /// Sends a four-letter command, such as `mntr`, `srvr`, `wchs` or `dump`, and returns the
    /// reply.
    ///
    /// # Panics
    /// If the server does not reply.
    pub async fn four_letter(&self, word: &str) -> String {
        match four_letter(&self.endpoint(), word).await {
            Ok(answer) => answer,
            Err(error) => panic!("no reply from {} to {word}: {error}", self.description()),
        }
    }
}

struct Ports {
    client: Port,
    quorum: Port,
    election: Port,
}

fn classpath() -> Result<OsString, StartError> {
    if let Some(chosen) = std::env::var_os(PACKAGE.variable) {
        return Ok(chosen);
    }
    if !Path::new(JAR).is_file() {
        return Err(PACKAGE.missing(JAR.to_owned()));
    }
    Ok(format!("{JAR}:{LOGGING_JAR}:{NETTY_JARS}").into())
}

fn cluster_lines(ports: &[Ports]) -> String {
    let lines = ports.iter().zip(1..);
    lines.fold(String::new(), |mut text, (ports, id)| {
        let (quorum, election) = (ports.quorum.endpoint(), ports.election.number());
        let _ = writeln!(text, "server.{id}={quorum}:{election}");
        text
    })
}

/// Writes the certificates and returns the configuration lines for an additional TLS port.
fn tls_lines(tls: &ServerTls, port: &Port, dir: &Path) -> io::Result<String> {
    let [_, _, authorities, both] = tls.write(dir)?;
    let clients = if tls.client_certificate_required { "need" } else { "none" };
    Ok(format!(
        "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n\
         secureClientPort={}\n\
         secureClientPortAddress=127.0.0.1\n\
         ssl.keyStore.location={}\n\
         ssl.keyStore.type=PEM\n\
         ssl.trustStore.location={}\n\
         ssl.trustStore.type=PEM\n\
         ssl.clientAuth={clients}\n\
         authProvider.x509=org.apache.zookeeper.server.auth.X509AuthenticationProvider\n",
        port.number(),
        both.display(),
        authorities.display(),
    ))
}

/// Writes a server's configuration. If a setting occurs twice, ZooKeeper uses the last value.
fn configure(
    dir: &Path,
    id: usize,
    client: &Port,
    cluster: &str,
    options: &ServerOptions,
) -> io::Result<PathBuf> {
    let data = dir.join("data");
    let data_dir = data.display();
    let (host, port) = (client.host(), client.number());
    let tick = options.tick_time.unwrap_or(TICK).as_millis();
    let own = options.config_lines.join("\n");
    fs::create_dir_all(&data)?;
    fs::write(data.join("myid"), id.to_string())?;
    let config = dir.join("zoo.cfg");
    fs::write(
        &config,
        format!(
            "tickTime={tick}\n\
             minSessionTimeout={tick}\n\
             maxSessionTimeout=60000\n\
             initLimit=20\n\
             syncLimit=10\n\
             dataDir={data_dir}\n\
             clientPort={port}\n\
             clientPortAddress={host}\n\
             maxClientCnxns=0\n\
             admin.enableServer=false\n\
             4lw.commands.whitelist=*\n\
             {cluster}{own}\n"
        ),
    )?;
    Ok(config)
}

fn arguments(classpath: &OsString, config: PathBuf, options: &ServerOptions) -> Vec<OsString> {
    let mut args: Vec<OsString> = [
        "-Xmx96m",
        "-XX:+UseSerialGC",
        "-XX:-UsePerfData",
        // A test server lives for seconds, so the optimising compiler costs more CPU than it saves.
        "-XX:TieredStopAtLevel=1",
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
        "-Dorg.slf4j.simpleLogger.showDateTime=true",
    ]
    .map(OsString::from)
    .into();
    if let Some(interval) = options.container_check_interval {
        args.push(format!("-Dznode.container.checkIntervalMs={}", interval.as_millis()).into());
    }
    args.extend(options.args.iter().cloned());
    args.extend(["-cp".into(), classpath.clone(), MAIN.into(), config.into()]);
    args
}
