//! Ctrl-C, Ctrl-Z and `fg` for the process group of the command.
//!
//! # Implementation
//!
//! 1. The [terminal](super::terminal) module chooses the foreground group, which alone receives
//!    Ctrl-C and Ctrl-Z. This process forwards its own signals. Either way, each process receives a
//!    signal once.
//! 2. When Ctrl-Z stops the command, this process stops too, so the shell takes over. Both continue
//!    together, unless the lock was lost meanwhile. SIGSTOP counts as Ctrl-Z only together with a
//!    stop signal for the whole group, as in `top` and `nano`. The two reports come in any order.
//! 3. When the terminal stops or interrupts the command's group, this process also stops or
//!    interrupts its own group. Without the separate group for the command, the terminal would have
//!    done so directly. So a calling script stops and exits with the command.
//! 4. The first process may move to its own group. The terminal stays with the
//!    [group witness](super::witness), and its signals are passed on, until the first process takes
//!    the terminal or stops for lack of the terminal.

use nix::unistd;
use rustix::process::{Pid, Signal, kill_process_group};

use super::signals::{is_orphaned, signal_our_group, stop_our_group, stop_ourselves};
use super::terminal::Terminal;
use crate::exit::Exit;

/// The job control of the command's process group.
pub(super) struct JobControl {
    first: Pid,
    /// The group in which the first process has started.
    group: Pid,
    /// The group that gets the terminal: `group` or `first`.
    foreground: Pid,
    terminal: Option<Terminal>,
    /// `true` if the first process is stopped, and this process has not followed.
    is_first_stopped: bool,
    /// `true` if `group` has received a stop signal.
    is_group_stopped: bool,
    /// `true` if this process has asked the command to stop.
    stop_requested: bool,
    /// `true` if the command stopped because it needs the terminal.
    lacks_terminal: bool,
    /// `true` if the command had the terminal at its exit.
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
        let lacked_it = std::mem::take(&mut self.lacks_terminal);
        if self.take_terminal_back() || lacked_it { stop_our_group() } else { stop_ourselves() }
    }

    /// Continues the command. Hands over the terminal first if the command wants it.
    pub(super) fn resume(&mut self) {
        self.stop_requested = false;
        self.handle_continue();
        if let Some(terminal) = self.terminal.as_ref().filter(|terminal| terminal.is_wanted_by_child()) {
            terminal.give_to(self.foreground);
        }
        self.signal_group(Signal::CONT);
    }

    /// Sends a signal to the command's process group.
    pub(super) fn signal_group(&mut self, signal: Signal) {
        self.stop_requested |= signal == Signal::TSTP;
        // The group may be empty.
        let _ = kill_process_group(self.present_group(), signal);
    }

    /// Passes on a signal of the terminal if the first process has left its group.
    pub(super) fn pass_on(&mut self, signal: Signal) {
        if self.present_group() != self.group {
            // SIGTSTP has no effect in a new session.
            self.signal_group(if signal == Signal::TSTP { Signal::STOP } else { signal });
        }
    }

    /// Handles a stop signal for the group. Returns `true` if this process must stop too.
    pub(super) fn handle_group_stop(&mut self) -> bool {
        self.is_group_stopped = true;
        self.is_first_stopped && self.terminal.as_ref().is_some_and(Terminal::is_wanted_by_child)
    }

    /// Forgets the earlier stops.
    pub(super) fn handle_continue(&mut self) {
        self.is_first_stopped = false;
        self.is_group_stopped = false;
    }

    /// Returns `true` once after this process has forwarded SIGTSTP.
    pub(super) fn take_stop_request(&mut self) -> bool {
        std::mem::take(&mut self.stop_requested)
    }

    /// Handles a stop of the first process. Returns `true` if this process must stop too.
    pub(super) fn handle_stop(&mut self, signal: Option<Signal>, requested: bool) -> bool {
        let asks_for_terminal = matches!(signal, Some(Signal::TTIN | Signal::TTOU));
        let group = self.present_group();
        let Some(terminal) = &mut self.terminal else { return requested };
        if asks_for_terminal {
            terminal.mark_wanted_by_child();
            if group != self.foreground {
                terminal.take_back_from(std::mem::replace(&mut self.foreground, group));
            }
            if terminal.give_to(group) {
                self.signal_group(Signal::CONT);
                return false;
            }
            // Only a shell could hand over the terminal now, and an orphaned group has no shell.
            if is_orphaned() {
                self.signal_group(Signal::HUP);
                self.signal_group(Signal::CONT);
                return false;
            }
            self.lacks_terminal = true;
            return true;
        }
        self.is_first_stopped = true;
        // The `suspend` of a shell sends SIGSTOP to a group without a witness.
        let is_by_key =
            signal == Some(Signal::TSTP) || self.is_group_stopped || terminal.is_foreground(Some(self.first));
        // Otherwise a different process has stopped the command, and will continue the command.
        requested || (is_by_key && terminal.is_wanted_by_child())
    }

    /// Takes the terminal back after the exit of the first process. Returns the signal of the key
    /// that has probably caused the exit.
    pub(super) fn handle_exit(&mut self, exit: Exit) -> Option<Signal> {
        self.had_terminal = self.take_terminal_back();
        match exit {
            Exit::Signal(signal @ (Signal::INT | Signal::QUIT)) if self.had_terminal => Some(signal),
            _ => None,
        }
    }

    /// Cleans up after the job. `exit` is `None` if this process has terminated the job.
    pub(super) fn finish(&mut self, exit: Option<Exit>) {
        self.take_terminal_back();
        if let Some(terminal) = self.terminal.as_ref().filter(|_| !matches!(exit, Some(Exit::Status(0..128))))
        {
            terminal.restore();
        }
        if let Some(Exit::Signal(signal @ (Signal::INT | Signal::QUIT))) = exit
            && self.had_terminal
        {
            signal_our_group(signal);
        }
    }

    /// Returns the present group of the first process.
    fn present_group(&self) -> Pid {
        let first = unistd::Pid::from_raw(self.first.as_raw_pid());
        if unistd::getpgid(Some(first)) == Ok(first) { self.first } else { self.group }
    }

    fn take_terminal_back(&mut self) -> bool {
        let Some(terminal) = &self.terminal else { return false };
        let owner = [self.group, self.first].into_iter().find(|group| terminal.take_back_from(*group));
        self.foreground = owner.unwrap_or(self.foreground);
        owner.is_some()
    }
}
