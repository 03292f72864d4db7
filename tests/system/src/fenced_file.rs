//! A fenced register in a file, shared between processes.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use leasehold::FencingToken;
use leasehold::fencing::{Fence, StaleToken};
use rustix::fs::{FlockOperation, flock};

/// A register in a file, with a [`Fence`] that checks both reads and writes.
///
/// Each operation is atomic, as in a database, even if the process dies. A read followed by a write
/// is not atomic and needs the lock.
#[derive(Debug, Clone)]
pub struct FencedFile {
    path: PathBuf,
}

/// The contents of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The fence, which tracks the tokens seen.
    pub fence: Fence,
    /// The register's value.
    pub value: u64,
    /// The number of writes by each worker.
    pub writes: Vec<u64>,
}

impl FencedFile {
    /// Creates the file.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn create(path: &Path, workers: usize) -> io::Result<Self> {
        let register = Self { path: path.to_owned() };
        register.store(&Record { fence: Fence::new(), value: 0, writes: vec![0; workers] })?;
        Ok(register)
    }

    /// Opens a file that [`FencedFile::create`] made.
    pub fn open(path: &Path) -> Self {
        Self { path: path.to_owned() }
    }

    /// Reads the file without a token, for a test's final check.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn inspect(&self) -> io::Result<Record> {
        let text = fs::read_to_string(&self.path)?;
        let mut words = text.split_whitespace();
        let broken = || io::Error::new(io::ErrorKind::InvalidData, format!("not a register: {text:?}"));
        let fence = words.next().and_then(|word| word.parse().ok()).ok_or_else(broken)?;
        let mut numbers = words.map(|word| word.parse().map_err(|_| broken()));
        let value = numbers.next().ok_or_else(broken)??;
        Ok(Record { fence, value, writes: numbers.collect::<io::Result<_>>()? })
    }

    /// Returns the value.
    ///
    /// # Errors
    /// Fails on an I/O error. The inner error is [`StaleToken`].
    pub fn read(&self, token: FencingToken) -> io::Result<Result<u64, StaleToken>> {
        self.operate(token, |record| record.value)
    }

    /// Replaces the value and counts the write for `worker`.
    ///
    /// # Errors
    /// Fails on an I/O error. The inner error is [`StaleToken`].
    pub fn write(
        &self,
        token: FencingToken,
        worker: usize,
        value: u64,
    ) -> io::Result<Result<(), StaleToken>> {
        self.operate(token, |record| {
            record.value = value;
            record.writes[worker] += 1;
        })
    }

    fn operate<T>(
        &self,
        token: FencingToken,
        operation: impl FnOnce(&mut Record) -> T,
    ) -> io::Result<Result<T, StaleToken>> {
        let guard = File::create(self.path.with_extension("guard"))?;
        flock(&guard, FlockOperation::LockExclusive)?;
        let mut record = self.inspect()?;
        if let Err(stale) = record.fence.check_exclusive(token) {
            return Ok(Err(stale));
        }
        let output = operation(&mut record);
        self.store(&record)?;
        Ok(Ok(output))
    }

    fn store(&self, record: &Record) -> io::Result<()> {
        let writes: Vec<_> = record.writes.iter().map(u64::to_string).collect();
        let new = self.path.with_extension("new");
        fs::write(&new, format!("{} {} {}\n", record.fence, record.value, writes.join(" ")))?;
        fs::rename(new, &self.path)
    }
}
