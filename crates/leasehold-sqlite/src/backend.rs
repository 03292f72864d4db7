//! The backend and its URL scheme.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{
    BackendError, BackendErrorKind, Capabilities, Clock, Finding, LockBackend, Scheme, ServerReport,
    ServiceUrl, Session, SessionOptions, Severity, async_trait, read_only, store,
};

use crate::database::location;
use crate::reader::SqliteReader;
use crate::store::SqliteStore;

/// The maximum size of an entry's or register's value.
const MAX_VALUE_BYTES: usize = 1 << 20;

/// With a shorter TTL, a session could expire during a single flush to a busy disk.
const MIN_TTL: Duration = Duration::from_millis(100);

/// A backend that stores locks in an SQLite file shared by processes on the same machine.
///
/// Pass it to `Coordinator::builder` to connect with a path instead of a URL. The backend is cheap
/// to clone.
///
/// ```
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use leasehold_core::Coordinator;
/// use leasehold_sqlite::SqliteBackend;
///
/// # let directory = tempfile::tempdir()?;
/// let backend = SqliteBackend::new(directory.path().join("locks.db"))?;
/// let coordinator = Coordinator::builder(backend).connect().await?;
/// coordinator.mutex("cache/users").with(async |_held| println!("locked")).await?;
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Debug, Clone)]
pub struct SqliteBackend {
    path: PathBuf,
}

impl SqliteBackend {
    /// Creates a backend without opening the file.
    ///
    /// A relative path is resolved against the working directory at the time of this call.
    ///
    /// # Errors
    /// Returns [`InvalidConfig`](BackendErrorKind::InvalidConfig) if the path is empty or
    /// `:memory:`, or if it is relative and the working directory cannot be determined.
    pub fn new(path: impl AsRef<Path>) -> Result<Self, BackendError> {
        let invalid = |message| BackendError::new(BackendErrorKind::InvalidConfig, message);
        if path.as_ref() == Path::new(":memory:") {
            return Err(invalid("processes cannot share :memory:; specify a file, or use memory://".into()));
        }

        let path = std::path::absolute(path).map_err(|error| invalid(format!("invalid path: {error}")))?;
        Ok(Self { path })
    }
}

#[async_trait]
impl LockBackend for SqliteBackend {
    fn name(&self) -> &'static str {
        "sqlite"
    }

    fn endpoint(&self) -> String {
        self.path.display().to_string()
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities::full(MIN_TTL, MAX_VALUE_BYTES)
    }

    fn clock(&self) -> Clock {
        Clock::system()
    }

    async fn server_reports(&self, _timeout: Duration) -> Result<Vec<ServerReport>, BackendError> {
        let mut report = ServerReport::new(self.endpoint());
        report.version = Some(rusqlite::version().to_owned());
        report.role = Some("as linked into this program".into());
        let mut add = |severity, what, remedy| report.findings.push(Finding::new(severity, what, remedy));

        // "The WAL-Reset Bug" in https://www.sqlite.org/wal.html
        let has_wal_fix =
            matches!(rusqlite::version_number(), 3_044_006..3_045_000 | 3_050_007..3_051_000 | 3_051_003..);
        if !has_wal_fix {
            let what = "this SQLite version has a rare race between checkpoints, which can damage the file";
            add(Severity::Warning, what, "use SQLite 3.51.3 or later in all processes");
        }

        if self.path.parent().is_some_and(location::is_in_memory) {
            let what = "the file system is in memory, so a reboot loses all records";
            let remedy = "stop all processes, then move the files to a disk, for example under /var/lib";
            add(Severity::Warning, what, remedy);
        }
        if self.path.parent().is_some_and(location::is_public) {
            let what = "any user can block or damage the locks by placing files next to the database";
            let remedy =
                "stop all processes, then move the files to a directory that only trusted users can write to";
            add(Severity::Warning, what, remedy);
        }

        let what = "an SQLite file only coordinates processes on this machine";
        add(Severity::Note, what, "for several machines, use a server-based backend");
        Ok(vec![report])
    }

    async fn open_read_only(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        let reader = SqliteReader::new(&self.path, &options);
        read_only::open(self, &options, SqliteStore::FORMAT, async { Ok(reader) }).await
    }

    async fn open_session(&self, options: SessionOptions) -> Result<Arc<dyn Session>, BackendError> {
        let connect = |session| SqliteStore::connect(&self.path, &options, session);
        store::open_session(self, &options, SqliteStore::FORMAT, connect).await
    }
}

/// The `sqlite://` URL scheme.
///
/// See `leasehold::guide::sqlite` for the URL format.
#[derive(Debug, Clone, Copy, Default)]
pub struct SqliteScheme;

impl Scheme for SqliteScheme {
    fn names(&self) -> &'static [&'static str] {
        &["sqlite"]
    }

    fn backend(&self, url: &mut ServiceUrl) -> Result<Arc<dyn LockBackend>, BackendError> {
        let path = url.take_file_path()?;
        Ok(Arc::new(SqliteBackend::new(path)?))
    }
}
