//! A snapshot of a queue, from a listing of its directory.
//!
//! # Order
//!
//! The server appends a per-directory creation counter to each name, so the sequence normally gives
//! the queue's order.
//!
//! The counter is a signed 32-bit number that **sticks** at [`i32::MAX`], because when the next
//! value overflows, ZooKeeper keeps the older, larger one (`DataTree.createNode`; seen on 3.8.0).
//! From then on, new nodes all get `2147483647`, or negative numbers if pipelined, and no longer
//! update the directory's `pzxid`. This is why comparing sequences modulo 2³² would be wrong.
//!
//! A listing with such a sequence is sorted by creation zxid instead, which costs a request per
//! entry (see [`Children::is_saturated`]). This lasts until the empty directory is deleted.

use std::collections::HashMap;

use leasehold_core::backend::{AttemptId, BackendError, BackendErrorKind, Contender, Contenders, quoted};

use crate::client::DisconnectTracker;
use crate::layout::{Child, Directory, Layout, NodeName};

/// The parsed children of a queue's directory.
#[derive(Debug, Clone, Default)]
pub(crate) struct Children {
    /// The entries.
    pub(crate) names: Vec<NodeName>,
    foreign_node: Option<String>,
    pzxid: i64,
}

impl Children {
    pub(crate) fn new(layout: Layout, children: &[String], pzxid: i64) -> Self {
        let mut read = Self { names: Vec::with_capacity(children.len()), foreign_node: None, pzxid };
        for child in children {
            match layout.parse_name(child) {
                Child::Entry(name) => read.names.push(name),
                Child::Ignored => {}
                Child::Foreign => read.foreign_node = Some(child.clone()),
            }
        }
        read
    }

    pub(crate) fn single(name: NodeName, pzxid: i64) -> Self {
        Self { names: vec![name], foreign_node: None, pzxid }
    }

    /// Returns `true` if the counter has run out, so the sequence numbers no longer reflect the
    /// order.
    pub(crate) fn is_saturated(&self) -> bool {
        self.names.iter().any(NodeName::is_sequence_saturated)
    }

    /// Returns the queue's revision. The children must not be saturated.
    pub(crate) fn revision(&self) -> u64 {
        as_unsigned(self.pzxid)
    }

    /// Sorts by sequence. The children must not be saturated.
    pub(crate) fn by_sequence(self) -> Listing {
        let revision = self.revision();
        // Not saturated, so no sequence is negative.
        let placed = self.names.into_iter().map(|name| (name, u64::from(name.sequence.unsigned_abs())));
        Listing { foreign_node: self.foreign_node, ..Listing::new(placed, revision, HashMap::new()) }
    }

    /// Sorts by creation zxid. `created` must contain all entries.
    pub(crate) fn by_creation(self, created: HashMap<NodeName, i64>) -> Listing {
        // Creating a node no longer updates `pzxid`, so take the newest node's zxid into account.
        let newest = created.values().copied().max().unwrap_or(0);
        let revision = as_unsigned(self.pzxid.max(newest));

        let placed: Vec<_> = self
            .names
            .into_iter()
            .filter_map(|name| created.get(&name).map(|&zxid| (name, order(&name, zxid))))
            .collect();
        Listing { foreign_node: self.foreign_node, ..Listing::new(placed, revision, created) }
    }
}

/// Returns the order for an entry's fencing token. `czxid` belongs to the current node.
pub(crate) fn order(name: &NodeName, czxid: i64) -> u64 {
    as_unsigned(name.original_zxid.unwrap_or(czxid))
}

/// Converts a zxid, which is positive, to an order, a version or a revision.
pub(crate) fn as_unsigned(zxid: i64) -> u64 {
    u64::try_from(zxid).unwrap_or(0)
}

fn sort_key((name, position): &(NodeName, u64)) -> (u64, AttemptId) {
    (*position, name.attempt)
}

/// The state of a queue.
#[derive(Debug, Clone, Default)]
pub(crate) struct Listing {
    pub(crate) contenders: Contenders,
    /// The names and positions in queue order.
    names: Vec<(NodeName, u64)>,
    created: HashMap<NodeName, i64>,
    /// A child that makes locking in this directory unsafe.
    foreign_node: Option<String>,
    /// Tracks the connection from before the listing was requested. `None` if the listing came with
    /// an enqueue.
    pub(crate) disconnect_tracker: Option<DisconnectTracker>,
}

impl Listing {
    fn new(
        placed: impl IntoIterator<Item = (NodeName, u64)>,
        revision: u64,
        created: HashMap<NodeName, i64>,
    ) -> Self {
        let mut names: Vec<_> = placed.into_iter().collect();
        names.sort_by_key(sort_key);
        names.dedup_by_key(|name| sort_key(name));

        // If an attempt has two nodes, the earlier node wins, because it is collected last.
        let contender = |&(name, position): &(NodeName, u64)| Contender {
            attempt: name.attempt,
            position,
            mode: name.mode,
        };
        let mut contenders: Contenders = names.iter().rev().map(contender).collect();
        contenders.set_revision(revision);

        Self { contenders, names, created, foreign_node: None, disconnect_tracker: None }
    }

    pub(crate) fn has_foreign_node(&self) -> bool {
        self.foreign_node.is_some()
    }

    /// Checks that all clients of the directory agree on the contenders.
    ///
    /// # Errors
    /// Returns a `Corrupt` error that names the foreign node, if there is one.
    pub(crate) fn check_no_foreign_node(&self, directory: &Directory) -> Result<(), BackendError> {
        let Some(foreign_node) = &self.foreign_node else { return Ok(()) };

        let Directory { path, layout } = directory;
        let message =
            format!("{path} contains {}, which does not fit {}", quoted(foreign_node), layout.display_name());
        Err(BackendError::new(BackendErrorKind::Corrupt, message))
    }

    pub(crate) fn name_of(&self, attempt: AttemptId) -> Option<NodeName> {
        let wanted = (self.contenders.get(attempt)?.position, attempt);
        let found = self.names.binary_search_by_key(&wanted, sort_key).ok()?;
        self.names.get(found).map(|(name, _)| *name)
    }

    /// Returns the node names in queue order.
    pub(crate) fn names(&self) -> impl Iterator<Item = NodeName> + '_ {
        self.contenders.iter().filter_map(|contender| self.name_of(contender.attempt))
    }

    pub(crate) fn ahead_of(&self, attempt: AttemptId) -> Contenders {
        self.contenders.ahead_of(attempt).collect()
    }

    /// Returns a node's creation zxid if this listing is sorted by creation.
    pub(crate) fn creation_zxid(&self, name: &NodeName) -> Option<i64> {
        self.created.get(name).copied()
    }

    pub(crate) fn revision(&self) -> u64 {
        self.contenders.revision()
    }

    /// Returns `false` if the directory does not exist, which we represent as revision 0.
    pub(crate) fn has_directory(&self) -> bool {
        self.revision() != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold_core::backend::{AttemptIds, Mode};

    fn children(names: &[NodeName], pzxid: i64) -> Children {
        let mut texts: Vec<_> = names.iter().map(|name| Layout::Native.format_name(name)).collect();
        texts.push("foreign-0000000000".into());
        texts.sort();
        Children::new(Layout::Native, &texts, pzxid)
    }

    fn name(attempt: AttemptId, sequence: i32) -> NodeName {
        NodeName { attempt, mode: Mode::Exclusive, original_zxid: None, sequence }
    }

    fn order_of(listing: &Listing) -> Vec<AttemptId> {
        listing.contenders.iter().map(|contender| contender.attempt).collect()
    }

    #[test]
    fn entries_are_sorted_by_sequence_number_not_by_name() {
        let ids = AttemptIds::new().unwrap();
        let a = ids.next();
        let b = ids.next();
        let c = ids.next();
        let names = [name(a, 10), name(b, 9), name(c, i32::MAX - 1)];
        let children = children(&names, 77);
        assert!(!children.is_saturated());

        let listing = children.by_sequence();
        assert_eq!(order_of(&listing), [b, a, c]);
        assert_eq!(listing.revision(), 77);
        assert_eq!(listing.name_of(a), Some(names[0]));
        assert_eq!(listing.ahead_of(c).len(), 2);

        let twice = self::children(&[name(a, 3), name(b, 2), name(a, 1)], 77).by_sequence();
        assert_eq!((order_of(&twice), twice.name_of(a)), (vec![a, b], Some(name(a, 1))));
    }

    /// Simulates a server's sequences near the maximum, for single and pipelined creations.
    fn stuck_sequence(created_before: u64, in_pipeline: u64) -> i32 {
        let counted = i32::MAX as u64 - 8 + created_before;
        match counted.checked_sub(i32::MAX as u64) {
            None | Some(0) => counted as i32,
            Some(_) if in_pipeline == 0 => i32::MAX,
            Some(_) => i32::MIN + in_pipeline as i32 - 1,
        }
    }

    #[test]
    fn creation_order_is_kept_when_the_counter_saturates() {
        let ids = AttemptIds::new().unwrap();
        // Try every way of splitting 16 create requests into pipelined runs, so that runs of every
        // length cross the counter's maximum.
        for runs in 0..(1_u32 << 15) {
            let mut in_pipeline = 0;
            let mut names = Vec::new();
            let mut created = HashMap::new();
            for i in 0..16_u64 {
                let name = name(ids.next(), stuck_sequence(i, in_pipeline));
                created.insert(name, 1_000 + i as i64);
                names.push(name);
                in_pipeline = if runs >> i & 1 == 1 { in_pipeline + 1 } else { 0 };
            }

            let expected: Vec<_> = names.iter().map(|name| name.attempt).collect();
            // Every window of the queue, as holders leave at the front.
            let gone = runs as usize % 16;
            let listed = children(&names[gone..], 900);
            let listing =
                if listed.is_saturated() { listed.by_creation(created) } else { listed.by_sequence() };
            assert_eq!(order_of(&listing), expected[gone..]);
            if gone > 8 {
                assert_eq!(listing.revision(), 1_015, "the revision advances without pzxid");
            }
        }
    }

    #[test]
    fn a_replaced_node_keeps_its_position_and_fencing_token() {
        let ids = AttemptIds::new().unwrap();
        let a = ids.next();
        let b = ids.next();
        let replaced = NodeName { mode: Mode::Shared, original_zxid: Some(10), ..name(a, i32::MAX) };
        let listed = children(&[replaced, name(b, i32::MAX)], 30);
        assert!(listed.is_saturated());

        let listing = listed.by_creation([(replaced, 30), (name(b, i32::MAX), 20)].into());
        assert_eq!(order_of(&listing), [a, b]);
        assert_eq!((order(&replaced, 30), order(&name(b, i32::MAX), 20)), (10, 20));
        assert_eq!(listing.revision(), 30);
    }
}
