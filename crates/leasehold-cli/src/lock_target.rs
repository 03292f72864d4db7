//! Which lock: a name in the URL's namespace, or a path in the layout of another program's client.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use leasehold::{Admin, ClientLayout, ContenderInfo, Coordinator, Election, Error, Mutex, RwLock, Semaphore};

use crate::contender::RecipeArg;
use crate::exit::CliError;
use crate::lock_request::LockRequest;

/// The client layouts, as they are written.
const LAYOUTS: &[&str] = &[
    "etcd-v3",
    "curator",
    "kazoo",
    #[cfg(feature = "redis")]
    REDIS_PY,
];

/// The one that is no layout of a queue.
const REDIS_PY: &str = "redis-py";

/// Whose layout is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Layout {
    Queue(ClientLayout),
    /// A key of Redis.
    SingleKey,
}

/// Which lock.
#[derive(Debug, Clone, Args)]
pub(crate) struct LockTarget {
    /// The name
    #[arg(required_unless_present = "path")]
    name: Option<String>,
    /// Instead of a name: a path or key of another program's, taken as it is;
    /// who is there is shown as at a mutex, where no recipe is said
    #[arg(long, value_name = "PATH", conflicts_with = "name", requires = "layout")]
    path: Option<String>,
    /// Whose layout is used at PATH: that of etcdctl and Go's client of etcd, of
    /// Curator or kazoo for ZooKeeper, or of redis-py for Redis. At a key of
    /// redis-py's there is one lock, without a queue and without tokens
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
    /// As it was given.
    pub(crate) fn name_or_path(&self) -> &str {
        // One of them is there, which clap has seen to.
        self.path.as_deref().or(self.name.as_deref()).unwrap_or_default()
    }

    /// Whether it is a key that is shared with redis-py.
    pub(crate) fn is_single_key(&self) -> bool {
        self.layout == Some(Layout::SingleKey)
    }

    /// Whether this can be claimed there, as far as can be told without asking.
    pub(crate) fn check_supports(&self, request: &LockRequest) -> Result<(), CliError> {
        if !self.is_single_key() || matches!(request, LockRequest::Mutex) {
            return Ok(());
        }
        let what = request.recipe();
        Err(self.unsupported(&format!("a {what}"), "take one by its name, without --path and --layout"))
    }

    /// The recipe that is asked about, or an error if there is no such at the place.
    pub(crate) fn check_recipe(&self, chosen: Option<RecipeArg>) -> Result<(), CliError> {
        match chosen.filter(|_| self.is_single_key()) {
            None | Some(RecipeArg::Mutex) => Ok(()),
            Some(kind) => Err(self.unsupported(&format!("a {}", kind.recipe()), "leave --recipe out")),
        }
    }

    /// That a key of redis-py's has no such thing.
    pub(crate) fn unsupported(&self, what: &str, instead: &str) -> CliError {
        let key = self.name_or_path();
        CliError::usage(format!("the key {key:?} of redis-py's is one lock and has not {what}; {instead}"))
    }

    /// The layout of the queue, if it is not ours.
    fn queue_layout(&self) -> Option<ClientLayout> {
        match self.layout {
            Some(Layout::Queue(layout)) => Some(layout),
            // A key is no queue, and whoever asks for one has looked.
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

    /// What sees queues of such places.
    pub(crate) fn admin(&self, coordinator: &Coordinator) -> Admin {
        match self.queue_layout() {
            Some(layout) => coordinator.admin().with_layout(layout),
            None => coordinator.admin(),
        }
    }

    /// The holders of the lock and its recipe; `None` if it is free.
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
            let (name, kinds) = (self.name_or_path(), kinds.join(" and as "));
            return Err(CliError::usage(format!("{name:?} is held as {kinds}; say which by --recipe")));
        }
        Ok(held.pop())
    }

    /// The chosen recipe, or all that a name can be of. At a path they share one queue, so that it is the mutex's if none is chosen.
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
