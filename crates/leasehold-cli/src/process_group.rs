//! The process group of the CLI itself.

use rustix::process::Pid;

/// Returns our process group, or `None` if the group belongs to an outer PID namespace.
pub(crate) fn own_group() -> Option<Pid> {
    // rustix assumes an id above 0.
    Pid::from_raw(nix::unistd::getpgrp().as_raw())
}
