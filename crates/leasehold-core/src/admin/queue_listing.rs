//! Listing the queues of a recipe, with or without their contenders.

use super::{Admin, ContenderInfo};
use crate::client::key_handle::KeyHandle;
use crate::contract::key_path::KeyPath;
use crate::contract::recipe::Recipe;
use crate::error::{Error, ErrorKind};

/// A queue in the result of [`Admin::queues`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct QueueInfo {
    /// The name of the lock, election or group.
    pub name: String,
    /// The holders and waiters in queue order, or the error if the service refused to return this
    /// queue. For example, it may belong to another user.
    pub contenders: Result<Vec<ContenderInfo>, Error>,
}

impl Admin {
    /// Lists the queues of type `recipe` that have holders or waiters, sorted by name. Only names
    /// that start with `prefix` are included.
    ///
    /// The prefix is matched as plain text. For example, the name `cachet` matches the prefix
    /// `cache` but not `cache/`. Names are read in pages, which means that the list is not a
    /// consistent snapshot. On ZooKeeper and Kubernetes, every name is downloaded once, whether or
    /// not it matches. On other services, names that don't match add no cost.
    ///
    /// On ZooKeeper, a queue that you lack permission to read may be listed even if it is empty.
    ///
    /// # Errors
    /// Returns the same errors as [`Admin::contenders`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn names(&self, recipe: Recipe, prefix: impl AsRef<str>) -> Result<Vec<String>, Error> {
        let paths = self.queue_paths(recipe, prefix.as_ref()).await?;
        Ok(paths.iter().map(KeyPath::name).collect())
    }

    /// Lists the same queues as [`Admin::names`], along with their holders and waiters.
    ///
    /// The queues are read in batches, so this is much cheaper than calling [`Admin::contenders`]
    /// for each name.
    ///
    /// ```
    /// # extern crate leasehold_core as leasehold;
    /// # async fn example(admin: leasehold::admin::Admin) -> Result<(), leasehold::Error> {
    /// for queue in admin.queues(leasehold::admin::Recipe::Mutex, "order/").await? {
    ///     println!("{} has {} contenders", queue.name, queue.contenders?.len());
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the same errors as [`Admin::contenders`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn queues(&self, recipe: Recipe, prefix: impl AsRef<str>) -> Result<Vec<QueueInfo>, Error> {
        let prefix = prefix.as_ref();
        let paths = self.queue_paths(recipe, prefix).await?;
        let mut queues = self.listing_key(recipe, prefix).read_contenders("list", recipe, &paths).await?;

        // The last contender may have left since the names were listed.
        queues.retain(|queue| !queue.contenders.as_ref().is_ok_and(Vec::is_empty));
        Ok(queues)
    }

    /// Returns the paths of the non-empty queues, sorted by name.
    async fn queue_paths(&self, recipe: Recipe, prefix: &str) -> Result<Vec<KeyPath>, Error> {
        let key = self.listing_key(recipe, prefix);
        if let Some(layout) = self.layout {
            let detail = format!("the paths of the {layout} layout cannot be listed");
            return Err(key.error(ErrorKind::Unsupported, "list", &detail));
        }

        let mut paths = key.list_queues("list", recipe.kind(), prefix).await?;
        paths.sort_by_cached_key(KeyPath::name);
        Ok(paths)
    }

    /// Returns a key whose name is only used in errors.
    fn listing_key(&self, recipe: Recipe, prefix: &str) -> KeyHandle {
        KeyHandle::new(self.coordinator.clone(), recipe.kind(), prefix)
    }
}

impl KeyHandle {
    /// Reads the contenders of each queue, in the order of `paths`.
    ///
    /// # Errors
    /// The same errors as [`KeyHandle::read_with_retry`].
    pub(crate) async fn read_contenders(
        &self,
        operation: &'static str,
        recipe: Recipe,
        paths: &[KeyPath],
    ) -> Result<Vec<QueueInfo>, Error> {
        let queues = self.read_queues(operation, paths).await?;
        let infos = paths.iter().zip(queues).map(|(path, entries)| QueueInfo {
            name: path.name(),
            contenders: entries.map(|entries| self.describe_entries(recipe, path, entries)),
        });
        Ok(infos.collect())
    }
}
