//! The warning about a path that has nothing where a name could be.
//!
//! An unset variable turns `etcd://host/$STAGE` into `etcd://host/`, which selects other locks.
//! People also type such URLs on purpose, so they stay valid.

use crate::contract::key_path::Namespace;
use crate::contract::server_report::{Finding, Severity};
use crate::util::escape::quoted;

/// An empty segment in a URL's path.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum EmptySegment {
    /// The URL means the same without the slash.
    ExtraSlash,
    /// The backend uses its default for the part with this name, such as the database.
    Part(String),
}

impl EmptySegment {
    /// Looks for an empty segment in the text that follows a slash.
    pub(super) fn find(path: &str) -> Option<Self> {
        if path.split('/').any(str::is_empty) { Some(Self::ExtraSlash) } else { None }
    }

    /// Returns the warning for a URL that selects `namespace`.
    pub(super) fn warning(&self, namespace: &Namespace) -> Finding {
        match self {
            Self::ExtraSlash => Finding::new(
                Severity::Warning,
                format!(
                    "the URL has a slash that separates nothing, as if a variable were unset, and selects \
                     the namespace {}",
                    quoted(namespace.as_str())
                ),
                "add the missing name, or remove the slash, which selects the same namespace",
            ),
            Self::Part(part) => Finding::new(
                Severity::Warning,
                format!(
                    "the {part} in the URL's path is empty, as if a variable were unset, so the default is used"
                ),
                format!("write the {part} between the two slashes"),
            ),
        }
    }
}
