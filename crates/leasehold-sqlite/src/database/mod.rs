//! A session's connection, on a thread of its own because SQLite blocks.
//!
//! # Implementation
//!
//! 1. The thread runs each request as a single transaction, and never waits inside a transaction.
//!    While another connection writes, the thread repeats the request until shortly before its
//!    timeout. The caller then learns that nothing was changed.
//! 2. Requests wait for their turn in FIFO order and keep it until the thread has finished them.
//!    Renewals don't wait for a turn, so at most one request is ever ahead of them.
//! 3. A future that is dropped before its turn has no effect. If it is dropped later, the request
//!    may still be applied.
//! 4. After a commit, the thread wakes the sessions whose watches were affected.
//! 5. The connection closes when the session is closed, the file is gone, or the last handle is
//!    dropped. Later requests fail with `SessionLost`.

mod file;
pub(crate) mod location;
mod log_origin;
mod session_files;
pub(crate) mod snapshot;
mod transaction;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use leasehold_core::backend::{BackendError, Backoff, Idempotency};
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;

use self::file::DatabaseFile;
pub(crate) use self::file::FORMAT;
pub(crate) use self::transaction::{SessionState, Transaction};
use crate::error::{Failure, Result};

/// The maximum extra delay between retries after a long wait, which keeps a crowd of writers from
/// hogging the CPU.
const MAX_EXTRA_DELAY: Duration = Duration::from_millis(20);

/// The kind of a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    /// A write that a power failure may undo.
    Write,
    /// A write that reaches the disk, along with all earlier writes, before any session sees it.
    Durable,
    /// A write that doesn't wait for its turn.
    Renewal,
    /// A write after which the connection closes.
    WriteAndClose,
}

/// A function that runs inside a transaction and is rerun after each rollback.
pub(crate) trait Work<T>: Fn(&Transaction<'_>) -> Result<T> + Send + 'static {}

impl<T, F: Fn(&Transaction<'_>) -> Result<T> + Send + 'static> Work<T> for F {}

type Job = Box<dyn FnOnce(&mut ThreadState) + Send>;

/// A handle to the thread.
#[derive(Debug)]
pub(crate) struct Database {
    path: Arc<Path>,
    jobs: mpsc::Sender<Job>,
    turn: Arc<Mutex<()>>,
    request_timeout: Duration,
}

struct ThreadState {
    path: Arc<Path>,
    session: String,
    file: Option<DatabaseFile>,
    was_opened: bool,
}

impl Database {
    /// Starts the thread. The first request opens the file.
    pub(crate) fn start(path: &Path, session: String, request_timeout: Duration) -> Result<Self> {
        let path = Arc::<Path>::from(path);
        let (jobs, received) = mpsc::channel();
        let database = Self { path: path.clone(), jobs, turn: Arc::default(), request_timeout };

        thread::Builder::new().name("leasehold-sqlite".into()).spawn(move || {
            let mut state = ThreadState { path, session, file: None, was_opened: false };
            for job in received {
                job(&mut state);
            }
        })?;
        Ok(database)
    }

    /// Runs `work` within the request timeout. `what` names the operation in errors.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        what: &str,
        access: Access,
        work: impl Work<T>,
    ) -> std::result::Result<T, BackendError> {
        self.run_since(Instant::now(), what, access, work).await
    }

    /// Like [`Self::run`], for a request that has been waiting elsewhere `since` this time.
    pub(crate) async fn run_since<T: Send + 'static>(
        &self,
        since: Instant,
        what: &str,
        access: Access,
        work: impl Work<T>,
    ) -> std::result::Result<T, BackendError> {
        self.run_within(since, self.request_timeout, what, access, work).await
    }

    pub(crate) async fn run_within<T: Send + 'static>(
        &self,
        since: Instant,
        time_limit: Duration,
        what: &str,
        access: Access,
        work: impl Work<T>,
    ) -> std::result::Result<T, BackendError> {
        let give_up_at = since + time_limit * 9 / 10;
        let mut idempotency = Idempotency::ReadOnly;

        let request = async {
            let turn =
                if access == Access::Renewal { None } else { Some(self.turn.clone().lock_owned().await) };
            if access != Access::Read {
                idempotency = Idempotency::AtMostOnce;
            }

            let (reply, replied) = oneshot::channel();
            let _ = self.jobs.send(Box::new(move |state| {
                let result = state.run(access, give_up_at, &work);
                let _ = reply.send(result);
                drop(turn);
            }));
            replied.await.unwrap_or(Err(Failure::SessionEnded))
        };

        let time_left = time_limit.saturating_sub(since.elapsed());
        let result = timeout(time_left, request).await.unwrap_or_else(|_| {
            let cause = format!("the request did not finish within {time_limit:?}");
            Err(Failure::Refused(idempotency.no_response_kind(), cause, "check the disk load"))
        });
        result.map_err(|failure| failure.describe(what, &self.path, idempotency))
    }
}

impl ThreadState {
    fn run<T>(&mut self, access: Access, give_up_at: Instant, work: &impl Work<T>) -> Result<T> {
        // Opening the file is expensive, and frequent attempts would starve the process whose turn
        // it is.
        let max_delay = Duration::from_millis(if self.was_opened { 2 } else { 200 });
        let mut backoff = Backoff::new(max_delay / 40, max_delay);
        let begun = Instant::now();
        let mut may_reuse_log = true;

        loop {
            match self.transact(access, work) {
                Err(Failure::Busy) if Instant::now() < give_up_at => {
                    let delay = backoff.next_delay();
                    let extra_delay = (begun.elapsed() / 32).min(MAX_EXTRA_DELAY);
                    thread::sleep(delay + extra_delay);
                }
                // After a checkpoint, the next commit overwrites the log instead of extending it.
                Err(failure) if failure.is_disk_full() && may_reuse_log => {
                    may_reuse_log = false;
                    let Some(file) = &self.file else { return Err(failure) };
                    let _ = file.connection.query_row("PRAGMA wal_checkpoint", [], |_| Ok(()));
                }
                result => {
                    if access == Access::WriteAndClose && result.is_ok() {
                        self.file = None;
                    }
                    return result;
                }
            }
        }
    }

    fn transact<T>(&mut self, access: Access, work: &impl Work<T>) -> Result<T> {
        if !self.was_opened {
            self.file = Some(DatabaseFile::open(&self.path)?);
            self.was_opened = true;
        }

        let file = self.file.as_mut().ok_or(Failure::SessionEnded)?;
        match file.check_not_replaced() {
            Err(Failure::SessionEnded) => {
                self.file = None;
                return Err(Failure::SessionEnded);
            }
            checked => checked?,
        }

        if matches!(access, Access::Write | Access::Durable) {
            file.limit_log()?;
        }

        let DatabaseFile { ref connection, ref sessions, clock_shift, .. } = *file;
        let tx = Transaction {
            connection,
            sessions,
            clock_shift,
            session: &self.session,
            removed: Default::default(),
        };

        let result = commit(&tx, access, work);
        if !file.connection.is_autocommit() {
            tx.execute("ROLLBACK", [])?;
        }
        result
    }
}

fn commit<T>(tx: &Transaction<'_>, access: Access, work: &impl Work<T>) -> Result<T> {
    if access == Access::Read {
        tx.execute("BEGIN", [])?;
        return work(tx);
    }

    let level =
        if access == Access::Durable { "PRAGMA synchronous = FULL" } else { "PRAGMA synchronous = NORMAL" };
    tx.connection.execute_batch(level)?;
    tx.execute("BEGIN IMMEDIATE", [])?;

    let before = tx.revision()?.cast_signed();
    let value = work(tx)?;
    let watchers = tx.texts("SELECT session FROM watches WHERE changed_at > ?", [before])?;
    let affected = BTreeSet::from_iter(watchers);
    tx.execute("COMMIT", [])?;

    for session in &affected {
        tx.sessions.wake(session);
    }
    for session in tx.removed.take() {
        tx.sessions.remove(&session);
    }
    Ok(value)
}
