//! The warning about a URL that has nothing where a name could be.
//!
//! An unset variable turns `etcd://host/$STAGE` into `etcd://host/`, which selects other locks.
//! People also type such URLs on purpose, so they stay valid.

use crate::contract::key_path::Namespace;
use crate::contract::server_report::{Finding, Severity};
use crate::util::escape::quoted;

/// An empty segment in a URL's path, root or hosts.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum EmptySegment {
    /// The URL means the same without the slash.
    ExtraSlash,
    /// The backend uses its default for the part with this name, such as the database.
    Part(String),
    /// The root is used verbatim, so it means something else without the slash.
    Root,
    /// One side of a host's colon is empty. Contains `host` or `port`.
    Address(&'static str),
}

impl EmptySegment {
    /// Looks for an empty segment in the text that follows a slash.
    pub(super) fn find(path: &str) -> Option<Self> {
        if path.split('/').any(str::is_empty) { Some(Self::ExtraSlash) } else { None }
    }

    /// Looks for an empty segment in a root that is still percent-encoded. `/` is the usual way to
    /// ask for absolute keys, so it doesn't count.
    pub(super) fn find_in_root(root: &str) -> Option<Self> {
        let has_empty_segment = root.contains("//") || (root.ends_with('/') && root != "/");
        has_empty_segment.then_some(Self::Root)
    }

    /// Looks for `:PORT` or `HOST:`, unless an option supplies the missing half.
    pub(super) fn find_in_host(host: &str, has_option: impl Fn(&str) -> bool) -> Option<Self> {
        if host.starts_with(':') && !has_option("host") {
            Some(Self::Address("host"))
        } else if host.ends_with(':') && !has_option("port") {
            Some(Self::Address("port"))
        } else {
            None
        }
    }

    /// Returns the warning for a URL that selects `namespace`, if its client has namespaces.
    pub(super) fn warning(&self, namespace: Option<&Namespace>) -> Finding {
        const EXTRA_SLASH: &str = "the URL has a slash that separates nothing, as if a variable were unset";

        let (description, remedy) = match (self, namespace) {
            (Self::ExtraSlash, Some(namespace)) => (
                format!("{EXTRA_SLASH}, and selects the namespace {}", quoted(namespace.as_str())),
                "add the missing name, or remove the slash, which selects the same namespace".to_owned(),
            ),
            (Self::ExtraSlash, None) => (
                EXTRA_SLASH.to_owned(),
                "add the missing part, or remove the slash, which selects the same locks".to_owned(),
            ),
            (Self::Part(part), _) => (
                format!(
                    "the {part} in the URL's path is empty, as if a variable were unset, so the default is used"
                ),
                format!("write the {part} between the two slashes"),
            ),
            (Self::Root, _) => (
                "the root URL option has a slash that separates nothing, as if a variable were unset"
                    .to_owned(),
                "add the missing name, or write the slash as %2F, which selects the same keys".to_owned(),
            ),
            (Self::Address(half), _) => (
                format!("a {half} in the URL is empty, as if a variable were unset, so the default is used"),
                format!("write the {half} next to the colon"),
            ),
        };
        Finding::new(Severity::Warning, description, remedy)
    }
}
