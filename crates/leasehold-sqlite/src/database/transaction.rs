//! Runs statements in a transaction, and decides when a session has ended.
//!
//! # Implementation
//!
//! 1. A session is *dead* once it has expired or its process has provably exited. Both are final,
//!    because a renewal checks the same rule first.
//! 2. Only a write transaction removes a session. No renewal can run at the same time, so the
//!    transaction's verdict is up to date. A read may have missed a renewal, so its verdict is only
//!    a reason to start a write.
//! 3. An entry remains in effect until its row is removed.

use std::cell::RefCell;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leasehold_core::backend::Clock;
use leasehold_core::backend::file_lock::FileId;
use rusqlite::{Connection, Params, Row};

use super::session_files::{FileLockState, OwnFiles, SessionFiles};
use crate::error::{Failure, Result};

/// The highest revision that can be derived from the wall clock. This leaves room for later
/// changes.
const MAX_RAISED_REVISION: u128 = 1 << 60;

/// The verdict on a session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SessionState {
    /// The session has time left, and its process may still be running.
    Alive,
    /// It has expired or its process is dead, but its rows still exist.
    Dead,
    /// The session has no row.
    Removed,
}

/// A tuple with the columns of a row.
pub(crate) trait Columns: for<'a> TryFrom<&'a Row<'a>, Error = rusqlite::Error> {}

impl<T: for<'a> TryFrom<&'a Row<'a>, Error = rusqlite::Error>> Columns for T {}

/// An open transaction of a session.
pub(crate) struct Transaction<'a> {
    pub(super) connection: &'a Connection,
    pub(super) sessions: &'a SessionFiles,
    pub(super) clock_shift: i64,
    pub(crate) session: &'a str,
    /// The sessions that this transaction removed. If it rolls back, their files are still needed
    /// to prove that they are dead.
    pub(super) removed: RefCell<Vec<String>>,
}

impl Transaction<'_> {
    pub(crate) fn execute(&self, sql: &str, parameters: impl Params) -> Result<()> {
        self.connection.prepare_cached(sql)?.execute(parameters)?;
        Ok(())
    }

    pub(crate) fn rows<T: Columns>(&self, sql: &str, parameters: impl Params) -> Result<Vec<T>> {
        let mut statement = self.connection.prepare_cached(sql)?;
        let rows = statement.query_map(parameters, |row| T::try_from(row))?;
        Ok(rows.collect::<rusqlite::Result<_>>()?)
    }

    pub(crate) fn texts(&self, sql: &str, parameters: impl Params) -> Result<Vec<String>> {
        let rows = self.rows(sql, parameters)?;
        Ok(rows.into_iter().map(|(text,)| text).collect())
    }

    /// Returns the number in the first row, or 0 if there are no rows.
    pub(crate) fn number(&self, sql: &str, parameters: impl Params) -> Result<u64> {
        let rows = self.rows::<(i64,)>(sql, parameters)?;
        Ok(rows.first().map_or(0, |(number,)| number.unsigned_abs()))
    }

    /// Returns the revision of the last change.
    pub(crate) fn revision(&self) -> Result<u64> {
        self.number("SELECT revision FROM sequence", [])
    }

    /// Raises the revision to the wall-clock time in microseconds. This keeps tokens increasing
    /// even if the file is new or was restored from a backup.
    pub(crate) fn raise_revision(&self) -> Result<()> {
        let micros = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        let revision = micros.min(MAX_RAISED_REVISION) as i64;
        self.execute("UPDATE sequence SET revision = max(revision, ?)", [revision])
    }

    pub(crate) fn open_session(&self, ttl: Duration) -> Result<OwnFiles> {
        self.clean_up()?;
        let files = self.sessions.create_for(self.session)?;

        let ttl = ttl.as_millis() as i64;
        let lock_file = FileId::of(&files.lock)?.to_string();
        self.execute(
            "INSERT INTO sessions VALUES (?, ?, ?, ?)",
            (self.session, ttl, self.now() + ttl, lock_file),
        )?;
        Ok(files)
    }

    pub(crate) fn renew_session(&self) -> Result<()> {
        self.check_session()?;
        self.execute("UPDATE sessions SET expires_at = ? + ttl WHERE id = ?", (self.now(), self.session))
    }

    pub(crate) fn close_session(&self) -> Result<()> {
        self.remove_session(self.session.to_owned())?;
        self.clean_up()
    }

    /// Removes dead sessions and their files. With more than eight sessions, this only happens some
    /// of the time, so that the average transaction time doesn't grow with the number of sessions.
    fn clean_up(&self) -> Result<()> {
        let is_due = self.number("SELECT abs(random() % (count(*) + 1)) <= 8 FROM sessions", [])? != 0;
        if !is_due {
            return Ok(());
        }

        let mut known = self.texts("SELECT id FROM sessions", [])?;
        known.push(self.session.to_owned());
        self.sessions.remove_except(&known);

        self.remove_dead_sessions()
    }

    pub(crate) fn check_session(&self) -> Result<()> {
        match self.session_state(self.session)? {
            SessionState::Alive => Ok(()),
            SessionState::Dead | SessionState::Removed => Err(Failure::SessionEnded),
        }
    }

    pub(crate) fn session_state(&self, session: &str) -> Result<SessionState> {
        let sql = "SELECT ttl, expires_at, lock_file FROM sessions WHERE id = ?";
        let row = self.rows::<(i64, i64, String)>(sql, [session])?.pop();
        let Some((ttl, expires_at, lock_file)) = row else { return Ok(SessionState::Removed) };

        let left = expires_at.saturating_sub(self.now());
        let is_own = session == self.session;
        let file_lock = if is_own { FileLockState::Locked } else { self.sessions.probe(session, &lock_file) };

        let is_dead = match file_lock {
            FileLockState::Locked => left <= 0,
            FileLockState::Released => true,
            // A session with more than its TTL left must date from an earlier boot.
            FileLockState::Unknown => left <= 0 || left > ttl,
        };
        Ok(if is_dead { SessionState::Dead } else { SessionState::Alive })
    }

    pub(crate) fn is_any_dead(&self, sessions: &[String]) -> Result<bool> {
        for session in sessions {
            let state = self.session_state(session)?;
            if state == SessionState::Dead {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) fn remove_dead_sessions(&self) -> Result<()> {
        for session in self.texts("SELECT id FROM sessions", [])? {
            let state = self.session_state(&session)?;
            if state == SessionState::Dead {
                self.remove_session(session)?;
            }
        }
        Ok(())
    }

    fn remove_session(&self, session: String) -> Result<()> {
        self.execute("DELETE FROM sessions WHERE id = ?", [&session])?;
        self.removed.borrow_mut().push(session);
        Ok(())
    }

    /// Returns the milliseconds since boot, which are the same in all processes.
    fn now(&self) -> i64 {
        Clock::system().now().since_origin().as_millis() as i64 - self.clock_shift
    }
}
