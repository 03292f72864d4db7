//! A new file, and worker processes that use it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use leasehold::admin::Recipe;
use leasehold::{Coordinator, Error, ErrorKind, FencingToken};
use leasehold_fixtures::process::{Worker, commands, test_arguments};
use leasehold_testkit::TEST_TIMEOUT;
use rusqlite::Connection;
use tempfile::TempDir;

/// Longer than any test, so no session expires.
pub(crate) const LONG_TTL: &str = "1h";

pub(crate) struct TestDir(pub(crate) TempDir);

impl TestDir {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.path("locks.db")
    }

    pub(crate) fn url(&self, ttl: &str) -> String {
        format!("sqlite://{}?ttl={ttl}", self.file().display())
    }

    pub(crate) async fn connect(&self) -> Coordinator {
        leasehold::connect(&self.url(LONG_TTL)).await.unwrap()
    }

    /// Creates the file with a register, and closes the file.
    pub(crate) async fn create(&self) {
        let coordinator = self.connect().await;
        coordinator.register("kept").write("value").await.unwrap();
        coordinator.shutdown(TEST_TIMEOUT).await.unwrap();
    }

    pub(crate) fn admin(&self) -> Connection {
        Connection::open(self.file()).unwrap()
    }

    /// Pauses a worker outside of a write transaction, which would block all sessions.
    pub(crate) fn pause(&self, worker: &Worker) {
        let admin = self.admin();
        admin.execute_batch("BEGIN IMMEDIATE").unwrap();
        worker.pause();
    }

    /// Returns the names and the contents of the regular files.
    pub(crate) fn contents(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let paths = fs::read_dir(self.0.path()).unwrap().map(|entry| entry.unwrap().path());
        paths
            .map(|path| (path.clone(), if path.is_file() { fs::read(path).unwrap() } else { Vec::new() }))
            .collect()
    }

    /// Starts a worker that holds the mutex `a`.
    pub(crate) async fn holder(&self, ttl: &str) -> (Worker, FencingToken) {
        let mut worker = start_worker(&self.url(ttl), &[]);
        worker.expect("connected").await;
        let token = worker.request("lock", "held").await.parse().unwrap();
        (worker, token)
    }
}

/// Asserts that connecting fails with `kind`, and that the one-line message contains `words` and
/// suggests a fix.
pub(crate) async fn assert_refused(path: &Path, kind: ErrorKind, words: &str) {
    let error = leasehold::connect(&format!("sqlite://{}", path.display())).await.unwrap_err();
    assert_eq!(error.kind(), kind, "{error}");
    assert!(error.to_string().contains(words) && error.remedy().is_some(), "{error}");
}

pub(crate) fn run(program: &str, arguments: &[&str]) {
    let status = Command::new(program).args(arguments).status();
    assert!(
        status.is_ok_and(|status| status.success()),
        "{program} {arguments:?} needs root and ci/install.sh"
    );
}

/// Starts [`worker`] under a `wrapper` command, such as `unshare --time`.
pub(crate) fn start_worker(url: &str, wrapper: &[&str]) -> Worker {
    Worker::start_test_behind(wrapper, "fixture::worker", &[url])
}

/// A process that accepts the commands `cycle`, `lock`, `lost`, `release`, `who` and `write`.
#[tokio::test]
#[ignore = "runs only as a worker process"]
async fn worker() {
    let Some([url]) = test_arguments() else { return };
    if let Err(error) = run_commands(&url).await {
        println!("failed {:?}: {error}", error.kind());
    }
}

async fn run_commands(url: &str) -> Result<(), Error> {
    let coordinator = leasehold::connect(url).await?;
    let mut commands = commands();
    println!("connected");

    let mut guard = None;
    while let Some(command) = commands.recv().await {
        match command.as_str() {
            "lock" => println!("held {}", guard.insert(coordinator.mutex("a").lock().await?).fencing_token()),
            "lost" => println!("lost {:?}", guard.take().unwrap().lost().await.reason()),
            "release" => guard.take().unwrap().release().await.map(|()| println!("released"))?,
            "cycle" => {
                for _ in 0..200 {
                    coordinator.mutex(std::process::id().to_string()).lock().await?.release().await?;
                }
                println!("cycled");
            }
            "who" => {
                println!("contenders {}", coordinator.admin().contenders(Recipe::Mutex, "a").await?.len())
            }
            "write" => coordinator.register("r").write("value").await.map(|_| println!("written"))?,
            _ => panic!("unknown command {command}"),
        }
    }

    coordinator.shutdown(Duration::ZERO).await
}
