//! A PostgreSQL server, as an example of a [`Program`].

use std::path::{Path, PathBuf};
use std::process::Command;

use leasehold_core::sync::Mutex;
use rustix::process::geteuid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::context::LaunchContext;
use super::error::{StartError, run};
use super::program::{Program, ProgramServer, find_program};

/// The PostgreSQL program.
#[derive(Debug)]
pub struct Postgres;

/// A PostgreSQL server with the database `postgres`. The user `leasehold` needs no password.
pub type PostgresServer = ProgramServer<Postgres>;

impl PostgresServer {
    /// Returns the URL of a namespace on this server.
    pub fn url(&self, namespace: &str) -> String {
        format!("postgres://leasehold:unused@{}/{namespace}?database=postgres", self.endpoint())
    }

    /// Replaces this server's data, and restarts the server as an asynchronous standby of the
    /// server at `primary` (`host:port`). `SELECT pg_promote()` ends the replication.
    ///
    /// # Panics
    /// If `pg_basebackup` fails.
    ///
    /// # Cancel safety
    /// Cancelling may leave the server killed.
    pub async fn follow(&self, primary: &str) {
        self.kill().await;
        let data = self.dir().join("data");
        // The directory itself stays, because its owner may not create it again.
        let mut clear = Command::new("find");
        self.expect("remove the data", run(clear.arg(&data).args(["-mindepth", "1", "-delete"])));
        let program = postgres_program().unwrap_or_else(|error| error.panic());
        let mut copy = as_postgres(program.with_file_name("pg_basebackup"));
        copy.args(["--no-sync", "--checkpoint=fast", "--write-recovery-conf", "--pgdata"]).arg(data);
        copy.arg(format!("--dbname=postgres://leasehold@{primary}"));
        self.expect("copy the primary's data", run(&mut copy));
        self.restart().await;
    }
}

/// Debian keeps the programs of each version out of `PATH`.
fn postgres_program() -> Result<PathBuf, StartError> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let newest =
        versions.map(|version| version.path().join("bin/postgres")).filter(|path| path.is_file()).max();
    let usual = newest.unwrap_or_else(|| "postgres".into());
    find_program("PostgreSQL", "postgresql", "LEASEHOLD_POSTGRES_BIN", &usual.to_string_lossy())
}

/// Switches the user if needed, because PostgreSQL refuses to run as root.
fn as_postgres(program: PathBuf) -> Command {
    if geteuid().is_root() {
        let mut command = Command::new("setpriv");
        command.args(["--reuid=postgres", "--regid=postgres", "--clear-groups"]).arg(program);
        command
    } else {
        Command::new(program)
    }
}

/// Creates a data directory. `initdb` takes a second or more, so its first result is cached beside
/// the test program and copied.
fn create_data_dir(server_dir: &LaunchContext, program: &Path) -> Result<(), StartError> {
    static MADE: Mutex<()> = Mutex::new(());
    let _alone = MADE.lock();
    let version: String = program.to_string_lossy().chars().filter(char::is_ascii_alphanumeric).collect();
    let test_program = std::env::current_exe().expect("the test program has a path");
    let kept = test_program.with_file_name(format!("data-of-{version}"));
    if !kept.exists() {
        let owner: &[&str] = if geteuid().is_root() { &["-o", "postgres"] } else { &[] };
        server_dir.prepare(
            Command::new("install").args(["-d", "-m", "700"]).args(owner).arg(server_dir.data_dir()),
        )?;
        let mut initdb = as_postgres(program.with_file_name("initdb"));
        initdb.args(["--no-sync", "--wal-segsize=1", "-A", "trust", "-U", "leasehold", "-D"]);
        server_dir.prepare(initdb.arg(server_dir.data_dir()))?;
        let making = kept.with_extension(std::process::id().to_string());
        server_dir.prepare(Command::new("cp").arg("-a").arg(server_dir.data_dir()).arg(&making))?;
        // A concurrent process may have stored an equivalent copy first.
        return server_dir.prepare(Command::new("mv").arg("-T").arg(&making).arg(&kept)).or_else(|error| {
            server_dir.prepare(Command::new("rm").arg("-r").arg(making))?;
            if kept.exists() { Ok(()) } else { Err(error) }
        });
    }
    server_dir.prepare(Command::new("cp").arg("-a").arg(kept).arg(server_dir.data_dir()))
}

impl Program for Postgres {
    const NAME: &'static str = "postgres";

    /// SIGQUIT ends all server processes at once, without further writes. After SIGKILL, the
    /// postmaster's children linger and block a restart.
    const STOP_SIGNAL: &'static str = "QUIT";

    fn command(server_dir: &LaunchContext) -> Result<Command, StartError> {
        let program = postgres_program()?;
        create_data_dir(server_dir, &program)?;
        let mut command = as_postgres(program);
        command.arg("-D").arg(server_dir.data_dir()).args(["-k", "", "-c", "listen_addresses=127.0.0.1"]);
        command.args(["-p", &server_dir.port().to_string()]);
        // Some cases open hundreds of sessions, and some machines have little memory.
        command.args(["-c", "max_connections=500", "-c", "shared_buffers=16MB"]);
        Ok(command)
    }

    async fn is_serving(endpoint: &str) -> bool {
        // A `StartupMessage` of protocol 3.0. A server that is not ready replies with an error.
        const STARTUP: &[u8; 42] = b"\0\0\0\x2a\0\x03\0\0user\0leasehold\0database\0postgres\0\0";
        let Ok(mut stream) = TcpStream::connect(endpoint).await else { return false };
        stream.write_all(STARTUP).await.is_ok() && matches!(stream.read_u8().await, Ok(b'R'))
    }
}
