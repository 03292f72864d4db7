//! Ctrl-C, Ctrl-Z and `fg` for the command's process group.
//!
//! # Implementation
//!
//! 1. The [terminal](super::terminal) module chooses the foreground group, which is the only one to
//!    receive Ctrl-C and Ctrl-Z. If this process receives them, it forwards them. Either way, each
//!    process gets a signal once.
//! 2. When Ctrl-Z stops the command, this process stops too so that the shell takes over. Both
//!    resume together, unless the lock was lost in the meantime. SIGSTOP is only treated as Ctrl-Z
//!    if the whole group also receives a stop signal, as happens with `top` and `nano`. The two
//!    reports can arrive in either order.
//! 3. When the terminal stops or interrupts the command's group, this process does the same to its
//!    own group, just as the terminal would have if the command didn't have a separate one. As a
//!    result, a calling script stops and exits along with the command.
//! 4. The first process may move to a group of its own. In that case the terminal stays with the
//!    [group witness](super::witness), whose signals are passed on, until the first process takes
//!    the terminal or stops because it needs it.

use nix::unistd;
use rustix::process::{Pid, Signal, kill_process_group};

use super::signals::{is_orphaned, signal_our_group, stop_our_group, stop_ourselves};
use super::terminal::Terminal;
use crate::exit::Exit;

/// Shells use statuses from this value upwards for processes killed by a signal.
const FIRST_SIGNAL_STATUS: u8 = 128;

/// What this process does when the command stops.
#[derive(Clone, Copy)]
pub(super) enum StopResponse {
    /// It stops too, so that the shell takes over.
    Follow,
    /// It keeps running, and so keeps renewing the lock.
    KeepRunning,
}

/// Job control for the command's process group.
pub(super) struct JobControl {
    first: Pid,
    /// The group in which the first process started.
    group: Pid,
    /// The group that gets the terminal: `group` or `first`.
    foreground: Pid,
    terminal: Option<Terminal>,
    /// `true` if the first process is stopped but this process hasn't stopped with it.
    is_first_stopped: bool,
    /// `true` if `group` has received a stop signal.
    is_group_stopped: bool,
    /// `true` if this process has asked the command to stop.
    stop_requested: bool,
    /// `true` if the command stopped because it needs the terminal.
    lacks_terminal: bool,
    /// `true` if the command owned the terminal when it exited.
    had_terminal: bool,
}

impl JobControl {
    /// Takes control of `group`. `terminal` must have been opened before the command started.
    pub(super) fn new(first: Pid, group: Pid, terminal: Option<Terminal>) -> Self {
        let mut control = Self {
            first,
            group,
            foreground: group,
            terminal,
            is_first_stopped: false,
            is_group_stopped: false,
            stop_requested: false,
            lacks_terminal: false,
            had_terminal: false,
        };

        // The command may have been stopped for reading before it had the terminal.
        control.resume();
        control
    }

    pub(super) fn has_terminal(&self) -> bool {
        self.terminal.is_some()
    }

    /// Stops this process until SIGCONT arrives.
    pub(super) fn suspend_parent(&mut self) {
        self.handle_continue();

        let lacked_terminal = std::mem::take(&mut self.lacks_terminal);
        let had_terminal = self.take_terminal_back();
        if had_terminal || lacked_terminal {
            stop_our_group();
        } else {
            stop_ourselves();
        }
    }

    /// Continues the command. Hands over the terminal first if the command wants it.
    pub(super) fn resume(&mut self) {
        self.stop_requested = false;
        self.handle_continue();

        if let Some(terminal) = &self.terminal
            && terminal.is_wanted_by_child()
        {
            terminal.give_to(self.foreground);
        }

        self.signal_group(Signal::CONT);
    }

    /// Sends a signal to the command's process group.
    pub(super) fn signal_group(&mut self, signal: Signal) {
        if signal == Signal::TSTP {
            self.stop_requested = true;
        }

        // The group may be empty.
        let _ = kill_process_group(self.current_group(), signal);
    }

    /// Passes on a signal from the terminal if the first process has left its group.
    pub(super) fn pass_on(&mut self, signal: Signal) {
        if self.current_group() == self.group {
            return;
        }

        // SIGTSTP has no effect in a new session.
        let signal = if signal == Signal::TSTP { Signal::STOP } else { signal };
        self.signal_group(signal);
    }

    /// Handles a stop signal for the group.
    pub(super) fn handle_group_stop(&mut self) -> StopResponse {
        self.is_group_stopped = true;

        let wants_terminal = self.terminal.as_ref().is_some_and(Terminal::is_wanted_by_child);
        if self.is_first_stopped && wants_terminal { StopResponse::Follow } else { StopResponse::KeepRunning }
    }

    /// Clears the record of earlier stop signals.
    pub(super) fn handle_continue(&mut self) {
        self.is_first_stopped = false;
        self.is_group_stopped = false;
    }

    /// Returns `true` once after this process has forwarded SIGTSTP.
    pub(super) fn take_stop_request(&mut self) -> bool {
        std::mem::take(&mut self.stop_requested)
    }

    /// Handles the first process being stopped. `requested` is `true` if this process has forwarded
    /// SIGTSTP.
    pub(super) fn handle_stop(&mut self, signal: Option<Signal>, requested: bool) -> StopResponse {
        let group = self.current_group();
        let Some(terminal) = &self.terminal else {
            return if requested { StopResponse::Follow } else { StopResponse::KeepRunning };
        };

        if matches!(signal, Some(Signal::TTIN | Signal::TTOU)) {
            return self.handle_terminal_request(group);
        }

        self.is_first_stopped = true;

        // A shell's `suspend` builtin sends SIGSTOP to a group that has no witness.
        let is_by_key =
            signal == Some(Signal::TSTP) || self.is_group_stopped || terminal.is_foreground(Some(self.first));
        if requested || (is_by_key && terminal.is_wanted_by_child()) {
            StopResponse::Follow
        } else {
            // Another process stopped the command and will resume it.
            StopResponse::KeepRunning
        }
    }

    /// Called when the first process, which is in `group`, stops because it needs the terminal.
    fn handle_terminal_request(&mut self, group: Pid) -> StopResponse {
        let is_in_foreground = self.move_terminal_to(group);
        if is_in_foreground {
            self.signal_group(Signal::CONT);
            return StopResponse::KeepRunning;
        }

        // Only a shell could hand over the terminal now, and an orphaned group has no shell.
        if is_orphaned() {
            self.signal_group(Signal::HUP);
            self.signal_group(Signal::CONT);
            return StopResponse::KeepRunning;
        }

        self.lacks_terminal = true;
        StopResponse::Follow
    }

    /// Takes the terminal back after the first process exits. If a keypress probably caused the
    /// exit, returns the corresponding signal.
    pub(super) fn handle_exit(&mut self, exit: Exit) -> Option<Signal> {
        self.had_terminal = self.take_terminal_back();
        self.key_signal(exit)
    }

    /// Cleans up after the job. `exit` is `None` if this process has terminated the job.
    pub(super) fn finish(&mut self, exit: Option<Exit>) {
        self.take_terminal_back();

        let is_orderly_exit = matches!(exit, Some(Exit::Status(0..FIRST_SIGNAL_STATUS)));
        if !is_orderly_exit && let Some(terminal) = &self.terminal {
            terminal.restore();
        }

        if let Some(exit) = exit
            && let Some(signal) = self.key_signal(exit)
        {
            signal_our_group(signal);
        }
    }

    /// If a keypress such as Ctrl-C probably caused `exit`, returns the corresponding signal.
    fn key_signal(&self, exit: Exit) -> Option<Signal> {
        match exit {
            Exit::Signal(signal @ (Signal::INT | Signal::QUIT)) if self.had_terminal => Some(signal),
            _ => None,
        }
    }

    /// Returns the first process's current group.
    fn current_group(&self) -> Pid {
        let first = unistd::Pid::from_raw(self.first.as_raw_pid());
        let has_own_group = unistd::getpgid(Some(first)) == Ok(first);
        if has_own_group { self.first } else { self.group }
    }

    /// Makes `group` the one that gets the terminal. Returns `true` if it has the terminal now.
    fn move_terminal_to(&mut self, group: Pid) -> bool {
        let Some(terminal) = &mut self.terminal else { return false };
        terminal.mark_wanted_by_child();

        if group != self.foreground {
            terminal.take_back_from(self.foreground);
            self.foreground = group;
        }

        terminal.give_to(group)
    }

    /// Takes the terminal back from the command. Returns `false` if the command did not have it.
    fn take_terminal_back(&mut self) -> bool {
        let Some(terminal) = &self.terminal else { return false };

        for group in [self.group, self.first] {
            let was_owner = terminal.take_back_from(group);
            if was_owner {
                self.foreground = group;
                return true;
            }
        }
        false
    }
}
