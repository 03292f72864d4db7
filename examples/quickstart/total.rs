//! The protected resource: a file that stores a number and rejects tokens from former holders.

use std::fs::{self, File};
use std::io::read_to_string;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use leasehold::FencingToken;
use leasehold::fencing::Fence;

use crate::Result;

pub(crate) struct Total {
    path: PathBuf,
}

impl Total {
    pub(crate) fn create(path: &Path) -> Result<Self> {
        fs::write(path, encode(Fence::new(), 0))?;
        Ok(Self::at(path))
    }

    pub(crate) fn at(path: &Path) -> Self {
        Self { path: path.to_owned() }
    }

    /// Returns the name of the file's lock.
    pub(crate) fn name(&self) -> String {
        self.path.display().to_string()
    }

    /// Reads the total without a token, for use once all workers have exited.
    pub(crate) fn peek(&self) -> Result<u64> {
        let (_fence, value) = decode(&fs::read_to_string(&self.path)?)?;
        Ok(value)
    }

    /// Reading raises the fence too, or a former holder could write between our read and our write.
    pub(crate) fn read(&self, token: FencingToken) -> Result<u64> {
        self.access(token, None)
    }

    pub(crate) fn write(&self, token: FencingToken, value: u64) -> Result<()> {
        self.access(token, Some(value)).map(drop)
    }

    fn access(&self, token: FencingToken, new_value: Option<u64>) -> Result<u64> {
        let file = File::options().read(true).write(true).open(&self.path)?;
        // Makes this single access atomic, like a statement in a database.
        file.lock()?;

        let (mut fence, value) = decode(&read_to_string(&file)?)?;
        fence.check_exclusive(token)?;

        let text = encode(fence, new_value.unwrap_or(value));
        file.write_all_at(text.as_bytes(), 0)?;
        Ok(value)
    }
}

fn encode(fence: Fence, value: u64) -> String {
    format!("{fence} {value:020}")
}

fn decode(text: &str) -> Result<(Fence, u64)> {
    let (fence, value) = text.split_once(' ').ok_or("the file is damaged")?;
    Ok((fence.parse()?, value.parse()?))
}
