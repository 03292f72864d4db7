//! Selection of a lock: a name in the URL's namespace, or a path in another client's layout.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use leasehold::admin::{Admin, ContenderInfo};
use leasehold::interop::ClientLayout;
use leasehold::{Coordinator, Election, Error, Mutex, RwLock, Semaphore};

use crate::contender::RecipeArg;
use crate::exit::CliError;
use crate::lock_request::LockRequest;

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
    /// The name
    #[arg(required_unless_present = "path")]
    name: Option<String>,
    /// Another program's exact path or key, instead of a name; contenders are shown as for a mutex
    /// unless a recipe is given
    #[arg(long, value_name = "PATH", conflicts_with = "name", requires = "layout")]
    path: Option<String>,
    /// The layout at PATH: etcdctl and Go's client for etcd, Curator or kazoo for ZooKeeper,
    /// redis-py for Redis. A redis-py key is a single lock without a queue or fencing tokens
    #[arg(long, requires = "path", value_parser = layout_parser())]
    layout: Option<Layout>,
}

fn layout_parser() -> impl TypedValueParser<Value = Layout> {
    PossibleValuesParser::new(LAYOUTS).try_map(|word| match word.as_str() {
        REDIS_PY => Ok(Layout::SingleKey),
        _ => word.parse::<ClientLayout>().map(Layout::Queue),
    })
}

impl LockTarget {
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
        match chosen.filter(|_| self.is_single_key()) {
            None | Some(RecipeArg::Mutex) => Ok(()),
            Some(kind) => Err(self.unsupported(&format!("the {} recipe", kind.recipe()), "omit --recipe")),
        }
    }

    /// Returns the error for a feature that a redis-py key lacks.
    pub(crate) fn unsupported(&self, what: &str, instead: &str) -> CliError {
        let key = self.name_or_path();
        CliError::usage(format!(
            "the redis-py key {key:?} is a plain lock and does not support {what}; {instead}"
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

    /// Returns the lock's recipe and holders, or `None` if the lock is free.
    ///
    /// # Errors
    /// If locks of several recipes are held under the name, and none was chosen.
    pub(crate) async fn holders(
        &self,
        admin: &Admin,
        chosen: Option<RecipeArg>,
    ) -> Result<Option<(RecipeArg, Vec<ContenderInfo>)>, CliError> {
        let mut held = Vec::new();
        for kind in self.recipes(chosen) {
            let mut holders = admin.contenders(kind.recipe(), self.name_or_path()).await?;
            holders.retain(ContenderInfo::holds);
            if !holders.is_empty() {
                held.push((kind, holders));
            }
        }
        if held.len() > 1 {
            let kinds: Vec<_> = held.iter().map(|(kind, _)| kind.cli_name()).collect();
            let name = self.name_or_path();
            let kinds = kinds.join(" and as ");
            return Err(CliError::usage(format!("{name:?} is held as {kinds}; choose with --recipe")));
        }
        Ok(held.pop())
    }

    /// Returns the chosen recipe, or all recipes. At a path all recipes share a queue, so the
    /// default there is the mutex.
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
    fn every_layout_can_be_written() {
        let queues = ClientLayout::ALL.map(|layout| layout.to_string());
        assert_eq!(&LAYOUTS[..queues.len()], &queues);
        assert!(LAYOUTS[queues.len()..].iter().all(|word| *word == REDIS_PY));
    }
}
