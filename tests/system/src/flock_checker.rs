//! Mutual exclusion checks based on the kernel's file locks.
//!
//! # Implementation
//!
//! 1. An `flock` belongs to an open file, so two opens conflict both within and across processes.
//! 2. The kernel releases a process's file locks as soon as the process dies.
//! 3. It follows that a new holder finds the file lock free, provided that the distributed lock is
//!    correct and no process is paused or late. That is why the checker never waits.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use leasehold::FencingToken;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

/// A checker for mutual exclusion and increasing fencing tokens across processes.
#[derive(Debug, Clone)]
pub struct FlockChecker {
    path: PathBuf,
}

/// A file lock, released on drop.
#[derive(Debug)]
#[must_use = "dropped at once, it is outside at once"]
pub struct FlockGuard {
    _locked: File,
}

impl FlockChecker {
    /// Returns the checker for the lock `name`. The file is created on first use.
    pub fn new(dir: &Path, name: &str) -> Self {
        Self { path: dir.join(name) }
    }

    /// Acquires the file lock exclusively.
    ///
    /// # Errors
    /// Fails on an I/O error. Fails with kind `Other` if the file is locked, or if `token` is not
    /// greater than the tokens of all earlier exclusive holders.
    pub fn enter_exclusive(&self, token: FencingToken) -> io::Result<FlockGuard> {
        let mut file = self.enter(FlockOperation::NonBlockingLockExclusive)?;
        check(&mut file, token)?;
        file.seek(SeekFrom::Start(0))?;
        file.write_all(token.to_string().as_bytes())?;
        Ok(FlockGuard { _locked: file })
    }

    /// Acquires the file lock in shared mode.
    ///
    /// # Errors
    /// As [`FlockChecker::enter_exclusive`], but only an exclusive holder conflicts.
    pub fn enter_shared(&self, token: FencingToken) -> io::Result<FlockGuard> {
        let mut file = self.enter(FlockOperation::NonBlockingLockShared)?;
        check(&mut file, token)?;
        Ok(FlockGuard { _locked: file })
    }

    fn enter(&self, how: FlockOperation) -> io::Result<File> {
        let file = OpenOptions::new().create(true).truncate(false).read(true).write(true).open(&self.path)?;
        match flock(&file, how) {
            Ok(()) => Ok(file),
            Err(Errno::WOULDBLOCK) => {
                Err(io::Error::other(format!("{} is already locked", self.path.display())))
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Checks that `token` exceeds the stored token. Tokens have a fixed width, so each write fully
/// replaces the file's contents.
fn check(file: &mut File, token: FencingToken) -> io::Result<()> {
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    if text.is_empty() {
        return Ok(());
    }
    let last: FencingToken = text.parse().map_err(io::Error::other)?;
    if token > last {
        return Ok(());
    }
    Err(io::Error::other(format!("{token} comes after {last}")))
}

/// The total weight of current holders, stored in a file. A killed process stays counted.
#[derive(Debug, Clone)]
pub struct FileConcurrencyCounter {
    path: PathBuf,
}

impl FileConcurrencyCounter {
    /// Returns the counter at `path`. The file is created on first use.
    pub fn new(path: &Path) -> Self {
        Self { path: path.to_owned() }
    }

    /// Adds `weight` and returns the new total.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn enter(&self, weight: u32) -> io::Result<u32> {
        self.change(i64::from(weight))
    }

    /// Subtracts `weight` and returns the new total.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn leave(&self, weight: u32) -> io::Result<u32> {
        self.change(-i64::from(weight))
    }

    fn change(&self, by: i64) -> io::Result<u32> {
        let mut file =
            OpenOptions::new().create(true).truncate(false).read(true).write(true).open(&self.path)?;
        flock(&file, FlockOperation::LockExclusive)?;
        let mut text = String::new();
        file.read_to_string(&mut text)?;
        let before: u32 = if text.is_empty() { 0 } else { text.parse().map_err(io::Error::other)? };
        let now = u32::try_from(i64::from(before) + by).map_err(io::Error::other)?;
        file.set_len(0)?;
        file.seek(SeekFrom::Start(0))?;
        file.write_all(now.to_string().as_bytes())?;
        Ok(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checker_detects_overlaps_and_non_increasing_tokens() {
        let dir = tempfile::tempdir().unwrap();
        let checker = FlockChecker::new(dir.path(), "lock");
        let token = |order| FencingToken::new(0, order, 0);
        let one = checker.enter_shared(token(1)).unwrap();
        let other = checker.enter_shared(token(1)).unwrap();
        checker.enter_exclusive(token(2)).unwrap_err();
        drop((one, other));
        let alone = checker.enter_exclusive(token(2)).unwrap();
        checker.enter_exclusive(token(3)).unwrap_err();
        checker.enter_shared(token(3)).unwrap_err();
        drop(alone);
        checker.enter_exclusive(token(2)).unwrap_err();
        checker.enter_shared(token(2)).unwrap_err();
        drop(checker.enter_shared(token(3)).unwrap());
        drop(checker.enter_exclusive(token(10)).unwrap());
        checker.enter_exclusive(token(9)).unwrap_err();
        drop(FlockChecker::new(dir.path(), "another").enter_exclusive(token(1)).unwrap());
    }

    #[test]
    fn concurrency_counter_sums_weights() {
        let dir = tempfile::tempdir().unwrap();
        let counter = FileConcurrencyCounter::new(&dir.path().join("gauge"));
        assert_eq!([counter.enter(9).unwrap(), counter.enter(2).unwrap()], [9, 11]);
        assert_eq!([counter.leave(9).unwrap(), counter.leave(2).unwrap()], [2, 0]);
        counter.leave(1).unwrap_err();
    }
}
