//! Conditions for the application's own transactions.

/// The comparisons that make an etcd transaction fail once a hold's entry is gone.
///
/// [`Held::etcd_condition`](crate::Held::etcd_condition) returns the condition. A transaction needs
/// all comparisons, because keys are reused and a restore repeats revisions. A compatible version
/// may add a field, but never a comparison that safety depends on.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EtcdCondition {
    /// The whole key of the entry, including the URL's `root`.
    pub key: String,
    /// The key's create revision must be equal to this number.
    pub create_revision: i64,
    /// The key's value must be greater than the first bound, and less than the second. `None` in
    /// another client's layout, where no key is reused.
    pub value_bounds: Option<(String, String)>,
}

impl EtcdCondition {
    /// Creates a condition. Belongs to the unstable [API for backends](crate::backend#stability).
    pub fn new(key: String, create_revision: i64, value_bounds: Option<(String, String)>) -> Self {
        Self { key, create_revision, value_bounds }
    }
}

/// The check that makes a ZooKeeper transaction fail once a hold's entry is gone.
///
/// [`Held::zookeeper_condition`](crate::Held::zookeeper_condition) returns the condition. Check the
/// node with the version -1, which needs the right `read` on the node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ZooKeeperCondition {
    /// The coordinator's chroot, such as `/team`. Empty without a chroot.
    pub root: String,
    /// The path of the entry's node, for a client with the same chroot.
    pub path: String,
}

impl ZooKeeperCondition {
    /// Creates a condition. Belongs to the unstable [API for backends](crate::backend#stability).
    pub fn new(root: String, path: String) -> Self {
        Self { root, path }
    }

    /// Returns the path of the entry's node, for a client without a chroot.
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
