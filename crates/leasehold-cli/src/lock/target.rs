//! Selecting a lock, either by name in the URL's namespace or by path in another client's layout.

use std::future::pending;
use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use leasehold::admin::{Admin, ContenderInfo, EntryId, QueueInfo, Recipe};
use leasehold::interop::ClientLayout;
use leasehold::{Coordinator, Election, Error, ErrorKind, Mutex, RwLock, Semaphore};
use leasehold_core::backend::{join_names, quoted};
use tokio::time::sleep;

use crate::contender::RecipeArg;
use crate::exit::{CliError, NO_HOLDER};
use crate::lock::request::LockRequest;

/// The values of `--layout`.
const LAYOUTS: &[&str] = &[
    "etcd-v3",
    "curator",
    "kazoo",
    #[cfg(feature = "redis")]
    REDIS_PY,
];

/// The only layout without a queue.
const REDIS_PY: &str = "redis-py";

/// How often a command that watches a path checks that it can still recognise the contenders.
const RECOGNITION_INTERVAL: Duration = Duration::from_secs(2);

/// Another client's layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Layout {
    Queue(ClientLayout),
    /// A single Redis key.
    SingleKey,
}

/// The selected lock.
#[derive(Debug, Clone, Args)]
pub(crate) struct LockTarget {
    /// The name of the lock or other recipe
    #[arg(required_unless_present = "path")]
    name: Option<String>,
    /// Use another program's exact path or key instead of a name. Its contenders are shown as those
    /// of a mutex unless you specify a recipe
    #[arg(long, value_name = "PATH", conflicts_with = "name", requires = "layout")]
    path: Option<String>,
    /// The layout used at PATH: that of etcdctl and the Go client for etcd, Curator or kazoo for
    /// ZooKeeper, or redis-py for Redis. A redis-py key is a single lock with no queue or fencing
    /// tokens
    #[arg(long, requires = "path", value_parser = layout_parser())]
    layout: Option<Layout>,
}

/// A lock with its holders.
pub(crate) struct HeldLock {
    pub(crate) kind: RecipeArg,
    /// For a `Once` job, the name includes the occurrence.
    pub(crate) name: String,
    pub(crate) holders: Vec<ContenderInfo>,
}

impl HeldLock {
    /// Returns `true` if one of the holders is a member of a partition.
    pub(crate) fn has_partition_member(&self) -> bool {
        let has_claims =
            |holder: &ContenderInfo| holder.details.as_ref().is_some_and(|details| details.claims.is_some());
        self.holders.iter().any(has_claims)
    }
}

fn layout_parser() -> impl TypedValueParser<Value = Layout> {
    PossibleValuesParser::new(LAYOUTS).try_map(|word| match word.as_str() {
        REDIS_PY => Ok(Layout::SingleKey),
        _ => word.parse::<ClientLayout>().map(Layout::Queue),
    })
}

impl LockTarget {
    /// Returns `None` if the target is a path.
    pub(crate) fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    pub(crate) fn name_or_path(&self) -> &str {
        // clap requires either the path or the name.
        self.path.as_deref().or(self.name.as_deref()).unwrap_or_default()
    }

    /// Returns `true` if the target is a key shared with redis-py.
    pub(crate) fn is_single_key(&self) -> bool {
        self.layout == Some(Layout::SingleKey)
    }

    /// Checks that the target supports `request`, as far as possible without the service.
    pub(crate) fn check_supports(&self, request: &LockRequest) -> Result<(), CliError> {
        if !self.is_single_key() || matches!(request, LockRequest::Mutex) {
            return Ok(());
        }

        let what = request.recipe();
        Err(self.unsupported(&format!("the {what} recipe"), "use a name instead of --path and --layout"))
    }

    /// Checks that the target supports the chosen recipe.
    pub(crate) fn check_recipe(&self, chosen: Option<RecipeArg>) -> Result<(), CliError> {
        if !self.is_single_key() {
            return Ok(());
        }

        match chosen {
            None | Some(RecipeArg::Mutex) => Ok(()),
            Some(kind) => Err(self.unsupported(&format!("the {} recipe", kind.recipe()), "omit --recipe")),
        }
    }

    /// Returns the error for a feature that a redis-py key lacks.
    pub(crate) fn unsupported(&self, what: &str, instead: &str) -> CliError {
        let key = self.name_or_path();
        CliError::usage(format!(
            "the redis-py key {} is a plain lock and does not support {what}; {instead}",
            quoted(key)
        ))
    }

    /// Returns the queue's layout, or `None` for the native layout.
    fn queue_layout(&self) -> Option<ClientLayout> {
        match self.layout {
            Some(Layout::Queue(layout)) => Some(layout),
            // A single key has no queue. Callers have already excluded this case.
            Some(Layout::SingleKey) | None => None,
        }
    }

    pub(crate) fn mutex(&self, coordinator: &Coordinator) -> Result<Mutex, Error> {
        match self.queue_layout() {
            Some(layout) => coordinator.at(layout, self.name_or_path()).mutex(),
            None => Ok(coordinator.mutex(self.name_or_path())),
        }
    }

    pub(crate) fn rw_lock(&self, coordinator: &Coordinator) -> Result<RwLock, Error> {
        match self.queue_layout() {
            Some(layout) => coordinator.at(layout, self.name_or_path()).rw_lock(),
            None => Ok(coordinator.rw_lock(self.name_or_path())),
        }
    }

    pub(crate) fn semaphore(&self, coordinator: &Coordinator, limit: u32) -> Result<Semaphore, Error> {
        match self.queue_layout() {
            Some(layout) => coordinator.at(layout, self.name_or_path()).semaphore(limit),
            None => Ok(coordinator.semaphore(self.name_or_path(), limit)),
        }
    }

    pub(crate) fn election(&self, coordinator: &Coordinator) -> Result<Election, Error> {
        match self.queue_layout() {
            Some(layout) => coordinator.at(layout, self.name_or_path()).election(),
            None => Ok(coordinator.election(self.name_or_path())),
        }
    }

    /// Returns an `Admin` for the target's layout.
    pub(crate) fn admin(&self, coordinator: &Coordinator) -> Admin {
        match self.queue_layout() {
            Some(layout) => coordinator.admin().layout(layout),
            None => coordinator.admin(),
        }
    }

    /// Waits until the target is a path whose contenders can't be recognised, and returns the
    /// reason. A stream would only keep retrying, and leave its last state on display.
    pub(crate) async fn wait_unrecognised(&self, admin: &Admin, recipe: Recipe) -> Error {
        let Some(path) = &self.path else { return pending().await };

        loop {
            match admin.contenders(recipe, path).await {
                Err(error) if error.kind() == ErrorKind::Corrupt => return error,
                Ok(_) | Err(_) => sleep(RECOGNITION_INTERVAL).await,
            }
        }
    }

    /// Returns the recipe and name of each lock that the target may refer to. A job's name also
    /// covers its running occurrences.
    pub(crate) async fn locks(
        &self,
        admin: &Admin,
        chosen: Option<RecipeArg>,
    ) -> Result<Vec<(RecipeArg, String)>, Error> {
        let target = self.name_or_path();
        let mut locks: Vec<_> =
            self.recipes(chosen).into_iter().map(|kind| (kind, target.to_owned())).collect();

        if self.may_be_job(chosen) {
            let runs = admin.names(Recipe::Once, join_names(target, "")).await?;
            locks.extend(runs.into_iter().map(|name| (RecipeArg::Once, name)));
        }
        Ok(locks)
    }

    fn may_be_job(&self, chosen: Option<RecipeArg>) -> bool {
        self.layout.is_none() && self.recipes(chosen).contains(&RecipeArg::Once)
    }

    /// Returns the queues of the running occurrences, if the target may refer to a job.
    pub(crate) async fn runs(
        &self,
        admin: &Admin,
        chosen: Option<RecipeArg>,
    ) -> Result<Vec<QueueInfo>, Error> {
        if !self.may_be_job(chosen) {
            return Ok(Vec::new());
        }
        admin.queues(Recipe::Once, join_names(self.name_or_path(), "")).await
    }

    /// Returns the held lock among [`LockTarget::locks`], or `None` if all are free.
    ///
    /// # Errors
    /// Fails if more than one of them is held.
    pub(crate) async fn held_lock(
        &self,
        admin: &Admin,
        chosen: Option<RecipeArg>,
    ) -> Result<Option<HeldLock>, CliError> {
        let target = self.name_or_path();

        let mut held = Vec::new();
        for (kind, name, mut holders) in self.queues(admin, chosen).await? {
            holders.retain(ContenderInfo::holds);
            if !holders.is_empty() {
                held.push(HeldLock { kind, name, holders });
            }
        }

        if held.len() <= 1 {
            return Ok(held.pop());
        }

        let message = if held.iter().all(|lock| lock.kind == RecipeArg::Once) {
            let names: Vec<_> = held.iter().map(|lock| quoted(&lock.name)).collect();
            format!("{} is running as {}; specify one of these names", quoted(target), names.join(" and as "))
        } else {
            let mut kinds: Vec<_> = held.iter().map(|lock| lock.kind.cli_name()).collect();
            kinds.dedup();
            format!("{} is held as {}; choose one with --recipe", quoted(target), kinds.join(" and as "))
        };
        Err(CliError::usage(message))
    }

    /// Returns the lock among [`LockTarget::locks`] that has `entry`. That contender is given as
    /// its only holder, even if it is waiting.
    pub(crate) async fn lock_with_entry(
        &self,
        admin: &Admin,
        chosen: Option<RecipeArg>,
        entry: EntryId,
    ) -> Result<Option<HeldLock>, Error> {
        for (kind, name, mut holders) in self.queues(admin, chosen).await? {
            holders.retain(|contender| contender.entry == entry);
            if !holders.is_empty() {
                return Ok(Some(HeldLock { kind, name, holders }));
            }
        }
        Ok(None)
    }

    /// Returns the error for an `--entry` that none of the target's locks has.
    pub(crate) fn no_entry_error(&self, entry: EntryId) -> CliError {
        let target = quoted(self.name_or_path());
        CliError::new(NO_HOLDER, format!("{target} has no entry {entry}; leasehold who lists the entries"))
    }

    /// Reads the contenders of each of [`LockTarget::locks`].
    async fn queues(
        &self,
        admin: &Admin,
        chosen: Option<RecipeArg>,
    ) -> Result<Vec<(RecipeArg, String, Vec<ContenderInfo>)>, Error> {
        let target = self.name_or_path();
        let mut queues = Vec::new();
        for kind in self.recipes(chosen) {
            let contenders = admin.contenders(kind.recipe(), target).await?;
            queues.push((kind, target.to_owned(), contenders));
        }
        for run in self.runs(admin, chosen).await? {
            queues.push((RecipeArg::Once, run.name, run.contenders?));
        }
        Ok(queues)
    }

    /// Returns the chosen recipe, or all recipes if none was chosen. With `--path`, all recipes
    /// share a queue, so the default is just the mutex.
    pub(crate) fn recipes(&self, chosen: Option<RecipeArg>) -> Vec<RecipeArg> {
        match self.layout {
            Some(_) => vec![chosen.unwrap_or(RecipeArg::Mutex)],
            None => RecipeArg::or_all(chosen),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layout_option_lists_every_client_layout() {
        let queues: Vec<_> = ClientLayout::ALL.iter().map(ClientLayout::to_string).collect();
        assert_eq!(&LAYOUTS[..queues.len()], &queues);
        assert!(LAYOUTS[queues.len()..].iter().all(|word| *word == REDIS_PY));
    }
}
