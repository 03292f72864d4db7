//! The settings with which a case reaches a service.

use leasehold_core::config::{Resolver, Secret};

/// The part of a backend's configuration that a case chooses.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Access {
    /// The hosts, each as `host:port`. There is at least one.
    pub hosts: Vec<String>,
    /// The source of the addresses of the hosts.
    pub resolver: Resolver,
    /// The user's name and password.
    pub login: Option<(String, Secret)>,
}

impl Access {
    /// The user with the least rights for locking in the namespace of
    /// [`require_password`](super::TestService::require_password).
    pub const USER: &str = "app";

    /// The user with the least rights for a read-only connection to the namespace.
    pub const READER: &str = "reader";

    /// A user that can log in, but has no rights in the namespace.
    pub const GUEST: &str = "guest";

    /// Creates the settings for `hosts`, without a login.
    pub fn new(hosts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { hosts: hosts.into_iter().map(Into::into).collect(), resolver: Resolver::system(), login: None }
    }

    #[cfg(target_os = "linux")]
    pub(crate) fn with_login(self, user: &str, password: impl Into<Secret>) -> Self {
        Self { login: Some((user.to_owned(), password.into())), ..self }
    }
}
