//! The names of namespaces and bridges, and the cleanup of stale networks.
//!
//! # Implementation
//!
//! 1. The kernel keeps named namespaces and bridges after their creator dies, so each name contains
//!    the creator's process id.
//! 2. Before creating a network, a process removes the networks of dead processes. Two processes
//!    may do so concurrently, so errors are ignored.
//! 3. If a process id is reused, the stale networks remain until the new process ends. The
//!    exception is this process, which removes leftovers with its own id before creating its first
//!    network.

use std::fs;
use std::path::{Path, PathBuf};

use leasehold_core::sync::Mutex;

use super::tool::{self, IP_IGNORING_ERRORS};

/// The directory in which `ip netns` keeps named namespaces.
const NAMESPACES: &str = "/run/netns";

const INTERFACES: &str = "/sys/class/net";

/// The names used by a network. An interface name has at most 15 characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Names {
    pid: u32,
    number: u32,
}

impl Names {
    /// Removes stale networks and returns the names for a new network.
    pub(super) fn next() -> Self {
        static NEXT: Mutex<u32> = Mutex::new(0);
        let mut next = NEXT.lock();
        remove_stale(*next == 0);
        *next += 1;
        Self { pid: std::process::id(), number: *next }
    }

    pub(super) fn bridge(self) -> String {
        format!("lh{:x}x{:x}", self.pid, self.number)
    }

    /// Returns the name of the host's end of a member's veth pair.
    pub(super) fn veth(self, member: usize) -> String {
        format!("{}m{member}", self.bridge())
    }

    pub(super) fn namespace(self, member: usize) -> String {
        format!("leasehold-{}-{}-{member}", self.pid, self.number)
    }

    pub(super) fn namespace_path(self, member: usize) -> PathBuf {
        Path::new(NAMESPACES).join(self.namespace(member))
    }
}

/// Returns the process id in the name of a bridge or veth.
fn owner_of_interface(name: &str) -> Option<u32> {
    let (pid, _) = name.strip_prefix("lh")?.split_once('x')?;
    u32::from_str_radix(pid, 16).ok()
}

/// Returns the process id in the name of a namespace.
fn owner_of_namespace(name: &str) -> Option<u32> {
    let (pid, _) = name.strip_prefix("leasehold-")?.split_once('-')?;
    pid.parse().ok()
}

fn remove_stale(own_too: bool) {
    let own = std::process::id();
    let is_stale =
        |pid: u32| if pid == own { own_too } else { !Path::new("/proc").join(pid.to_string()).exists() };
    let mut lines = String::new();
    for name in entries(NAMESPACES) {
        if owner_of_namespace(&name).is_some_and(is_stale) {
            lines += &format!("netns del {name}\n");
        }
    }
    for name in entries(INTERFACES) {
        if owner_of_interface(&name).is_some_and(is_stale) {
            lines += &format!("link del {name}\n");
        }
    }
    if !lines.is_empty() {
        // Fails if another process has removed the same items meanwhile.
        let _ = tool::run(IP_IGNORING_ERRORS, &lines);
    }
}

fn entries(dir: &str) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_contain_the_owner_pid_and_fit_the_length_limit() {
        let longest = Names { pid: 4_194_304, number: 4_095 };
        assert!(longest.veth(9).len() <= 15, "{}", longest.veth(9));
        assert_eq!(owner_of_interface(&longest.bridge()), Some(longest.pid));
        assert_eq!(owner_of_namespace(&longest.namespace(2)), Some(longest.pid));
        for strange in ["lo", "eth0", "lhx", "lhzx1", "leasehold-", "leasehold-x-1", "docker0"] {
            assert_eq!(owner_of_interface(strange), None, "{strange}");
            assert_eq!(owner_of_namespace(strange), None, "{strange}");
        }
    }
}
