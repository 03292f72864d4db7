//! A throwaway MariaDB server on a free port, with a `locks` database and a passwordless `root`.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{env, fs};

use leasehold_testkit::Port;
use mysql_async::Conn;
use mysql_async::prelude::Queryable;

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Options that keep a server small, since several of them run at once.
const SMALL_SERVER: [&str; 3] =
    ["--innodb-log-file-size=8M", "--innodb-buffer-pool-size=32M", "--innodb-use-native-aio=0"];

pub struct Server {
    // Fields are dropped in order, so the server stops before its directory is removed.
    process: Mutex<Option<Cleanup>>,
    _remove_dir: Cleanup,
    dir: PathBuf,
    port: Port,
}

impl Server {
    pub async fn start() -> Self {
        let dir = tempfile::TempDir::with_prefix("leasehold-mariadb-").unwrap().keep();

        // After Ctrl-C, the first attempt can race with a server that is still writing.
        let script = r#"read _; rm -rf "$1" || { sleep 1; rm -rf "$1"; }"#;
        let remove_dir = Cleanup::spawn(shell(script).arg(&dir));
        install(&dir);

        let port = Port::reserve().unwrap();
        let server = Self { process: Mutex::default(), _remove_dir: remove_dir, dir, port };
        server.restart("").await;
        server
    }

    /// Kills the server and starts it again. It runs `sql` before it accepts any connections.
    pub async fn restart(&self, sql: &str) {
        *self.process.lock().unwrap() = None;

        let dir = self.dir.display();
        let init = format!("CREATE DATABASE IF NOT EXISTS locks;\nUSE locks;\n{sql}");
        fs::write(format!("{dir}/init.sql"), init).unwrap();

        let mut command = shell(r#""$@" & read _; kill -KILL $!; wait"#);
        command
            .arg(find_program("mariadbd"))
            .arg("--no-defaults")
            .args(SMALL_SERVER)
            // Required when running as root, and ignored otherwise.
            .arg("--user=root")
            .arg("--skip-name-resolve")
            .arg("--max-connections=1000")
            .arg(format!("--bind-address={}", self.port.host()))
            .arg(format!("--port={}", self.port.number()))
            .arg(format!("--datadir={dir}/data"))
            .arg(format!("--tmpdir={dir}"))
            .arg(format!("--socket={dir}/socket"))
            .arg(format!("--init-file={dir}/init.sql"))
            .stderr(fs::File::create(format!("{dir}/log")).unwrap());
        *self.process.lock().unwrap() = Some(Cleanup::spawn(&mut command));

        let started = Instant::now();
        while let Err(error) = self.connect().await {
            if started.elapsed() > START_TIMEOUT {
                let log = fs::read_to_string(format!("{dir}/log")).unwrap();
                panic!("MariaDB did not start: {error}\n{log}");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub fn address(&self) -> String {
        self.port.endpoint()
    }

    pub async fn connect(&self) -> mysql_async::Result<Conn> {
        Conn::from_url(format!("mysql://root@{}/locks?prefer_socket=false", self.address())).await
    }

    pub async fn execute(&self, sql: &str) {
        let mut conn = self.connect().await.unwrap();
        conn.query_drop(sql).await.unwrap();
    }
}

/// Creates the server's system tables.
fn install(dir: &Path) {
    let output = Command::new(find_program("mariadb-install-db"))
        .arg("--no-defaults")
        .args(SMALL_SERVER)
        .args(["--auth-root-authentication-method=normal", "--skip-test-db", "--force"])
        .arg(format!("--datadir={}/data", dir.display()))
        .env("TMPDIR", dir)
        .output()
        .unwrap();

    assert!(output.status.success(), "mariadb-install-db failed: {output:?}");
}

/// Searches `PATH` as well as `/usr/sbin`, which Debian leaves out of it for ordinary users.
fn find_program(name: &str) -> PathBuf {
    let path = env::var_os("PATH").unwrap_or_default();
    let dirs = env::split_paths(&path).chain([PathBuf::from("/usr/sbin")]);

    let program = dirs.map(|dir| dir.join(name)).find(|program| program.is_file());
    program.unwrap_or_else(|| panic!("{name} was not found; run `sudo apt-get install mariadb-server`"))
}

fn shell(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script, "sh"]);
    command
}

/// A shell script that cleans up once its standard input is closed.
///
/// That happens when this value is dropped, but also when the tests are interrupted or killed.
struct Cleanup(Child);

impl Cleanup {
    fn spawn(script: &mut Command) -> Self {
        // A separate process group shields the script from Ctrl-C.
        Self(script.stdin(Stdio::piped()).process_group(0).spawn().unwrap())
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        // `wait` closes the script's standard input first.
        let _ = self.0.wait();
    }
}
