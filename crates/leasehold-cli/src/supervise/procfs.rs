//! Reads Linux's `/proc`. On systems that lack these files, no information is returned.
//!
//! The ids in `/proc` have their own type because `/proc` may belong to an outer PID namespace, for
//! example after `unshare --pid --fork`. In that case they differ from the ids that system calls
//! use.

use std::collections::HashMap;
use std::fmt::Display;
use std::fs;
use std::path::Path;

use rustix::process::{Pid, Signal};

/// A process's directory name in `/proc`.
pub(super) type ProcId = i32;

/// Returns this process's id in `/proc`.
pub(super) fn own_id() -> Option<ProcId> {
    fs::read_link("/proc/self").ok()?.to_str()?.parse().ok()
}

/// Sets the name that `ps` shows and `killall` matches.
pub(super) fn set_own_name(name: &str) {
    let _ = fs::write("/proc/self/comm", name);
}

/// Returns a field of the `status` file. The kernel escapes line breaks in the process name.
pub(super) fn status_field(process: impl Display, name: &str) -> Option<String> {
    let status = fs::read(format!("/proc/{process}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);

    let value = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    Some(value.trim().to_owned())
}

/// Returns `true` if `process` is known to ignore `signal`.
pub(super) fn is_ignored_by(process: impl Display, signal: Signal) -> bool {
    let Some(field) = status_field(process, "SigIgn") else { return false };
    let Ok(mask) = u128::from_str_radix(&field, 16) else { return false };

    let signal_bit = 1 << (signal.as_raw() - 1);
    mask & signal_bit != 0
}

/// A reader of the process tree, for a single walk.
pub(super) struct ProcessTree {
    /// The number of PID namespaces between `/proc` and this process.
    depth: usize,
    /// The children of every process, for kernels that don't provide `children` files.
    scanned: Option<HashMap<ProcId, Vec<ProcId>>>,
}

impl ProcessTree {
    pub(super) fn open() -> Self {
        let depth = match status_field("self", "NSpid") {
            Some(ids) => ids.split_whitespace().skip(1).count(),
            None => 0,
        };

        let has_children_files = Path::new("/proc/thread-self/children").exists();
        let scanned = if has_children_files { None } else { Some(scan()) };
        Self { depth, scanned }
    }

    /// Returns the children of all threads of `parent`. Includes the children that `hidepid` hides.
    pub(super) fn children(&self, parent: ProcId) -> Option<Vec<ProcId>> {
        let threads = numbered_entries(&format!("/proc/{parent}/task"))?;
        if let Some(scanned) = &self.scanned {
            return Some(scanned.get(&parent).cloned().unwrap_or_default());
        }

        let lists =
            threads.map(|thread| fs::read_to_string(format!("/proc/{parent}/task/{thread}/children")));
        let lists: String = lists.flatten().collect();
        Some(lists.split_whitespace().filter_map(|child| child.parse().ok()).collect())
    }

    /// Returns the id of `process` for system calls.
    pub(super) fn pid(&self, process: ProcId) -> Option<Pid> {
        if self.depth == 0 {
            return Pid::from_raw(process);
        }

        let ids = status_field(process, "NSpid")?;
        let id_in_our_namespace = ids.split_whitespace().nth(self.depth)?;
        Pid::from_raw(id_in_our_namespace.parse().ok()?)
    }
}

/// Returns the children of all processes, by parent.
fn scan() -> HashMap<ProcId, Vec<ProcId>> {
    let mut children = HashMap::<_, Vec<_>>::new();
    for process in numbered_entries("/proc").into_iter().flatten() {
        if let Some(field) = status_field(process, "PPid")
            && let Ok(parent) = field.parse()
        {
            children.entry(parent).or_default().push(process);
        }
    }
    children
}

fn numbered_entries(folder: &str) -> Option<impl Iterator<Item = ProcId> + use<>> {
    let entries = fs::read_dir(folder).ok()?;
    Some(entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn child_is_found_via_proc_children_or_a_full_scan() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();

        for tree in [ProcessTree::open(), ProcessTree { scanned: Some(scan()), ..ProcessTree::open() }] {
            let children = tree.children(own_id().unwrap()).unwrap();
            assert!(children.into_iter().any(|id| tree.pid(id) == Some(Pid::from_child(&child))));
        }

        child.kill().unwrap();
        child.wait().unwrap();
    }
}
