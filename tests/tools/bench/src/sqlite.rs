//! The peers on a file.

use async_trait::async_trait;
use tempfile::TempDir;

use crate::Failure;
use crate::floors::SqliteFloor;
use crate::peers::{FileLock, Peer};
use crate::run::{Counts, Setup, Target};

pub(crate) async fn set_up() -> Result<Setup, Failure> {
    // The usual temporary directory may be in memory.
    let directory =
        tempfile::tempdir_in(std::env::var_os("LEASEHOLD_DISK_DIR").unwrap_or("/var/tmp".into()))?;
    let path = directory.path().to_owned();
    let mut setup =
        Setup::without_server(directory, vec![("library", format!("SQLite {}", rusqlite::version()))]);
    setup.peers.push(Box::new(SqliteFloor::open(&path.join("floor.db"))?));
    setup.add_leasehold(&format!("sqlite://{}/locks.db", path.display())).await?;
    setup.peers.push(Box::new(FileLock::new(path)));
    Ok(setup)
}

/// No server counts anything.
#[async_trait]
impl Target for TempDir {
    async fn counts(&self, _client: &dyn Peer) -> Result<Counts, Failure> {
        Ok(Vec::new())
    }
}
