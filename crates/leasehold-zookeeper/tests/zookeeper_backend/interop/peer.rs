//! The Curator and kazoo peer processes.

use leasehold::interop::ClientLayout;
use leasehold_fixtures::interop::{self, InteropRecorder};
use leasehold_fixtures::process::Worker;
use leasehold_fixtures::{build_peer, request};
use tokio::process::Command;

use super::fixture::{TTL, path, server};

/// Starts a peer on the shared server and records that the test shares `recipe`. Also returns the
/// server's endpoint and a unique path.
pub(crate) async fn start_sharing(
    layout: ClientLayout,
    recipe: &str,
) -> (String, String, Peer, InteropRecorder) {
    let endpoint = server().await.endpoint();
    let peer = Peer::start(layout, &endpoint).await;
    let interop = peer.record_interop(recipe);
    (endpoint, path(), peer, interop)
}

/// A connected peer process.
pub(crate) struct Peer {
    library: &'static str,
    version: String,
    pub(crate) worker: Worker,
}

impl Peer {
    pub(crate) async fn start(layout: ClientLayout, endpoint: &str) -> Self {
        Self::start_in(layout, endpoint, None).await
    }

    /// Only Curator has a `namespace`.
    pub(crate) async fn start_in(layout: ClientLayout, endpoint: &str, namespace: Option<&str>) -> Self {
        let timeout = TTL.as_millis().to_string();
        let (library, mut worker) = match layout {
            ClientLayout::Curator => {
                let class_path = build_peer("curator-peer.sh", &[]).await;
                // The process runs for seconds, so full JIT compilation costs more CPU than it
                // saves.
                let options = ["-Xmx64m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"];
                let quiet = "-Dorg.slf4j.simpleLogger.defaultLogLevel=error";
                let java = std::env::var_os("LEASEHOLD_JAVA_BIN").unwrap_or_else(|| "java".into());
                let mut command = Command::new(java);
                command.args(options).args([quiet, "-cp", &class_path, "CuratorPeer", endpoint, &timeout]);
                command.args(namespace);
                ("Curator (Java)", Worker::spawn(command))
            }
            ClientLayout::Kazoo => {
                let interpreter = build_peer("python-venv.sh", &[]).await;
                let program =
                    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/zookeeper_backend/interop/kazoo_peer.py");
                ("kazoo (Python)", Worker::start(interpreter, [program, endpoint, &timeout]))
            }
            other => panic!("{other} is not a ZooKeeper layout"),
        };

        let version = worker.expect("ready").await;
        Self { library, version, worker }
    }

    /// Records that this test shares `recipe` with the peer. Call at the start of the test.
    pub(crate) fn record_interop(&self, recipe: &str) -> InteropRecorder {
        interop::record_interop(self.library, &self.version, recipe)
    }

    pub(crate) async fn send(&mut self, line: &str) {
        self.worker.send(line).await;
    }

    pub(crate) async fn line(&mut self) -> String {
        self.worker.line().await.expect("the peer is running")
    }

    /// Sends a command and returns the reply.
    pub(crate) async fn request(&mut self, line: &str) -> String {
        request(&mut self.worker, line).await
    }
}
