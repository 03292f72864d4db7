use std::io;

/// An error from creating or changing a network.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NetworkError {
    /// The process is not root, so it cannot create network namespaces.
    #[error("network namespaces need root: this process has the effective user id {uid}")]
    NotRoot {
        /// The effective user id of the process.
        uid: u32,
    },
    /// A required program is not installed.
    #[error("{program} is not installed: install the Debian package `{package}`")]
    Missing {
        /// The program.
        program: &'static str,
        /// The package to install.
        package: &'static str,
    },
    /// The kernel lacks a feature, or this process may not use the feature.
    #[error("this machine does not support {what}: `{command}` failed: {stderr}")]
    Unsupported {
        /// The missing feature: network namespaces, bridges or nftables.
        what: &'static str,
        /// The failed command.
        command: String,
        /// The standard error output of the command.
        stderr: String,
    },
    /// All subnets are in use by other networks.
    #[error("no free subnet in 198.18.0.0/16: all subnets are in use by other networks")]
    NoSubnet,
    /// An I/O operation failed.
    #[error("{what}")]
    Io {
        /// A description of the failed operation.
        what: String,
        /// The underlying error.
        source: io::Error,
    },
}

impl NetworkError {
    pub(super) fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }

    /// Fails the test with this error and its source.
    pub(super) fn panic(&self) -> ! {
        match std::error::Error::source(self) {
            Some(source) => panic!("{self}: {source}"),
            None => panic!("{self}"),
        }
    }
}
