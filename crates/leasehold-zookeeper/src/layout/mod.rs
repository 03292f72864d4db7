//! The node naming schemes of leasehold and of other clients.
//!
//! A layout is a pure mapping between names and entries. A directory has a single layout. Clients
//! with different layouts ignore or misorder each other's nodes, which breaks mutual exclusion.
//!
//! # The end of the sequence
//!
//! 1. Other clients compare sequences as text. After a directory's counter runs out (see
//!    [`listing`]), this is no longer the creation order.
//! 2. Numbers repeat, and two kazoo contenders with the same number both hold the lock.
//! 3. Negative numbers sort first, so a new contender can overtake the whole queue. Kazoo does not
//!    even recognise the numbers from -999,999,999 to -1.
//! 4. As a result, other clients might not wait for a node that exists when the counter runs out.
//! 5. To be safe, leasehold deletes its new entry if the sequence has run out or may do so during
//!    the entry's lifetime ([`SEQUENCE_HEADROOM`]). Other clients' nodes in that range are treated
//!    as usual.

mod curator;
mod kazoo;
pub(crate) mod listing;
mod native;
mod sequence;
mod uuid;

use std::iter;
use std::sync::Arc;

use leasehold_core::backend::{
    AttemptId, BackendError, BackendErrorKind, ClientLayout, ForeignQueueLayout, KeyKind, KeyPath, Mode,
    Namespace, OwnEntry,
};
use zookeeper_client::CreateMode;

/// The path and layout of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Directory {
    pub(crate) path: Arc<str>,
    pub(crate) layout: Layout,
}

impl Directory {
    pub(crate) fn of(path: &KeyPath) -> Self {
        let layout = Layout::of(path.foreign_layout());
        let path = match (layout, path.foreign_layout()) {
            (Layout::Native, _) => format!("/{path}"),
            // Other clients' paths are already absolute.
            (Layout::Curator(_), Some(foreign)) => format!("{path}{}", curator::subdirectory(foreign)),
            _ => path.to_string(),
        };
        Self { path: path.into(), layout }
    }

    pub(crate) fn path_of(&self, name: &NodeName) -> String {
        format!("{}/{}", self.path, self.layout.format_name(name))
    }
}

/// Parses the node at `path` as an entry, trying each layout.
pub(crate) fn parse_node(namespace: &Namespace, path: &str) -> Option<OwnEntry> {
    let (directory, child) = path.rsplit_once('/')?;
    let in_queue = |queue: KeyPath| {
        let found = Directory::of(&queue);
        let name = found.layout.parse_entry(child)?;
        if found.path_of(&name) != path {
            return None;
        }
        Some(OwnEntry { queue, attempt: name.attempt })
    };

    if let Some(queue) = KeyPath::parse_queue(namespace, directory.strip_prefix('/')?) {
        return in_queue(queue);
    }

    // The entries of a semaphore are one level below its path.
    let paths = [Some(directory), directory.rsplit_once('/').map(|(parent, _)| parent)];
    let layouts = SUPPORTED_LAYOUTS.iter().map(|(client, kind)| ForeignQueueLayout::new(*client, *kind));
    let candidates =
        layouts.flat_map(|layout| paths.map(|path| KeyPath::verbatim(namespace, layout, path?).ok()));
    candidates.flatten().find_map(in_queue)
}

/// The supported foreign layouts, for [`Capabilities`](leasehold_core::backend::Capabilities).
pub(crate) const SUPPORTED_LAYOUTS: &[(ClientLayout, KeyKind)] = &[
    (ClientLayout::Curator, KeyKind::Mutex),
    (ClientLayout::Curator, KeyKind::RwLock),
    (ClientLayout::Curator, KeyKind::Semaphore),
    (ClientLayout::Curator, KeyKind::Election),
    (ClientLayout::Kazoo, KeyKind::Mutex),
    (ClientLayout::Kazoo, KeyKind::RwLock),
    (ClientLayout::Kazoo, KeyKind::Election),
];

/// A convention for the names of entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Layout {
    Native,
    Curator(Recipe),
    Kazoo(Recipe),
    /// A layout that does not exist for ZooKeeper.
    Unsupported,
}

/// The recipe of a foreign directory, which determines the node names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Recipe {
    Mutex,
    RwLock,
    /// Contains the locally configured limit, which the names do not include.
    Semaphore(u32),
    Election,
}

impl Recipe {
    fn supports_mode(self, mode: Mode) -> bool {
        self.modes().any(|supported| supported == mode)
    }

    /// Returns the modes that the recipe's names can express.
    fn modes(self) -> impl Iterator<Item = Mode> {
        let (main, other) = match self {
            Recipe::Mutex | Recipe::Election => (Mode::Exclusive, None),
            Recipe::RwLock => (Mode::Exclusive, Some(Mode::Shared)),
            Recipe::Semaphore(limit) => (Mode::Permits { count: 1, limit, marked: false }, None),
        };
        iter::once(main).chain(other)
    }
}

/// How many sequence numbers a foreign directory must have left. This is less than 1% of the
/// counter's range, but enough for over four hours at 1,000 acquisitions per second.
const SEQUENCE_HEADROOM: i32 = 1 << 24;

/// The parsed name of an entry's node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct NodeName {
    pub(crate) attempt: AttemptId,
    pub(crate) mode: Mode,
    /// The creation zxid of the entry's first node, if a mode change has replaced the node.
    pub(crate) original_zxid: Option<i64>,
    pub(crate) sequence: i32,
}

impl NodeName {
    /// Returns `true` if the counter has run out, so the sequence number no longer reflects the
    /// order.
    pub(crate) fn is_sequence_saturated(&self) -> bool {
        self.sequence == i32::MAX || self.sequence < 0
    }

    /// Returns `true` if enough sequence numbers remain for other clients to queue behind this
    /// node.
    pub(crate) fn has_sequence_headroom(&self) -> bool {
        (0..=i32::MAX - SEQUENCE_HEADROOM).contains(&self.sequence)
    }
}

/// The classification of a child of a queue's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Child {
    Entry(NodeName),
    /// A node that all clients of this layout ignore.
    Ignored,
    /// A node that only some clients treat as a contender, which breaks mutual exclusion.
    Foreign,
}

impl From<Option<NodeName>> for Child {
    fn from(entry: Option<NodeName>) -> Self {
        entry.map_or(Child::Foreign, Child::Entry)
    }
}

impl Layout {
    pub(crate) fn of(foreign: Option<ForeignQueueLayout>) -> Self {
        let Some(foreign) = foreign else { return Layout::Native };

        let recipe = match foreign.kind {
            KeyKind::Mutex => Recipe::Mutex,
            KeyKind::RwLock => Recipe::RwLock,
            KeyKind::Semaphore if foreign.is_gate_lock => Recipe::Mutex,
            KeyKind::Semaphore => Recipe::Semaphore(foreign.limit.unwrap_or(1)),
            KeyKind::Election => Recipe::Election,
            _ => return Layout::Unsupported,
        };

        match foreign.client {
            ClientLayout::Curator => Layout::Curator(recipe),
            ClientLayout::Kazoo if foreign.kind != KeyKind::Semaphore => Layout::Kazoo(recipe),
            _ => Layout::Unsupported,
        }
    }

    /// Returns the name to which the server appends the sequence.
    ///
    /// # Errors
    /// Returns `Unsupported` if the layout cannot express `mode`.
    pub(crate) fn name_prefix(self, attempt: AttemptId, mode: Mode) -> Result<String, BackendError> {
        match self {
            Layout::Native => Ok(native::name_prefix(attempt, mode)),
            Layout::Curator(recipe) if recipe.supports_mode(mode) => {
                Ok(curator::name_prefix(recipe, attempt, mode))
            }
            Layout::Kazoo(recipe) if recipe.supports_mode(mode) => Ok(kazoo::name_prefix(attempt, mode)),
            _ => {
                let message = format!("{} has no name for an entry of mode {mode}", self.display_name());
                Err(BackendError::new(BackendErrorKind::Unsupported, message))
            }
        }
    }

    pub(crate) fn format_name(self, name: &NodeName) -> String {
        match self {
            Layout::Native => native::format_name(name),
            Layout::Curator(recipe) => curator::format_name(recipe, name),
            Layout::Kazoo(_) => kazoo::format_name(name),
            // This layout has no entries.
            Layout::Unsupported => String::new(),
        }
    }

    pub(crate) fn parse_name(self, child: &str) -> Child {
        match self {
            Layout::Native => native::parse_name(child).map_or(Child::Ignored, Child::Entry),
            Layout::Curator(recipe) => curator::parse_name(recipe, child).into(),
            Layout::Kazoo(recipe) => kazoo::parse_name(recipe, child),
            Layout::Unsupported => Child::Foreign,
        }
    }

    pub(crate) fn parse_entry(self, child: &str) -> Option<NodeName> {
        match self.parse_name(child) {
            Child::Entry(name) => Some(name),
            Child::Ignored | Child::Foreign => None,
        }
    }

    /// Returns the node type for creating the queue's directory.
    pub(crate) fn directory_mode(self) -> CreateMode {
        match self {
            // The server deletes an empty container after some time.
            Layout::Native | Layout::Curator(_) | Layout::Unsupported => CreateMode::Container,
            // Kazoo creates the directory only once, and fails if it is deleted later.
            Layout::Kazoo(_) => CreateMode::Persistent,
        }
    }

    /// Returns the node type for creating the directory's missing ancestors.
    pub(crate) fn ancestor_mode(self) -> CreateMode {
        match self {
            // Like Curator itself, leave nothing behind of a path such as `/users/<id>/lock`.
            Layout::Curator(_) => CreateMode::Container,
            Layout::Native | Layout::Kazoo(_) | Layout::Unsupported => CreateMode::Persistent,
        }
    }

    /// Returns `true` if waiters still see an entry's deletion after its data has changed. In
    /// Curator's latch, the change consumes the one-shot watch, which is set again only after a
    /// deletion.
    pub(crate) fn supports_entry_updates(self) -> bool {
        self != Layout::Curator(Recipe::Election)
    }

    pub(crate) fn display_name(self) -> &'static str {
        match self {
            Layout::Native => "leasehold's layout",
            Layout::Curator(_) => "Curator's layout",
            Layout::Kazoo(_) => "kazoo's layout",
            Layout::Unsupported => "a layout that no ZooKeeper client uses",
        }
    }
}
