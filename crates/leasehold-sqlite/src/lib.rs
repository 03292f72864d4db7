//! The SQLite backend of leasehold: locks between the processes of one machine, without a server.
//!
//! Enable the feature `sqlite` of the crate `leasehold`, which links the system's SQLite (3.24 or
//! later), or `sqlite-bundled`, which compiles SQLite. The backend needs Unix.
//!
//! ```no_run
//! # async fn example() -> Result<(), leasehold::Error> {
//! let coordinator = leasehold::connect("sqlite:///var/lib/app/locks.db").await?;
//! # Ok(()) }
//! ```
//!
//! # URLs
//!
//! `sqlite://PATH` names a file in an existing directory. Use a separate file, not the database of
//! your application. An absolute path gives three slashes. A relative path, as in
//! `sqlite://locks.db`, starts at the working directory. `~` is not expanded. Percent-encode `%`,
//! `?`, `:`, `@` and `,`. The namespace is an option, as in `sqlite://locks.db?namespace=prod`.
//!
//! The options of the coordinator, such as `ttl`, work as for every service. If child processes
//! work under a lock, set
//! [`include_children=true`](leasehold_core::CoordinatorBuilder::include_children).
//!
//! # Guarantees
//!
//! * **The lock of a dead process is free within 100 ms**, on a machine that is not overloaded. The
//!   proof of death is a file lock of the kernel, so reused process ids and containers do no harm.
//! * **A paused process loses its locks after the TTL.** The TTL counts the time since the boot,
//!   including a suspend. A change of the wall clock ends and extends no session.
//! * **Tokens and registers survive a power failure**, and so do the records of `Once`. They are on
//!   the disk before the caller sees them. A file in memory (tmpfs) ends with a reboot.
//!
//! # Limits
//!
//! * **A process that is paused inside a transaction blocks all sessions of the file.** They cannot
//!   renew, so a long pause costs their locks. A transaction contains no code of the application,
//!   and takes at most a flush of the disk. The death of the process ends its transaction. A
//!   process that is paused while it opens or closes the file can block new sessions too.
//! * **Deleting or replacing the file ends all its sessions.** A new file has no holders, so a lock
//!   can have a second holder until the first is told, within about 100 ms. Tokens still rise,
//!   unless the wall clock went back. Deleting the `-wal` file also loses the newest records.
//!   Before you move a backup into place, delete the `-wal` and `-shm` files.
//! * **Use a directory that only trusted users can write**, so not `/tmp` on a shared machine. A
//!   stranger's log or journal is refused, but the check cannot exclude a race.
//! * A file with a second hard link, as after `cp -al`, is refused.
//! * **Never write into the file with `cp` or a similar program**, which [corrupts] any SQLite
//!   database that is in use. Use the commands `.backup` and `.restore` of the `sqlite3` shell. A
//!   restore has the effects of a replacement on all holds and records that are newer than the
//!   backup, so stop the processes first.
//! * **Never open the file in a process with a session**, except through the same SQLite library.
//!   Closing any descriptor of the file [cancels SQLite's locks][corrupts].
//! * **All processes need the same kernel.** Network file systems and FUSE are refused. Containers
//!   must share the directory, and not only the file. On Linux, `/proc` must be mounted.
//! * SQLite before 3.51.3 has a [rare bug] that can damage the file. Prefer `sqlite-bundled`.
//!   `sqlx` 0.8 pins the bundled version to 3.46, so use `sqlx` 0.9 beside leasehold.
//! * On a full disk, requests that need space fail with `Unavailable`, and `lock` waits. Renewals
//!   reuse the space of the write-ahead log as long as possible.
//!
//! # Files
//!
//! | Path | Content |
//! |---|---|
//! | `locks.db` | the database; a missing or empty file is set up, and a foreign file is refused |
//! | `locks.db-wal`, `locks.db-shm` | SQLite's write-ahead log and its index |
//! | `locks.db-sessions/` | a lock file and a named pipe per session |
//!
//! A new database is private to its user (mode 600). If the directory is writable for its group and
//! has the set-group-ID bit (`chmod g+ws`), the mode is 660. If root creates the file, the owner of
//! the directory gets the file. The remaining files follow the owner and the mode of the database.
//! To change these later, stop all processes and delete `locks.db-sessions`. A user with access can
//! release any lock.
//!
//! # Costs
//!
//! Each session has a thread, and checks the whole file for damage when it opens. An acquisition
//! costs a flush of the disk. A session that holds or waits reads the file every 50 ms, and probes
//! its predecessor. On a semaphore, a read/write lock or a group, it probes all sessions in the
//! queue. A waiter with ten or more entries ahead reads less often, so a long queue that dies or
//! drains at once can take up to a second to pass a dead holder.
//!
//! [corrupts]: https://www.sqlite.org/howtocorrupt.html
//! [rare bug]: https://www.sqlite.org/wal.html#the_wal_reset_bug

#[cfg(not(unix))]
compile_error!("the SQLite backend of leasehold needs Unix");

mod backend;
mod database;
mod error;
mod queries;
mod reader;
mod store;
mod watches;

pub use backend::{SqliteBackend, SqliteScheme};
pub use store::SqliteStore;
