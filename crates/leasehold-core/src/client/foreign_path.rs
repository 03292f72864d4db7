//! Locks shared with third-party clients.

use std::sync::Arc;

use crate::client::coordinator::Coordinator;
use crate::client::key_handle::KeyHandle;
use crate::contract::client_layout::{ClientLayout, ForeignQueueLayout};
use crate::contract::key_path::KeyPath;
use crate::contract::recipe::Recipe;
use crate::error::{Error, ErrorKind};

const OPERATION: &str = "at";

/// A path for sharing a lock with another client library. Create one with [`Coordinator::at`].
///
/// Its methods return the usual recipes, such as a [`Mutex`](crate::Mutex), with the usual
/// guarantees for guards, fencing tokens, deadlines and lost locks. Because both libraries read and
/// write the same queue entries, you can only use features that both support. In particular,
/// entries don't record which process created them, and a holder can't be [asked to
/// release](crate::admin::Admin::ask_to_release) the lock.
///
/// You must ensure that all users of a path use the same layout and recipe.
#[derive(Debug, Clone)]
pub struct ForeignPath {
    coordinator: Coordinator,
    layout: ClientLayout,
    path: Arc<str>,
}

impl ForeignPath {
    pub(crate) fn key(&self, recipe: Recipe, limit: Option<u32>) -> Result<KeyHandle, Error> {
        let Self { coordinator, layout, path } = self;
        if !coordinator.capabilities().supports_layout(*layout, recipe) {
            let detail = format!("this backend has no {recipe} in the {layout} layout");
            let error = Error::new(ErrorKind::Unsupported, OPERATION, detail);
            return Err(error.with_name(path.clone()).with_backend(coordinator.backend_name()));
        }

        self.key_with_layout(ForeignQueueLayout { limit, ..ForeignQueueLayout::new(*layout, recipe.kind()) })
    }

    /// Returns the lock that contenders hold to enter the queue, if the layout requires it.
    pub(crate) fn gate_lock(&self, recipe: Recipe) -> Result<Option<KeyHandle>, Error> {
        if !self.layout.has_gate_lock(recipe.kind()) {
            return Ok(None);
        }

        let layout = ForeignQueueLayout::new(self.layout, recipe.kind()).for_gate_lock();
        self.key_with_layout(layout).map(Some)
    }

    fn key_with_layout(&self, layout: ForeignQueueLayout) -> Result<KeyHandle, Error> {
        let Self { coordinator, path, .. } = self;
        if coordinator.capabilities().has_ambiguous_root {
            let own = coordinator.namespace().as_str();
            let detail = format!(
                "the URL's path /{own} is a namespace to leasehold, but a chroot to other clients; \
                 write HOSTS?root=/{own} for the node /{own}{path}, or HOSTS/{own}?root=/ for the node {path}"
            );
            let error = Error::new(ErrorKind::InvalidConfig, OPERATION, detail);
            return Err(error.with_name(path.clone()).with_backend(coordinator.backend_name()));
        }

        let key_path = KeyPath::verbatim(coordinator.namespace(), layout, path).map_err(|cause| {
            let error = Error::new(ErrorKind::InvalidName, OPERATION, cause.to_string());
            error.with_name(path.clone()).with_backend(coordinator.backend_name())
        })?;
        Ok(KeyHandle::at_path(coordinator.clone(), path.clone(), key_path))
    }
}

impl Coordinator {
    /// Returns a path for sharing a lock with programs that use another client library. Locks at
    /// this path are stored in that library's format (its *layout*).
    ///
    /// The path is appended verbatim to the `root` option in the connection URL, and the namespace
    /// is not used. This method doesn't contact the service. An invalid path or unsupported layout
    /// isn't reported until you create a recipe from the path, for example by calling `mutex`. On
    /// ZooKeeper, creating a recipe also fails with [`InvalidConfig`](ErrorKind::InvalidConfig) if
    /// the URL has a path component but no `root` option.
    ///
    /// Use [`Capabilities::supports_layout`](crate::backend::Capabilities::supports_layout) to
    /// check whether your backend supports a layout.
    ///
    /// ```
    /// # extern crate leasehold_core as leasehold;
    /// use leasehold::interop::ClientLayout;
    /// use leasehold::{Coordinator, Error};
    ///
    /// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
    /// // The same lock as `etcdctl lock /app/backup`.
    /// let guard = coordinator.at(ClientLayout::EtcdV3, "/app/backup").mutex()?.lock().await?;
    /// // The token's `order()` is the revision that the etcd client uses for the lock.
    /// println!("under token {}", guard.fencing_token());
    /// guard.release().await?;
    /// # Ok(()) }
    /// ```
    pub fn at(&self, layout: ClientLayout, path: impl AsRef<str>) -> ForeignPath {
        ForeignPath { coordinator: self.clone(), layout, path: path.as_ref().into() }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::admin::Released;
    use crate::engine::fake_backend::{FakeBackend, set_raw_value};

    #[tokio::test]
    async fn unsupported_recipe_error_names_layout_recipe_and_backend() {
        let coordinator = FakeBackend::new().coordinator().await;
        let at = |layout, path| coordinator.at(layout, path);

        let refused = at(ClientLayout::EtcdV3, "/app/lock").rw_lock().unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Unsupported);
        let line = r#"at "/app/lock" on fake: this backend has no read/write lock in the etcd-v3 layout"#;
        assert_eq!(refused.to_string(), line);

        let refused = at(ClientLayout::Kazoo, "/a").mutex().unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Unsupported);

        let refused = at(ClientLayout::EtcdV3, "leasehold/x").mutex().unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::InvalidName);
        assert!(std::error::Error::source(&refused).is_none(), "a source would repeat the reason");
        assert!(at(ClientLayout::EtcdV3, "/app/lock").mutex().is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn entry_at_a_foreign_path_contains_only_the_payload() {
        let fake = FakeBackend::new();
        let coordinator = fake.coordinator().await;
        let at = coordinator.at(ClientLayout::EtcdV3, "/app/lock");
        let guard = at.mutex().unwrap().lock().await.unwrap();
        assert_eq!(fake.first_entry().unwrap().value, Bytes::new());
        guard.release().await.unwrap();

        let election = at.election().unwrap();
        // This payload looks like a native value marked for a forced release.
        let payload = "host=a&pid=1&since=1&purpose=&broken=b";
        let leadership = election.clone().value(payload).campaign().await.unwrap();
        assert_eq!(fake.first_entry().unwrap().value, payload);
        let leader = election.leader().await.unwrap().unwrap();
        assert_eq!(leader.value(), payload.as_bytes());
        assert_eq!(leader.fencing_token(), leadership.fencing_token());
        assert!(at.election().unwrap().is_leader() && !coordinator.election("/app/lock").is_leader());
        leadership.set_value("b").await.unwrap();
        assert_eq!(fake.first_entry().unwrap().value, "b");

        // Another client writes to the entry. Then wait until the holder's watch has started.
        fake.write(set_raw_value(b"host=a&pid=1&since=1&purpose=&broken=b"));
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        assert!(leadership.is_held());

        leadership.set_value("c").await.unwrap();
        assert_eq!(fake.first_entry().unwrap().value, "c");
    }

    #[tokio::test]
    async fn admin_lists_and_force_releases_a_foreign_path() {
        let fake = FakeBackend::new();
        let coordinator = fake.coordinator().await;
        let at = coordinator.at(ClientLayout::EtcdV3, "/app/lock");
        let mutex = at.mutex().unwrap();
        let guard = mutex.lock().await.unwrap();
        let admin = coordinator.admin().layout(ClientLayout::EtcdV3);

        let [contender] = &admin.contenders(Recipe::Mutex, "/app/lock").await.unwrap()[..] else { panic!() };
        assert!(contender.holds() && contender.details.is_none());

        let unsupported = |error: Error| assert_eq!(error.kind(), ErrorKind::Unsupported, "{error}");
        unsupported(admin.ask_to_release(Recipe::Mutex, "/app/lock", "ops").await.unwrap_err());
        unsupported(admin.names(Recipe::Mutex, "").await.unwrap_err());
        unsupported(admin.contenders(Recipe::Semaphore, "/app/lock").await.unwrap_err());

        assert_eq!(admin.force_release(Recipe::Mutex, "/app/lock", "ops").await.unwrap(), Released::ByForce);
        assert!(fake.first_entry().is_none());
        drop(guard);
    }
}
