//! Conditions that an application can add to its own transactions.

/// The comparisons that make an etcd transaction fail once the holder's entry is gone.
///
/// This is returned by [`Held::etcd_condition`](crate::Held::etcd_condition). Add all of the
/// comparisons to your transaction. Checking only some of them is unsafe, because keys are reused
/// and revision numbers repeat after etcd is restored from a backup. A semver-compatible release
/// may add fields, but will never add a comparison that is required for safety.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EtcdCondition {
    /// The entry's full key, including the URL's `root`.
    pub key: String,
    /// The key's create revision must be equal to this number.
    pub create_revision: i64,
    /// The key's value must be greater than the first bound and less than the second. This field is
    /// `None` if the lock uses another client's layout, where keys are never reused.
    pub value_bounds: Option<(String, String)>,
}

impl EtcdCondition {
    /// Creates a condition.
    ///
    /// This method is part of the unstable [backend API](crate::backend#stability).
    pub fn new(key: String, create_revision: i64, value_bounds: Option<(String, String)>) -> Self {
        Self { key, create_revision, value_bounds }
    }
}

/// The check that makes a ZooKeeper transaction fail once the holder's entry is gone.
///
/// This is returned by [`Held::zookeeper_condition`](crate::Held::zookeeper_condition). In your
/// transaction, check the entry's node against version -1, which matches any version as long as the
/// node exists. The check requires `read` permission on the node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ZooKeeperCondition {
    /// The coordinator's chroot, such as `/team`, or an empty string if it has none.
    pub root: String,
    /// The path of the entry's node, as seen by a client with the same chroot.
    pub path: String,
}

impl ZooKeeperCondition {
    /// Creates a condition.
    ///
    /// This method is part of the unstable [backend API](crate::backend#stability).
    pub fn new(root: String, path: String) -> Self {
        Self { root, path }
    }

    /// Returns the path of the entry's node, as seen by a client without a chroot.
    pub fn full_path(&self) -> String {
        format!("{}{}", self.root, self.path)
    }
}

/// The result of [`Session::hold_condition`](crate::backend::Session::hold_condition).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum HoldCondition {
    /// A condition for etcd.
    Etcd(EtcdCondition),
    /// A condition for ZooKeeper.
    ZooKeeper(ZooKeeperCondition),
}
