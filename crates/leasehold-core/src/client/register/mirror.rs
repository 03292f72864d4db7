//! A copy of the registers under a prefix, which remembers what its reader hasn't seen yet.
//!
//! # Implementation
//!
//! 1. Contents are compared in full, because a restore can reuse a version. A register that returns
//!    to the content that the reader last took no longer counts as changed, so a slow reader costs
//!    at most one more copy of the registers.
//! 2. One task owns the [`Mirror`], and only shares the [`UnseenChanges`] with the reader. Neither
//!    holds their lock for longer than one register takes, so a large report never makes the driver
//!    wait for the reader.
//! 3. A merge yields, so the reader may take a part of a report. A dropped merge leaves the mirror
//!    incomplete, and it must then be dropped too.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use tokio::task::coop::consume_budget;

use super::record::PLACEHOLDER;
use crate::contract::backend_error::BackendError;
use crate::contract::register_feed::{RegisterRead, RegisterReport};
use crate::contract::session::VersionedValue;
use crate::util::sync::Mutex;

/// What the service returned for a register that exists.
pub(crate) type Content = Result<VersionedValue, Arc<BackendError>>;

/// The new content of a register, or `None` if it was deleted.
pub(crate) type Change = (String, Option<Content>);

pub(super) struct Mirror {
    prefix: Arc<str>,
    latest: BTreeMap<String, Content>,
    unseen: UnseenChanges,
}

impl Mirror {
    pub(super) fn new(prefix: Arc<str>, unseen: UnseenChanges) -> Self {
        Self { prefix, latest: BTreeMap::new(), unseen }
    }

    pub(super) async fn merge(&mut self, report: RegisterReport) {
        let (reads, mut unreported) = match report {
            RegisterReport::Partial(reads) => (reads, BTreeMap::new()),
            RegisterReport::All(reads) => (reads, mem::take(&mut self.latest)),
        };

        for read in reads {
            consume_budget().await;
            let Some((name, content)) = change_of(&self.prefix, read) else { continue };

            let before = unreported.remove(&name).or_else(|| self.latest.remove(&name));
            self.unseen.record(&name, before, content.as_ref());
            self.latest.extend(content.map(|content| (name, content)));
        }

        for (name, before) in unreported {
            consume_budget().await;
            self.unseen.record(&name, Some(before), None);
        }
    }
}

/// The registers that differ from what the reader last took.
#[derive(Clone, Default)]
pub(super) struct UnseenChanges(Arc<Mutex<BTreeMap<String, Difference>>>);

struct Difference {
    taken: Option<Content>,
    latest: Option<Content>,
}

impl UnseenChanges {
    fn record(&self, name: &str, before: Option<Content>, latest: Option<&Content>) {
        if is_same(before.as_ref(), latest) {
            return;
        }

        let mut differences = self.0.lock();
        let taken = differences.remove(name).map_or(before, |difference| difference.taken);
        if !is_same(taken.as_ref(), latest) {
            differences.insert(name.to_owned(), Difference { taken, latest: latest.cloned() });
        }
    }

    /// Returns the changes since the last call, sorted by name.
    pub(super) fn take(&self) -> Vec<Change> {
        let differences = mem::take(&mut *self.0.lock());
        differences.into_iter().map(|(name, difference)| (name, difference.latest)).collect()
    }
}

/// Returns a register as an application sees it, so a placeholder counts as absent. The name is
/// checked again because a backend's prefix can match too many.
pub(super) fn change_of(prefix: &str, (path, read): RegisterRead) -> Option<Change> {
    let name = path.name();
    let read = read.map(|content| content.filter(|content| content.value != PLACEHOLDER));
    name.starts_with(prefix).then(|| (name, read.map_err(Arc::new).transpose()))
}

fn is_same(one: Option<&Content>, other: Option<&Content>) -> bool {
    match (one, other) {
        (Some(Ok(one)), Some(Ok(other))) => one == other,
        (Some(Err(one)), Some(Err(other))) => one.kind() == other.kind(),
        (None, None) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::key_path::{KeyKind, KeyPath, Namespace};
    use crate::util::yielding::count_yields;

    #[tokio::test]
    async fn a_merge_yields_while_it_adds_or_removes_many_registers() {
        const COUNT: usize = 10_000;
        let read = |number: usize| {
            let path = KeyPath::new(&Namespace::default(), KeyKind::Register, &number.to_string()).unwrap();
            (path, Ok(Some(VersionedValue { value: "value".into(), version: 1 })))
        };
        let unseen = UnseenChanges::default();
        let mut mirror = Mirror::new("".into(), unseen.clone());

        for reads in [(0..COUNT).map(read).collect(), Vec::new()] {
            let ((), yields) = count_yields(mirror.merge(RegisterReport::All(reads))).await;

            assert!(yields >= COUNT / 1_000, "{yields}");
            assert_eq!(unseen.take().len(), COUNT);
        }
    }
}
