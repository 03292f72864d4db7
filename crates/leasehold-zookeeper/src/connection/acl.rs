//! ACLs for new nodes.
//!
//! An authenticated session restricts its nodes to their creator. An unauthenticated session
//! creates open nodes. In nodes *above* the namespace, any client may list and create children, but
//! changes and deletions stay restricted.

use zookeeper_client::{Acl, Acls, AuthId, Permission};

#[derive(Debug, Clone)]
pub(crate) struct AclPolicy {
    namespace: Vec<Acl>,
    ancestors: Vec<Acl>,
}

impl AclPolicy {
    /// Gives all permissions to all clients.
    pub(crate) fn open() -> Self {
        let everybody = Acl::new(Permission::ALL, AuthId::anyone());
        Self { namespace: vec![everybody.clone()], ancestors: vec![everybody] }
    }

    /// Gives all permissions to the creator and to `others`.
    pub(crate) fn creator_and(others: &[(String, String)]) -> Self {
        let all = |id| Acl::new(Permission::ALL, id);
        let others = others.iter().map(|(scheme, id)| all(AuthId::new(scheme, id)));
        let own: Vec<_> = std::iter::once(all(AuthId::authed())).chain(others).collect();
        let mut above = own.clone();
        above.push(Acl::new(Permission::READ | Permission::CREATE, AuthId::anyone()));
        Self { namespace: own, ancestors: above }
    }

    /// Returns the ACL for the namespace and its descendants.
    pub(crate) fn for_namespace(&self) -> Acls<'_> {
        Acls::new(&self.namespace)
    }

    /// Returns the ACL for a register. All clients may read the format version, so that its first
    /// writer does not lock other users out of a shared namespace.
    pub(crate) fn for_register(&self, path: &str) -> Vec<Acl> {
        let readers = path.ends_with("/!format").then(|| Acl::new(Permission::READ, AuthId::anyone()));
        self.namespace.iter().cloned().chain(readers).collect()
    }

    /// Returns the ACL for missing ancestors of the namespace.
    pub(crate) fn for_ancestors(&self) -> Acls<'_> {
        Acls::new(&self.ancestors)
    }
}
