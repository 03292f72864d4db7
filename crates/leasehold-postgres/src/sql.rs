//! Builds SQL statements with their arguments inlined as literals.
//!
//! Each request is a simple query. Such a query is a single message, so the server never waits for
//! the rest of a request while it holds a lock. It also needs no named statement, which a pooler
//! would not keep.

use std::fmt::Write;

use bytes::Bytes;
use leasehold_core::backend::{AttemptId, KeyPath, Mode};

/// The first column for [`parse_entry`](crate::reply::parse_entry).
pub(crate) const ENTRY_HEADER: &str = "concat_ws(' ', attempt, entry_order, version, mode)";

/// The entries of live sessions. Callers append their own conditions. A session that had expired
/// before the statement's snapshot cannot have been renewed in time.
pub(crate) const LIVE_ENTRIES: &str = "leasehold.entries e \
    WHERE (SELECT expires_at FROM leasehold.sessions WHERE id = e.session) > statement_timestamp()";

/// Formats like `format!`, but converts each argument to a [`Literal`].
macro_rules! sql {
    ($template:literal $(, $argument:expr)* $(,)?) => {
        format!($template $(, $crate::sql::Literal::literal(&$argument))*)
    };
}
pub(crate) use sql;

/// A value that can be an argument in a statement.
pub(crate) trait Literal {
    fn literal(&self) -> String;
}

impl<T: Literal + ?Sized> Literal for &T {
    fn literal(&self) -> String {
        (**self).literal()
    }
}

/// Uses an escape string, whose meaning doesn't depend on `standard_conforming_strings`.
impl Literal for str {
    fn literal(&self) -> String {
        format!("E'{}'", self.replace('\\', r"\\").replace('\'', "''"))
    }
}

macro_rules! literal_as_text {
    ($($type:ty),*) => {$(
        impl Literal for $type {
            fn literal(&self) -> String {
                self.to_string().as_str().literal()
            }
        }
    )*};
}
literal_as_text!(String, KeyPath, AttemptId, Mode);

impl Literal for bool {
    fn literal(&self) -> String {
        self.to_string()
    }
}

/// A number too large for `bigint` becomes -1, which never matches a version.
impl Literal for u64 {
    fn literal(&self) -> String {
        i64::try_from(*self).unwrap_or(-1).to_string()
    }
}

impl Literal for Bytes {
    fn literal(&self) -> String {
        let mut literal = String::with_capacity(2 * self.len() + 6) + r"E'\\x";
        for byte in self {
            // Writing to a `String` cannot fail.
            let _ = write!(literal, "{byte:02x}");
        }
        literal + "'"
    }
}

impl<T: Literal> Literal for Option<T> {
    fn literal(&self) -> String {
        match self {
            Some(value) => value.literal(),
            None => "NULL".to_owned(),
        }
    }
}

/// An array of text, which must not be empty.
impl Literal for Vec<&str> {
    fn literal(&self) -> String {
        format!("ARRAY[{}]", self.iter().map(Literal::literal).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_escaped_as_sql_literals() {
        let statement = sql!("f({}, {}, {}, {})", r"a'\", Bytes::from_static(b"\0'"), None::<u64>, u64::MAX);
        assert_eq!(statement, r"f(E'a''\\', E'\\x0027', NULL, -1)");
    }
}
