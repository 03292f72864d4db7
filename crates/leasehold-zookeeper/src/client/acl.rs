//! ACLs for new nodes. ZooKeeper ACLs are not inherited, so the backend copies the ACL of the
//! nearest existing node. See `ZooKeeperBackend` for the rules.

use leasehold_core::backend::{BackendError, BackendErrorKind, Finding, Severity};
use zookeeper_client::{Acl, Acls, AuthId, Client, Error, Permission, Stat};

use crate::client::root::full_path;
use crate::config::Sharing;

/// The data that marks a public ancestor. Such a node's ACL refers to its creator and was not
/// chosen by an administrator.
const PUBLIC_ANCESTOR: &[u8] = b"created by leasehold";

/// The nearest existing node at or above a path.
pub(crate) struct NearestNode {
    pub(crate) path: String,
    /// `None` if the session may not read the node.
    pub(crate) stat: Option<Stat>,
    /// The visible entries of the ACL to inherit.
    acl: Vec<Acl>,
    /// The full path of the node with that ACL, if the session cannot see all of its entries.
    hidden: Option<String>,
}

impl NearestNode {
    /// Finds the nearest existing node, which takes a single request if `path` exists. Calls
    /// `on_reply` after each request.
    ///
    /// # Errors
    /// Returns `NoNode` if the client's root does not exist.
    pub(crate) async fn find(client: &Client, mut path: &str, on_reply: impl Fn()) -> Result<Self, Error> {
        let mut nearest = None;
        loop {
            let reply = client.get_acl(path).await;
            on_reply();

            let (acl, stat) = match reply {
                Ok((acl, stat)) => (Some(acl), Some(stat)),
                Err(Error::NoNode) if path != "/" => {
                    path = parent(path);
                    continue;
                }
                Err(Error::NoAuth) => (None, None),
                Err(error) => return Err(error),
            };
            let (nearest_path, nearest_stat) = *nearest.get_or_insert((path, stat));

            if path != "/"
                && let Some(acl) = &acl
                && let Some(stat) = &stat
                && is_public_ancestor(acl, stat)
            {
                path = parent(path);
                continue;
            }

            // Without the `admin` permission, the server replaces each digest with an `x`.
            let is_masked = |entry: &Acl| entry.scheme() == "digest" && entry.id().ends_with(":x");
            let is_hidden = acl.as_ref().is_none_or(|acl| acl.iter().any(is_masked));
            let hidden = if is_hidden { Some(full_path(client, path)) } else { None };
            let acl = acl.into_iter().flatten().filter(|entry| !is_masked(entry)).collect();
            return Ok(Self { path: nearest_path.to_owned(), stat: nearest_stat, acl, hidden });
        }
    }
}

fn parent(path: &str) -> &str {
    match path.rfind('/') {
        // The root keeps its slash.
        None | Some(0) => &path[..1],
        Some(end) => &path[..end],
    }
}

fn is_public_ancestor(acl: &[Acl], stat: &Stat) -> bool {
    stat.aversion == 0
        && usize::try_from(stat.data_length) == Ok(PUBLIC_ANCESTOR.len())
        && acl.iter().any(is_world)
}

fn hidden_acl_warning(path: &str) -> Finding {
    Finding::new(
        Severity::Warning,
        format!("new nodes cannot inherit the ACL of {path}, which is hidden from this user"),
        "give this user the admin permission on the node, or give the other users full access with the \
         share URL option",
    )
}

fn hidden_acl_error(path: &str) -> BackendError {
    let kind = BackendErrorKind::PermissionDenied;
    let message =
        format!("ZooKeeper denied permission to read the ACL of {path}, which new nodes must inherit");
    let remedy = "authenticate, give this client the admin permission on the node, or set the share URL \
                  option to ip:ADDRESS or everybody, which lets those clients release and forge locks";
    BackendError::new(kind, message).with_remedy(kind, remedy)
}

#[derive(Debug, Clone)]
pub(crate) struct AclPolicy {
    is_authenticated: bool,
    /// `false` if the ACL was configured explicitly.
    inherits: bool,
    /// The ACL if none is inherited.
    default: Vec<Acl>,
    /// The ACL for the namespace or the foreign directory, and its descendants.
    nodes: Vec<Acl>,
    /// The ACL for missing ancestors. The first user to create them must not lock others out of the
    /// tree.
    ancestors: Vec<Acl>,
    /// `true` if the tree is open to `world` but `nodes` is not, in which case all clients may read
    /// the format version.
    is_public: bool,
}

impl AclPolicy {
    pub(crate) fn new(sharing: &Sharing, is_authenticated: bool) -> Self {
        let (ids, inherits) = match sharing {
            // An unauthenticated session can only be given permissions through its IP address.
            Sharing::With(others) if is_authenticated || others.iter().any(|(scheme, _)| scheme == "ip") => {
                let own = if is_authenticated { Some(AuthId::authed()) } else { None };
                let shared = others.iter().map(|(scheme, id)| AuthId::new(scheme, id));
                (own.into_iter().chain(shared).collect(), others.is_empty())
            }
            Sharing::With(_) => (vec![AuthId::anyone()], true),
            Sharing::WithEverybody => (vec![AuthId::anyone()], false),
        };

        let default: Vec<_> = ids.into_iter().map(|id| Acl::new(Permission::ALL, id)).collect();
        Self {
            is_authenticated,
            inherits,
            nodes: default.clone(),
            ancestors: default.clone(),
            is_public: false,
            default,
        }
    }

    /// Returns a warning if the node's ACL should be inherited, but is hidden.
    pub(crate) fn warning(&self, node: &NearestNode) -> Option<Finding> {
        if self.inherits { node.hidden.as_deref().map(hidden_acl_warning) } else { None }
    }

    /// Returns the policy for a namespace at or below `node`.
    ///
    /// # Errors
    /// See [`Self::check_inheritable`].
    pub(crate) fn in_namespace(&self, node: &NearestNode) -> Result<Self, BackendError> {
        self.check_inheritable(node)?;

        let NearestNode { acl, hidden, .. } = node;
        let nodes = if !self.inherits || (self.is_authenticated && hidden.is_some()) {
            self.default.clone()
        } else if self.is_authenticated && acl.iter().any(is_world) {
            acl.iter().filter(|entry| !is_world(entry)).chain(&self.default).cloned().collect()
        } else {
            self.with_own_permissions(acl)
        };
        Ok(self.with_nodes(nodes, node))
    }

    /// Returns the policy for a foreign `directory` at or below `node`.
    ///
    /// # Errors
    /// See [`Self::check_inheritable`].
    pub(crate) fn in_foreign_directory(
        &self,
        directory: &str,
        node: &NearestNode,
    ) -> Result<Self, BackendError> {
        self.check_inheritable(node)?;

        let nodes = if !self.inherits {
            self.default.clone()
        } else if node.path == directory && node.hidden.is_none() {
            node.acl.clone()
        } else {
            self.most_permissive_acl(node)
        };
        Ok(self.with_nodes(nodes, node))
    }

    /// Returns `true` if `world` is the only identity that the session could give its nodes, and
    /// the user hasn't asked for that.
    fn is_anonymous(&self) -> bool {
        self.inherits && !self.is_authenticated
    }

    /// Checks that a hidden ACL won't make new nodes more open than `node`.
    ///
    /// # Errors
    /// Returns `PermissionDenied` if an anonymous session cannot see the whole ACL, unless the
    /// visible part already lets everyone use locks.
    fn check_inheritable(&self, node: &NearestNode) -> Result<(), BackendError> {
        let is_open = node.acl.iter().any(|entry| is_world(entry) && allows_locking(entry));
        match &node.hidden {
            Some(path) if self.is_anonymous() && !is_open => Err(hidden_acl_error(path)),
            _ => Ok(()),
        }
    }

    /// Returns the ACL that admits this session and all visible users of `node`.
    fn most_permissive_acl(&self, node: &NearestNode) -> Vec<Acl> {
        if node.hidden.is_none() || self.is_anonymous() {
            self.with_own_permissions(&node.acl)
        } else {
            [&node.acl[..], &self.default].concat()
        }
    }

    fn with_nodes(&self, nodes: Vec<Acl>, above: &NearestNode) -> Self {
        let are_nodes_open = nodes.iter().any(is_world);
        let world = if are_nodes_open { None } else { above.acl.iter().find(|entry| is_world(entry)) };

        let ancestors = match world {
            Some(world) => {
                let permissions = world.permission() & (Permission::READ | Permission::CREATE);
                [&nodes[..], &[Acl::new(permissions, AuthId::anyone())]].concat()
            }
            None => self.most_permissive_acl(above),
        };

        Self { nodes, ancestors, is_public: world.is_some(), ..self.clone() }
    }

    /// Adds an entry for this session, unless `acl` is known to grant the permissions it needs.
    /// Since the session was able to read `acl`, at least one entry must apply to it.
    fn with_own_permissions(&self, acl: &[Acl]) -> Vec<Acl> {
        let applies = |entry: &Acl| is_world(entry) || (!self.is_authenticated && entry.scheme() == "ip");
        let suffices = acl.iter().all(|entry| entry.permission() == Permission::ALL)
            || acl.iter().any(|entry| applies(entry) && allows_locking(entry));

        if suffices { acl.to_vec() } else { [acl, &self.default].concat() }
    }

    pub(crate) fn for_nodes(&self) -> Acls<'_> {
        Acls::new(&self.nodes)
    }

    pub(crate) fn for_register(&self, path: &str) -> Vec<Acl> {
        let is_public = self.is_public && path.ends_with("/!format");
        let for_world = if is_public { Some(Acl::new(Permission::READ, AuthId::anyone())) } else { None };
        self.nodes.iter().cloned().chain(for_world).collect()
    }

    /// Returns the data and the ACL for missing nodes above the namespace or the foreign directory.
    pub(crate) fn for_ancestors(&self) -> (&'static [u8], Acls<'_>) {
        let data = if self.is_public { PUBLIC_ANCESTOR } else { &[] };
        (data, Acls::new(&self.ancestors))
    }
}

fn is_world(entry: &Acl) -> bool {
    entry.scheme() == "world"
}

fn allows_locking(entry: &Acl) -> bool {
    entry.permission().has(Permission::CREATE | Permission::DELETE | Permission::READ | Permission::WRITE)
}

/// Returns `true` if the client has an identity other than its IP address. The check has no side
/// effects.
///
/// This relies on the server validating a new ACL before it looks for the node. A `whoAmI` request
/// would be simpler, but servers older than 3.7 respond to it by closing the connection.
pub(crate) async fn is_authenticated(client: &Client) -> Result<bool, Error> {
    match client.set_acl("/!missing", &Acls::creator_all(), Some(i32::MAX)).await {
        Err(Error::InvalidAcl) => Ok(false),
        Ok(_) | Err(Error::NoNode | Error::NoAuth | Error::BadVersion) => Ok(true),
        Err(error) => Err(error),
    }
}
