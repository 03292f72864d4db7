//! Information about the process that owns a queue entry.

/// Information that helps operators and tools identify who holds a lock.
///
/// It is stored in the holder's entry and never affects who is granted the lock.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HolderInfo {
    /// The host name.
    pub host: String,
    /// The process id.
    pub pid: u32,
    /// The lock's purpose, as described by the application. The string may be empty.
    pub purpose: String,
}

impl HolderInfo {
    /// Creates a `HolderInfo` for the given process, with an empty purpose.
    pub fn new(host: impl Into<String>, pid: u32) -> Self {
        Self { host: host.into(), pid, purpose: String::new() }
    }

    /// Returns the host name and process id of this process.
    pub fn this_process() -> Self {
        #[cfg(unix)]
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        #[cfg(not(unix))]
        let host = std::env::var("COMPUTERNAME").unwrap_or_default();
        Self::new(host, std::process::id())
    }

    /// Sets the purpose.
    #[must_use]
    pub fn with_purpose(mut self, purpose: impl Into<String>) -> Self {
        self.purpose = purpose.into();
        self
    }
}
