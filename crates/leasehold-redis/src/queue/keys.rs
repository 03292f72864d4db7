//! The layout of keys.
//!
//! The keys of a namespace have one hash tag, so that they have one slot of a cluster, and a script may see all of
//! them: a session begins, is renewed and ends in one step there too, and a register can be written on
//! condition of any lock. It also means that a namespace depends on one primary of a cluster and not on all of them.
//!
//! All locks share a few keys, so that a session costs the server the same however many there are: sorted sets and hashes take as long
//! for a million members as for a thousand, or nearly so.

use leasehold_core::{KeyPath, Namespace};

/// A value is an argument of a script, of which the server makes several copies.
pub(crate) const MAX_VALUE_BYTES: usize = 1024 * 1024;

/// The keys that a session uses.
#[derive(Debug)]
pub(crate) struct Keyspace {
    /// What paths of the namespace begin with, and what its keys do.
    path_prefix: String,
    key_prefix: String,
    session: String,
    /// In the order in which the scripts take them.
    keys: [String; 5],
}

impl Keyspace {
    pub(crate) fn new(namespace: &Namespace, database: u32, session: &str) -> Self {
        let mut start = format!("{{{}}}", namespace.as_str());
        // All databases of a server share its channels, which begin as the keys do.
        if database > 0 {
            start += &format!("@{database}");
        }
        let keys = ["seq", "index", "entries", "sessions", &format!("session:{session}")]
            .map(|key| format!("{start}:{key}"));
        Self {
            path_prefix: format!("{}/", namespace.as_str()),
            key_prefix: start,
            session: session.to_owned(),
            keys,
        }
    }

    /// What all keys and channels begin with.
    pub(crate) fn key_prefix(&self) -> &str {
        &self.key_prefix
    }

    /// What a queue or a register is called in keys, channels and entries: `<kind>/<escaped name>`.
    pub(crate) fn name(&self, path: &KeyPath) -> String {
        path.as_str().strip_prefix(&self.path_prefix).unwrap_or(path.as_str()).to_owned()
    }

    /// The keys that every script takes.
    pub(crate) fn script_keys(&self) -> Vec<&str> {
        self.keys.iter().map(String::as_str).collect()
    }

    pub(crate) fn register_key(&self, name: &str) -> String {
        format!("{}:register:{name}", self.key_prefix)
    }

    /// The channel of a queue's changes.
    pub(crate) fn queue_channel(&self, name: &str) -> String {
        format!("{}:queue:{name}", self.key_prefix)
    }

    /// The channel of what concerns this session's entries of a queue.
    pub(crate) fn predecessor_channel(&self, name: &str) -> String {
        format!("{}:near:{}:{name}", self.key_prefix, self.session)
    }

    /// The channel of a register's changes, which is called as its key is.
    pub(crate) fn register_channel(&self, name: &str) -> String {
        self.register_key(name)
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::Kind;

    use super::*;

    #[test]
    fn a_namespace_has_one_hash_tag() {
        let namespace = Namespace::parse("team/prod").unwrap();
        let keyspace = Keyspace::new(&namespace, 0, "5e55");
        let name = keyspace.name(&KeyPath::new(&namespace, Kind::Lock, "a/b").unwrap());
        assert_eq!(name, "locks/a%2Fb");
        let mut all = keyspace.script_keys();
        let more = [
            keyspace.register_key(&name),
            keyspace.queue_channel(&name),
            keyspace.predecessor_channel(&name),
        ];
        all.extend(more.iter().map(String::as_str));
        assert!(all.iter().all(|key| key.starts_with("{team/prod}:")), "{all:?}");
    }
}
