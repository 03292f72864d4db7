//! Ownership of the controlling terminal.
//!
//! # Implementation
//!
//! 1. The command gets the terminal immediately if no other process in our group can need it. That
//!    is the case when a shell started this process as a job of its own, and both stdin and stdout
//!    are the terminal.
//! 2. In a script or pipeline our group keeps the terminal, so Ctrl-C and Ctrl-Z reach the whole
//!    group. The command gets the terminal on demand: SIGTTIN or SIGTTOU stops a background process
//!    that reads or configures the terminal.
//! 3. The command then keeps the terminal until it stops or exits.

use std::fs::{File, OpenOptions};
use std::io::{IsTerminal, stdin, stdout};

use nix::sys::signal::{SigSet, Signal};
use rustix::process::{Pid, getpid};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr, tcsetpgrp};

use crate::process_group::own_group;

/// The controlling terminal.
pub(super) struct Terminal {
    terminal: File,
    own_group: Option<Pid>,
    /// The terminal modes before the command started.
    modes: Option<Termios>,
    /// `true` if the command should have the terminal whenever this job is in the foreground.
    wanted_by_child: bool,
}

impl Terminal {
    /// Returns `None` if there is no terminal.
    pub(super) fn open_controlling() -> Option<Self> {
        let terminal = OpenOptions::new().read(true).write(true).open("/dev/tty").ok()?;
        let modes = tcgetattr(&terminal).ok();

        let is_alone = own_group() == Some(getpid()) && stdin().is_terminal() && stdout().is_terminal();
        Some(Self { terminal, own_group: own_group(), modes, wanted_by_child: is_alone })
    }

    pub(super) fn is_wanted_by_child(&self) -> bool {
        self.wanted_by_child
    }

    pub(super) fn mark_wanted_by_child(&mut self) {
        self.wanted_by_child = true;
    }

    pub(super) fn is_foreground(&self, group: Option<Pid>) -> bool {
        tcgetpgrp(&self.terminal).ok() == group
    }

    /// Hands the terminal to `group` if our group owns it. Returns `true` if `group` is now in the
    /// foreground.
    pub(super) fn give_to(&self, group: Pid) -> bool {
        if self.is_foreground(self.own_group) {
            // If this fails, the group stops as soon as it reads from the terminal, and so does
            // this process.
            let _ = tcsetpgrp(&self.terminal, group);
        }
        self.is_foreground(Some(group))
    }

    /// Takes the terminal back from `group`. Returns `false` if another group, such as the shell's,
    /// owns the terminal.
    pub(super) fn take_back_from(&self, group: Pid) -> bool {
        let was_owner = self.is_foreground(Some(group));
        if was_owner && let Some(own_group) = self.own_group {
            with_sigttou_blocked(|| tcsetpgrp(&self.terminal, own_group));
        }
        was_owner
    }

    /// Restores the terminal modes after a command that could not do so itself.
    pub(super) fn restore(&self) {
        if let Some(modes) = &self.modes
            && self.is_foreground(self.own_group)
        {
            with_sigttou_blocked(|| tcsetattr(&self.terminal, OptionalActions::Now, modes));
        }
    }
}

/// Blocks SIGTTOU during `work`. The signal stops a background process that changes the terminal.
fn with_sigttou_blocked(work: impl FnOnce() -> rustix::io::Result<()>) {
    let sigttou = SigSet::from(Signal::SIGTTOU);
    let Ok(()) = sigttou.thread_block() else { return };

    let _ = work();
    let _ = sigttou.thread_unblock();
}
