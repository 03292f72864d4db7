//! Ctrl-C, Ctrl-Z and `fg` for the process group of the command.
//!
//! # Implementation
//!
//! 1. The [terminal](super::terminal) module chooses the foreground group, which alone receives
//!    Ctrl-C and Ctrl-Z. This process forwards its own signals. Either way, each process receives a
//!    signal once.
//! 2. When Ctrl-Z stops the command, this process stops too, so the shell takes over. Both continue
//!    together, unless the lock was lost meanwhile.
//! 3. When the terminal stops or interrupts the command's group, this process also stops or
//!    interrupts its own group. Without the separate group for the command, the terminal would have
//!    done so directly. So a calling script stops and exits with the command.

use rustix::process::{Pid, Signal, kill_process_group};

use super::signals::{is_orphaned, signal_our_group, stop_our_group, stop_ourselves};
use super::terminal::Terminal;
use crate::exit::Exit;

/// The job control of the command's process group.
pub(super) struct JobControl {
    group: Pid,
    terminal: Option<Terminal>,
    /// `true` if this process has asked the command to stop.
    stop_requested: bool,
    /// `true` if the command stopped because it needs the terminal.
    lacks_terminal: bool,
    /// `true` if the command had the terminal at its exit.
    had_terminal: bool,
}

impl JobControl {
    /// Takes control of `group`. `terminal` must have been opened before the command started.
    pub(super) fn new(group: Pid, terminal: Option<Terminal>) -> Self {
        let mut control =
            Self { group, terminal, stop_requested: false, lacks_terminal: false, had_terminal: false };
        // The command may have been stopped for reading before it had the terminal.
        control.resume();
        control
    }

    pub(super) fn has_terminal(&self) -> bool {
        self.terminal.is_some()
    }

    /// Stops this process until SIGCONT arrives.
    pub(super) fn suspend_parent(&mut self) {
        let lacked_it = std::mem::take(&mut self.lacks_terminal);
        if self.take_terminal_back() || lacked_it { stop_our_group() } else { stop_ourselves() }
    }

    /// Continues the command. Hands over the terminal first if the command wants it.
    pub(super) fn resume(&mut self) {
        self.stop_requested = false;
        if let Some(terminal) = self.terminal.as_ref().filter(|terminal| terminal.is_wanted_by_child()) {
            terminal.give_to(self.group);
        }
        self.signal_group(Signal::CONT);
    }

    /// Sends a signal to the command's process group.
    pub(super) fn signal_group(&mut self, signal: Signal) {
        self.stop_requested |= signal == Signal::TSTP;
        // The group may be empty.
        let _ = kill_process_group(self.group, signal);
    }

    /// Returns `true` once after this process has forwarded SIGTSTP.
    pub(super) fn take_stop_request(&mut self) -> bool {
        std::mem::take(&mut self.stop_requested)
    }

    /// Handles a stop of the first process. Returns `true` if this process must stop too.
    pub(super) fn handle_stop(&mut self, signal: Option<Signal>, requested: bool) -> bool {
        let asks_for_terminal = matches!(signal, Some(Signal::TTIN | Signal::TTOU));
        let Some(terminal) = &mut self.terminal else { return requested };
        if asks_for_terminal {
            terminal.mark_wanted_by_child();
            if terminal.give_to(self.group) {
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
        // If the command has the terminal, the cause was Ctrl-Z. Otherwise another process stopped
        // the command and will continue it.
        requested || terminal.is_wanted_by_child()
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
    pub(super) fn finish(&self, exit: Option<Exit>) {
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

    fn take_terminal_back(&self) -> bool {
        self.terminal.as_ref().is_some_and(|terminal| terminal.take_back_from(self.group))
    }
}
