//! Tasks that run on the caller's runtime and are aborted when their owner is dropped.

use std::panic::resume_unwind;

use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::client::key_handle::KeyHandle;
use crate::error::{Error, ErrorKind};
use crate::observability::in_current_span;

/// A set of tasks that belong to a running partition. Dropping it aborts them.
pub(super) struct TaskSet<T> {
    group: KeyHandle,
    runtime: Handle,
    tasks: JoinSet<T>,
}

impl<T: Send + 'static> TaskSet<T> {
    /// # Errors
    /// [`ErrorKind::InvalidConfig`] outside a Tokio runtime.
    pub(super) fn new(group: &KeyHandle) -> Result<Self, Error> {
        let runtime = Handle::try_current().map_err(|_| {
            let detail = "each item needs a task; call this method inside a Tokio runtime";
            group.error(ErrorKind::InvalidConfig, "run", detail)
        })?;
        Ok(Self { group: group.clone(), runtime, tasks: JoinSet::new() })
    }

    pub(super) fn spawn(&mut self, task: impl Future<Output = T> + Send + 'static) {
        let task = in_current_span(task);
        match self.group.coordinator().engine().driver.poll_hook() {
            Some(poll_hook) => self.tasks.spawn_on(poll_hook.clone().wrap(task), &self.runtime),
            None => self.tasks.spawn_on(task, &self.runtime),
        };
    }

    /// Waits for a task to finish and returns its output, or `None` if there are no tasks. Dropping
    /// the future has no effect.
    ///
    /// # Errors
    /// [`ErrorKind::Closed`] if the runtime has shut down.
    pub(super) async fn join_next(&mut self) -> Option<Result<T, Error>> {
        let ended = match self.tasks.join_next().await? {
            Ok(output) => Ok(output),
            // The loop catches panics in the closure, but not in its `Clone` implementation.
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            Err(_) => Err(self.group.error(ErrorKind::Closed, "run", "the runtime has shut down")),
        };
        Some(ended)
    }
}
