//! The settings that a case uses to connect to a service.

use leasehold_core::config::{Resolver, Secret};

/// The settings that a test case uses to connect a backend.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Access {
    /// One or more hosts, each in the form `host:port`.
    pub hosts: Vec<String>,
    /// The resolver to use for looking up the hosts.
    pub resolver: Resolver,
    /// The username and password, if any.
    pub login: Option<(String, Secret)>,
}

impl Access {
    /// A user with the minimum permissions needed to take locks in the namespace passed to
    /// [`require_password`](super::TestService::require_password).
    pub const USER: &str = "app";

    /// A user with the minimum permissions needed for a read-only connection to the namespace.
    pub const READER: &str = "reader";

    /// A user that can log in but has no permissions in the namespace.
    pub const GUEST: &str = "guest";

    /// Creates the settings for connecting to `hosts` without credentials.
    pub fn new(hosts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { hosts: hosts.into_iter().map(Into::into).collect(), resolver: Resolver::system(), login: None }
    }

    #[cfg(target_os = "linux")]
    pub(crate) fn with_login(self, user: &str, password: impl Into<Secret>) -> Self {
        Self { login: Some((user.to_owned(), password.into())), ..self }
    }
}
