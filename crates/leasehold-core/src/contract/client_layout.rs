//! The lock layouts of third-party clients.

use std::fmt;
use std::str::FromStr;

use crate::contract::key_path::KeyKind;

/// The format in which a third-party client stores its locks.
///
/// These clients know nothing about leasehold, so to share a lock with them, leasehold adopts their
/// path and format. See [`Coordinator::at`](crate::Coordinator::at).
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use leasehold::interop::ClientLayout;
/// assert_eq!("etcd-v3".parse(), Ok(ClientLayout::EtcdV3));
/// assert_eq!(ClientLayout::Kazoo.to_string(), "kazoo");
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ClientLayout {
    /// The etcd layout used by the Go `concurrency` package, `etcdctl lock`, `etcdctl elect` and
    /// the server's lock and election APIs.
    EtcdV3,
    /// The ZooKeeper layout used by Apache Curator's recipes.
    Curator,
    /// The ZooKeeper layout used by kazoo's recipes.
    Kazoo,
}

impl ClientLayout {
    /// All layouts.
    pub const ALL: &[ClientLayout] = &[ClientLayout::EtcdV3, ClientLayout::Curator, ClientLayout::Kazoo];

    fn text(self) -> &'static str {
        match self {
            ClientLayout::EtcdV3 => "etcd-v3",
            ClientLayout::Curator => "curator",
            ClientLayout::Kazoo => "kazoo",
        }
    }

    /// Returns `true` if contenders must hold a gate lock to enter a queue of this kind.
    pub(crate) fn has_gate_lock(self, kind: KeyKind) -> bool {
        match self {
            ClientLayout::EtcdV3 => false,
            ClientLayout::Curator | ClientLayout::Kazoo => kind == KeyKind::Semaphore,
        }
    }

    /// Returns the reason why `path` is invalid in this layout, or `None` if it is valid.
    pub(crate) fn invalid_path_reason(self, path: &str) -> Option<&'static str> {
        match self {
            // Any key may be the prefix.
            ClientLayout::EtcdV3 => None,
            ClientLayout::Curator | ClientLayout::Kazoo => {
                let Some(below) = path.strip_prefix('/') else {
                    return Some("a ZooKeeper path must begin with a slash");
                };
                if below.split('/').any(|segment| matches!(segment, "" | "." | "..")) {
                    return Some("a ZooKeeper path must not contain an empty, \".\" or \"..\" segment");
                }
                if below.split('/').next() == Some("zookeeper") {
                    return Some("paths under /zookeeper are reserved");
                }

                None
            }
        }
    }
}

impl fmt::Display for ClientLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

/// The error returned when a string is not a valid [`ClientLayout`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the client layout must be etcd-v3, curator or kazoo")]
pub struct ParseClientLayoutError;

impl FromStr for ClientLayout {
    type Err = ParseClientLayoutError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL.iter().copied().find(|client| client.text() == text).ok_or(ParseClientLayoutError)
    }
}

/// The layout of a queue that is shared with a third-party client. Backends get it from
/// [`KeyPath::foreign_layout`](crate::backend::KeyPath::foreign_layout).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub struct ForeignQueueLayout {
    /// The client that defines the layout.
    pub client: ClientLayout,
    /// The kind of queue. A mutex and a semaphore at the same path have different queues.
    pub kind: KeyKind,
    /// The semaphore's total number of permits. The third-party client doesn't store this number in
    /// its entries.
    pub limit: Option<u32>,
    /// `true` if this layout describes the queue's *gate lock*, a separate lock that contenders
    /// take so that they enter the queue one at a time.
    pub is_gate_lock: bool,
}

impl ForeignQueueLayout {
    /// Creates a queue layout with no permit limit set.
    pub const fn new(client: ClientLayout, kind: KeyKind) -> Self {
        Self { client, kind, limit: None, is_gate_lock: false }
    }

    /// Sets the semaphore's number of permits.
    #[must_use]
    pub const fn with_limit(mut self, limit: u32) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Returns the layout of the queue's gate lock.
    #[must_use]
    pub const fn for_gate_lock(mut self) -> Self {
        self.is_gate_lock = true;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_round_trips_and_invalid_text_is_rejected() {
        for &client in ClientLayout::ALL {
            assert_eq!(client.to_string().parse(), Ok(client));
        }
        for bad in ["", "etcd", "Curator", "kazoo "] {
            assert_eq!(bad.parse::<ClientLayout>(), Err(ParseClientLayoutError), "{bad:?}");
        }
    }

    #[test]
    fn zookeeper_paths_are_validated_and_etcd_accepts_any_prefix() {
        for client in [ClientLayout::Curator, ClientLayout::Kazoo] {
            for good in ["/a", "/a/b", "/a b/ä", "/a/zookeeper", "/zookeepers"] {
                assert_eq!(client.invalid_path_reason(good), None, "{good}");
            }
            for bad in ["a", "/", "/a/", "//a", "/a//b", "/a/./b", "/..", "/zookeeper", "/zookeeper/a"] {
                assert!(client.invalid_path_reason(bad).is_some(), "{bad}");
            }
        }

        for good in ["a", "/", "/a/", "//a", ".."] {
            assert_eq!(ClientLayout::EtcdV3.invalid_path_reason(good), None, "{good}");
        }
    }
}
