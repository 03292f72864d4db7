//! What was still going on when a shutdown's grace period ended.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use tokio_util::task::TaskTracker;

use crate::engine::open_holds::OpenHolds;
use crate::util::escape::quoted;

/// The maximum number of names in each of the message's lists.
const MAX_NAMES: usize = 10;

type Names = BTreeSet<Arc<str>>;

/// The tasks that outlasted a shutdown's grace period, and their locks.
#[derive(Debug, Default)]
pub(crate) struct Unfinished {
    tasks: usize,
    /// The locks whose guards still exist.
    held: Names,
    /// The locks that wait for their minimum hold time, or for the service to confirm the release.
    releasing: Names,
}

impl Unfinished {
    /// Takes a snapshot. Call this before abandoning the holds, which removes them from the list.
    pub(super) fn of(tasks: &TaskTracker, holds: &OpenHolds) -> Self {
        let mut unfinished = Self { tasks: tasks.len(), ..Self::default() };
        for hold in holds.all() {
            let names = if hold.is_in_use() { &mut unfinished.held } else { &mut unfinished.releasing };
            names.insert(hold.lock_name());
        }
        unfinished
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.tasks == 0
    }
}

impl fmt::Display for Unfinished {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const RELEASE_FIRST: &str =
            "release the guards before calling shutdown, or their locks are only freed after the TTL";

        let held = list(&self.held);
        let releasing = list(&self.releasing);

        f.write_str("the grace period ended with ")?;
        match (self.held.is_empty(), self.releasing.is_empty()) {
            (false, true) => write!(f, "{held} still held; {RELEASE_FIRST}"),
            (false, false) => write!(f, "{held} still held and {releasing} not yet freed; {RELEASE_FIRST}"),
            (true, false) => write!(f, "{releasing} not yet freed; the entries expire after the TTL"),
            (true, true) => write!(f, "{} request(s) pending; any entries expire after the TTL", self.tasks),
        }
    }
}

fn list(names: &Names) -> String {
    let shown: Vec<_> = names.iter().take(MAX_NAMES).map(|name| quoted(name)).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}
