//! Backups of a server's data directory.

use std::path::PathBuf;
use std::process::Command;
use std::{fs, io};

use rustix::process::Signal;

use super::error::run;
use super::server::{Server, Service};
use crate::signals;

impl<S: Service> Server<S> {
    /// Copies the data directory, and replaces an earlier copy.
    ///
    /// The server's processes are paused meanwhile, so the copy equals the data after a crash.
    /// Connections stay open.
    pub async fn back_up(&self) {
        self.pause();
        let children = signals::children(self.pid().expect("the server was not killed"));
        let mut children = self.expect("list the child processes", children);
        // A child may have exited since the listing.
        children.retain(|child| signals::stop(*child).is_ok());
        let (data, backup) = (self.dir().join("data"), self.backup_dir());
        let copying = tokio::task::spawn_blocking(move || {
            run(Command::new("rm").arg("-rf").arg(&backup))?;
            // etcd and ZooKeeper preallocate large logs.
            run(Command::new("cp").args(["-a", "--sparse=always"]).arg(data).arg(backup))
        });
        let copied = copying.await.map_err(io::Error::other).and_then(|copied| copied);
        for child in children {
            self.expect("resume a child process", signals::send(child, Signal::CONT));
        }
        self.resume();
        self.expect("copy the data", copied);
    }

    /// Kills the server, and moves the last [backup](Self::back_up) into the place of its data.
    /// After a [`restart`](Self::restart), the server has forgotten all later writes.
    pub async fn restore(&self) {
        self.kill().await;
        let data = self.dir().join("data");
        self.expect("remove the data", fs::remove_dir_all(&data));
        self.expect("restore the backup", fs::rename(self.backup_dir(), data));
    }

    fn backup_dir(&self) -> PathBuf {
        self.dir().join("backup")
    }
}
