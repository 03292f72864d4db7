//! The layout of keys.
//!
//! The keys of a namespace share a hash tag and hence a cluster slot, which lets a script access
//! all of them. As a result, opening, renewing and closing a session are atomic even in a cluster,
//! and a register write can depend on any lock. A namespace also needs only one primary of the
//! cluster.
//!
//! All locks share a few keys, so a session's cost does not grow with the number of locks. Sorted
//! sets and hashes are nearly as fast with a million members as with a thousand.

use leasehold_core::backend::{KeyPath, Namespace};

/// Limited because the server makes several copies of a script argument.
pub(crate) const MAX_VALUE_BYTES: usize = 1024 * 1024;

/// The keys that a session uses.
#[derive(Debug)]
pub(crate) struct Keyspace {
    namespace: Namespace,
    key_prefix: String,
    session: String,
    /// In the order of `KEYS` in the scripts.
    keys: [String; 5],
}

impl Keyspace {
    pub(crate) fn new(namespace: &Namespace, database: u32, session: &str) -> Self {
        let mut key_prefix = format!("{{{}}}", namespace.as_str());
        // Channels are shared by all databases on a server, so the prefix must include the
        // database.
        if database > 0 {
            key_prefix += &format!("@{database}");
        }

        let keys = ["seq", "index", "entries", "sessions", &format!("session:{session}")]
            .map(|key| format!("{key_prefix}:{key}"));
        Self { namespace: namespace.clone(), key_prefix, session: session.to_owned(), keys }
    }

    pub(crate) fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// Returns the prefix of all keys and channels.
    pub(crate) fn key_prefix(&self) -> &str {
        &self.key_prefix
    }

    /// Returns the stored name of a queue or register: `<kind>/<escaped name>`.
    pub(crate) fn name<'a>(&self, path: &'a KeyPath) -> &'a str {
        let path = path.as_str();
        let Some(rest) = path.strip_prefix(self.namespace.as_str()) else { return path };
        rest.strip_prefix('/').unwrap_or(path)
    }

    /// Converts a stored name to a queue path. Returns `None` if the name isn't one of ours.
    pub(crate) fn parse_queue(&self, name: &str) -> Option<KeyPath> {
        KeyPath::parse_queue(&self.namespace, &format!("{}/{name}", self.namespace.as_str()))
    }

    /// Returns the keys passed to every script.
    pub(crate) fn script_keys(&self) -> Vec<&str> {
        self.keys.iter().map(String::as_str).collect()
    }

    pub(crate) fn register_key(&self, name: &str) -> String {
        format!("{}:register:{name}", self.key_prefix)
    }

    /// Returns the key of the sorted set that holds the register names.
    pub(crate) fn register_index(&self) -> String {
        format!("{}:registers", self.key_prefix)
    }

    /// Returns the channel for all changes to a queue.
    pub(crate) fn queue_channel(&self, name: &str) -> String {
        format!("{}:queue:{name}", self.key_prefix)
    }

    /// Returns the channel for this session's entries in a queue and their predecessors.
    pub(crate) fn predecessor_channel(&self, name: &str) -> String {
        format!("{}:predecessor:{}:{name}", self.key_prefix, self.session)
    }

    /// Returns the channel for changes to a register, which has the same name as the register's
    /// key.
    pub(crate) fn register_channel(&self, name: &str) -> String {
        self.register_key(name)
    }
}

#[cfg(test)]
mod tests {
    use leasehold_core::backend::KeyKind;

    use super::*;

    #[test]
    fn all_keys_in_a_namespace_share_one_hash_tag() {
        let namespace = Namespace::parse("team/prod").unwrap();
        let keyspace = Keyspace::new(&namespace, 0, "5e55");
        let path = KeyPath::new(&namespace, KeyKind::Mutex, "a/b").unwrap();

        let name = keyspace.name(&path);
        assert_eq!(name, "locks/a%2Fb");

        let mut all = keyspace.script_keys();
        let more = [
            keyspace.register_key(name),
            keyspace.register_index(),
            keyspace.queue_channel(name),
            keyspace.predecessor_channel(name),
        ];
        all.extend(more.iter().map(String::as_str));
        assert!(all.iter().all(|key| key.starts_with("{team/prod}:")), "{all:?}");
    }
}
