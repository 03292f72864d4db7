//! Register paths.
//!
//! The directory for each kind starts with `!`, which can't appear in a namespace. Otherwise a
//! nested namespace's node would be indistinguishable from a register.
//!
//! Because ZooKeeper can only list whole directories, registers of a [hashed
//! kind](KeyKind::is_hashed) are split into 256 *shards* by the first digits of their hash.
//!
//! Shards are persistent. If one were removed and recreated during a snapshot, some server versions
//! could lose its records after a restart.

use leasehold_core::backend::{AttemptId, KeyKind, KeyPath};

/// The length of a shard's name, in hexadecimal digits.
pub(super) const SHARD_DIGITS: usize = 2;

/// Returns the directory for the registers of a kind.
pub(super) fn kind_directory(namespace: &str, kind_segment: &str) -> String {
    format!("/{namespace}/!{kind_segment}")
}

/// Returns the directory of a register's kind, or `None` for a register that isn't in one.
pub(super) fn kind_directory_of(node: &str) -> Option<&str> {
    let kind_start = node.find("/!")? + 1;
    let kind_len = node[kind_start..].find('/')?;
    Some(&node[..kind_start + kind_len])
}

/// Returns the names of all shards, in order.
pub(super) fn shards() -> impl Iterator<Item = String> {
    (0..=u8::MAX).map(|shard| format!("{shard:02x}"))
}

/// The location of a register.
pub(super) struct RegisterNode {
    pub(super) path: String,
}

impl RegisterNode {
    pub(super) fn of(register: &KeyPath) -> Self {
        let mut parts = register.as_str().rsplitn(3, '/');
        let (name, directory) = match (parts.next(), parts.next(), parts.next()) {
            (Some(name), Some(kind), Some(namespace)) if !name.starts_with('!') => {
                (name, kind_directory(namespace, kind))
            }
            // A register of the namespace itself, such as the format version.
            _ => return Self { path: format!("/{register}") },
        };

        let has_shards = register.native_kind().is_some_and(KeyKind::is_hashed);
        if has_shards && let Some(shard) = name.get(..SHARD_DIGITS) {
            Self { path: format!("{directory}/{shard}/{name}") }
        } else {
            Self { path: format!("{directory}/{name}") }
        }
    }

    pub(super) fn marker_path(&self, marker: AttemptId) -> String {
        format!("{}/{marker}", self.path)
    }
}
