//! A copy of the registers under a prefix, which remembers what its reader hasn't seen yet.
//!
//! Contents are compared in full, because a restore can reuse a version. A register that returns to
//! the content that the reader last took no longer counts as changed, so a slow reader costs at
//! most one more copy of the registers.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use super::record::PLACEHOLDER;
use crate::contract::backend_error::BackendError;
use crate::contract::register_feed::{RegisterRead, RegisterReport};
use crate::contract::session::VersionedValue;

/// What the service returned for a register that exists.
pub(crate) type Content = Result<VersionedValue, Arc<BackendError>>;

/// The new content of a register, or `None` if it was deleted.
pub(crate) type Change = (String, Option<Content>);

#[derive(Default)]
pub(super) struct Mirror {
    latest: BTreeMap<String, Content>,
    /// The registers that differ from what the reader last took, with the content that it took.
    changed: BTreeMap<String, Option<Content>>,
}

impl Mirror {
    pub(super) fn merge(&mut self, prefix: &str, report: RegisterReport) {
        let changes = match report {
            RegisterReport::Partial(reads) => by_name(prefix, reads),
            RegisterReport::All(reads) => {
                let mut changes = by_name(prefix, reads);
                let gone = self.latest.keys().filter(|name| !changes.contains_key(*name));
                let deletions: Vec<_> = gone.map(|name| (name.clone(), None)).collect();
                changes.extend(deletions);
                changes
            }
        };

        for (name, content) in changes {
            self.set(name, content);
        }
    }

    fn set(&mut self, name: String, content: Option<Content>) {
        if is_same(self.latest.get(&name), content.as_ref()) {
            return;
        }

        let replaced = match content {
            Some(content) => self.latest.insert(name.clone(), content),
            None => self.latest.remove(&name),
        };
        let taken = self.changed.remove(&name).unwrap_or(replaced);
        if !is_same(taken.as_ref(), self.latest.get(&name)) {
            self.changed.insert(name, taken);
        }
    }

    /// Returns the changes since the last call, sorted by name.
    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        let with_content = |name| {
            let content = self.latest.get(&name).cloned();
            (name, content)
        };
        mem::take(&mut self.changed).into_keys().map(with_content).collect()
    }
}

/// Returns the last content of each register as an application sees it, so a placeholder counts as
/// absent. The names are checked again because a backend's prefix can match too many.
pub(super) fn by_name(prefix: &str, reads: Vec<RegisterRead>) -> BTreeMap<String, Option<Content>> {
    let named = reads.into_iter().map(|(path, read)| {
        let read = read.map(|content| content.filter(|content| content.value != PLACEHOLDER));
        (path.name(), read.map_err(Arc::new).transpose())
    });
    named.filter(|(name, _)| name.starts_with(prefix)).collect()
}

fn is_same(one: Option<&Content>, other: Option<&Content>) -> bool {
    match (one, other) {
        (Some(Ok(one)), Some(Ok(other))) => one == other,
        (Some(Err(one)), Some(Err(other))) => one.kind() == other.kind(),
        (None, None) => true,
        _ => false,
    }
}
