use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::cluster::Cluster;
use super::context::LaunchContext;
use super::error::StartError;
use super::server::kind::ServerKind;
use super::server::{Package, Server};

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
    /// The ports for the quorum and for elections.
    const PEER_PORTS: usize = 2;
    const FOREIGN_ENV_PREFIX: Option<&'static str> = Some("JAVA_TOOL_OPTIONS");
    const SUPPORTS_NETWORK_NAMESPACES: bool = true;
    const USES_LIBC_CLOCK: bool = true;

    fn command(context: &LaunchContext) -> Result<Command, StartError> {
        let options = &context.options;
        let mut command = Command::new(JAVA.program(options.program.as_deref(), "java")?);
        command.args(["-Xmx96m", "-XX:+UseSerialGC", "-XX:-UsePerfData"]);
        // A test server lives for seconds, so the optimising compiler costs more CPU than it saves.
        command.arg("-XX:TieredStopAtLevel=1");
        command.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn");
        command.arg("-Dorg.slf4j.simpleLogger.showDateTime=true");
        if let Some(interval) = options.container_check_interval {
            command.arg(format!("-Dznode.container.checkIntervalMs={}", interval.as_millis()));
        }
        command.args(&options.args).arg("-cp").arg(classpath()?).arg(MAIN).arg(configure(context)?);
        Ok(command)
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
        self.expect(&format!("send {word}"), self.try_four_letter(word).await)
    }

    /// Like `four_letter`, but returns an error if the server does not reply.
    pub async fn try_four_letter(&self, word: &str) -> io::Result<String> {
        four_letter(&self.endpoint(), word).await
    }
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

/// Writes a server's configuration. If a setting occurs twice, ZooKeeper uses the last value.
fn configure(context: &LaunchContext) -> Result<String, StartError> {
    let data_dir = context.create_data_dir()?.display().to_string();
    context.write("data/myid", &(context.index + 1).to_string())?;
    let (host, port) = (context.ports().client.host(), context.port());
    let tick = context.options.tick_time.unwrap_or(TICK).as_millis();
    let mut config = format!(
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
         4lw.commands.whitelist=*\n"
    );
    // Without a member list, the server runs standalone.
    if context.members.len() > 1 {
        for (ports, id) in context.members.iter().zip(1..) {
            config += &format!("server.{id}={}:{}\n", ports.peers[0].endpoint(), ports.peers[1].number());
        }
    }
    if let Some((tls, port)) = context.tls() {
        config += &format!(
            "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n\
             secureClientPort={port}\n\
             secureClientPortAddress=127.0.0.1\n\
             ssl.keyStore.location={identity}\n\
             ssl.keyStore.type=PEM\n\
             ssl.trustStore.location={authorities}\n\
             ssl.trustStore.type=PEM\n\
             ssl.clientAuth={clients}\n\
             authProvider.x509=org.apache.zookeeper.server.auth.X509AuthenticationProvider\n",
            port = port.number(),
            identity = context.write("tls-both.pem", &format!("{}{}", tls.key, tls.certificate))?,
            authorities = context.write("tls-ca.pem", &tls.authorities)?,
            clients = if tls.client_certificate_required { "need" } else { "none" },
        );
    }
    context.write("zoo.cfg", &format!("{config}{}\n", context.options.config_lines.join("\n")))
}
