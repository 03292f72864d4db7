//! Information about the process behind an entry.

/// Information about a holder, stored in its entry for people and tools. It never affects grants.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HolderInfo {
    /// The host's name.
    pub host: String,
    /// The process id.
    pub pid: u32,
    /// The application's description of the lock's purpose. May be empty.
    pub purpose: String,
}

impl HolderInfo {
    /// Creates the information about a process, without a purpose.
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
