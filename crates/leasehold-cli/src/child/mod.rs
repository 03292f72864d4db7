//! The command that runs under the lock.
//!
//! # Implementation
//!
//! 1. The child has its own process group, so its descendants are terminated with it.
//! 2. The [terminal](terminal) module chooses the foreground group, which alone receives Ctrl-C and
//!    Ctrl-Z. This process forwards its own signals to the child's group. Either way, each process
//!    receives a signal once.
//! 3. When Ctrl-Z stops the child, this process stops too, so the shell takes over. Both continue
//!    together, unless the lock was lost meanwhile.
//! 4. When the terminal stops or interrupts the child's group, this process also stops or
//!    interrupts its own group. Without the separate group for the child, the terminal would have
//!    done so directly. So a calling script stops and exits with the command.
//! 5. Each SIGCHLD triggers an exit check, which does not reap the child. Until the child is
//!    reaped, its process id, and so the group id, cannot be reused.
//! 6. If this process is killed, the [watchdog](watchdog) kills the group. The [launch](launch)
//!    module covers the time before the watchdog knows the group.

pub(crate) mod launch;
mod terminal;
mod watchdog;

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitIdStatus, kill_process_group, test_kill_process_group, waitid,
};
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::{Instant, sleep, timeout_at};

pub(crate) use launch::launch;
use terminal::Terminal;
use watchdog::Watchdog;
pub(crate) use watchdog::run_watchdog;

use crate::exit::{CliError, Exit};
use crate::output::note;
use crate::signals::{is_orphaned, signal_our_group, stop_our_group, stop_ourselves};

/// Interval for polling the processes that the child left behind. Only a parent is notified when a
/// process exits.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A year. A much longer grace period would overflow the clock.
const MAX_GRACE: Duration = Duration::from_secs(366 * 24 * 3600);

const OTHER_USER_MESSAGE: &str =
    "the command runs as another user and cannot be terminated; waiting for it to exit";

/// A running command.
pub(crate) struct Child {
    group: Pid,
    sigchld: unix::Signal,
    terminal: Option<Terminal>,
    /// `true` if this process has asked the child to stop.
    stop_requested: bool,
    /// `true` if the child stopped because it needs the terminal.
    lacks_terminal: bool,
    watchdog: Watchdog,
}

/// A state change of the child.
pub(crate) enum ChildEvent {
    /// The child exited. This process should exit the same way.
    Exited(Exit),
    /// The child stopped. Call [`Child::suspend_parent`], then [`Child::resume`].
    Stopped {
        /// `true` if this process forwarded the stop signal.
        requested: bool,
    },
}

impl Child {
    /// Starts a command. Sets the variables in `environment`, or removes them if they are `None`.
    pub(crate) fn start(
        command: &[OsString],
        environment: &[(&str, Option<String>)],
    ) -> Result<Self, CliError> {
        let sigchld = signal(SignalKind::child())
            .map_err(|error| CliError::os("cannot listen for the end of the command", error))?;
        let watchdog = Watchdog::spawn()?;
        let terminal = Terminal::open_controlling();
        let cannot_start = |error| CliError::os("cannot start the command", error);
        let mut command = launch::command(command).map_err(cannot_start)?;
        command.process_group(0);
        for (name, value) in environment {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        let child = command.spawn().map_err(cannot_start)?;
        let group = Pid::from_child(&child);
        let mut child =
            Self { group, sigchld, terminal, stop_requested: false, lacks_terminal: false, watchdog };
        let bound = child.watchdog.watch(group);
        if let Err(error) = bound {
            child.signal_group(Signal::KILL);
            child.reap(true);
            return Err(CliError::os("cannot bind the command to this process", error));
        }
        // The child may have been stopped for reading before it had the terminal.
        child.resume();
        Ok(child)
    }

    /// Waits until the child exits or stops.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub(crate) async fn next_event(&mut self) -> Result<ChildEvent, CliError> {
        loop {
            if let Some(exit) = try_wait(self.group, WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)? {
                return Ok(ChildEvent::Exited(match (exit.exit_status(), exit.terminating_signal()) {
                    (Some(status), _) => Exit::Status(u8::try_from(status).unwrap_or(u8::MAX)),
                    (None, Some(signal)) => Exit::from_signal(signal),
                    (None, None) => Exit::Status(u8::MAX),
                }));
            }
            if let Some(stop) = try_wait(self.group, WaitIdOptions::STOPPED)? {
                let signal = stop.stopping_signal().and_then(Signal::from_named_raw);
                let requested = std::mem::take(&mut self.stop_requested);
                if self.handle_stop(signal, requested) {
                    return Ok(ChildEvent::Stopped { requested });
                }
                continue;
            }
            self.sigchld.recv().await;
        }
    }

    /// Stops this process until SIGCONT arrives.
    pub(crate) fn suspend_parent(&mut self) {
        let lacked_it = std::mem::take(&mut self.lacks_terminal);
        let had_it = self.terminal.as_ref().is_some_and(|terminal| terminal.take_back_from(self.group));
        if had_it || lacked_it { stop_our_group() } else { stop_ourselves() }
    }

    /// Continues the child. Hands over the terminal first if the child wants it.
    pub(crate) fn resume(&mut self) {
        self.stop_requested = false;
        if let Some(terminal) = self.terminal.as_ref().filter(|terminal| terminal.is_wanted_by_child()) {
            terminal.give_to(self.group);
        }
        self.signal_group(Signal::CONT);
    }

    /// Forwards a signal to the child's process group.
    pub(crate) fn forward_signal(&mut self, signal: Signal) {
        self.stop_requested |= signal == Signal::TSTP;
        self.signal_group(signal);
    }

    /// Kills the child's process group. With a grace period, sends SIGTERM first.
    pub(crate) async fn terminate(mut self, grace: Option<Duration>) -> Result<(), CliError> {
        if let Some(grace) = grace {
            let deadline = Instant::now() + grace.min(MAX_GRACE);
            self.signal_group(Signal::TERM);
            // A stopped process cannot handle SIGTERM.
            self.signal_group(Signal::CONT);
            if timeout_at(deadline, self.wait_for_exit()).await.is_ok() {
                self.reap(true);
                while test_kill_process_group(self.group).is_ok() && Instant::now() < deadline {
                    sleep(EXIT_POLL_INTERVAL).await;
                }
                self.signal_group(Signal::KILL);
                self.wait_for_other_users_processes().await;
                return Ok(());
            }
        }
        self.signal_group(Signal::KILL);
        if self.is_owned_by_other_user() {
            note(OTHER_USER_MESSAGE);
        }
        self.wait_for_exit().await?;
        self.reap(true);
        self.wait_for_other_users_processes().await;
        Ok(())
    }

    /// Waits until other users' processes exit, so they do not overlap with the next holder.
    async fn wait_for_other_users_processes(&self) {
        if self.is_owned_by_other_user() {
            note(OTHER_USER_MESSAGE);
        }
        while self.is_owned_by_other_user() {
            sleep(EXIT_POLL_INTERVAL).await;
        }
    }

    /// Returns `true` if the group has only processes of other users, for example after sudo.
    fn is_owned_by_other_user(&self) -> bool {
        test_kill_process_group(self.group) == Err(Errno::PERM)
    }

    /// Cleans up after the child has exited by itself. Its descendants keep running.
    pub(crate) fn handle_exit(&self, exit: Exit) {
        let had_terminal = self.reap(!matches!(exit, Exit::Status(0..128)));
        if let Exit::Signal(signal @ (Signal::INT | Signal::QUIT)) = exit
            && had_terminal
        {
            signal_our_group(signal);
        }
    }

    /// Reaps the child, and returns `true` if it had the terminal. `forcibly` means the child could
    /// not restore the terminal modes itself.
    fn reap(&self, forcibly: bool) -> bool {
        let _ = waitid(WaitId::Pid(self.group), WaitIdOptions::EXITED);
        let Some(terminal) = &self.terminal else { return false };
        let had_it = terminal.take_back_from(self.group);
        if forcibly {
            terminal.restore();
        }
        had_it
    }

    /// Waits until the child exits, and continues it after every stop.
    async fn wait_for_exit(&mut self) -> Result<(), CliError> {
        while let ChildEvent::Stopped { .. } = self.next_event().await? {
            self.signal_group(Signal::CONT);
        }
        Ok(())
    }

    /// Handles a stop of the child. Returns `true` if this process must stop too.
    fn handle_stop(&mut self, signal: Option<Signal>, requested: bool) -> bool {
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
        // If the child has the terminal, the cause was Ctrl-Z. Otherwise another process stopped
        // the child and will continue it.
        requested || terminal.is_wanted_by_child()
    }

    fn signal_group(&self, signal: Signal) {
        // The group may be empty.
        let _ = kill_process_group(self.group, signal);
    }
}

/// Returns the child's pending state change of the kinds in `at`, without blocking.
fn try_wait(child: Pid, at: WaitIdOptions) -> Result<Option<WaitIdStatus>, CliError> {
    match waitid(WaitId::Pid(child), at | WaitIdOptions::NOHANG) {
        // The child exited after the exit check. `waitid` without `EXITED` does not see an exited
        // child. The SIGCHLD is still pending.
        Err(Errno::CHILD) if !at.contains(WaitIdOptions::EXITED) => Ok(None),
        looked => looked.map_err(|error| CliError::os("cannot check whether the command has exited", error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_child_that_has_ended_has_not_stopped() {
        const END: WaitIdOptions = WaitIdOptions::EXITED.union(WaitIdOptions::NOWAIT);
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let id = Pid::from_child(&child);
        waitid(WaitId::Pid(id), END).unwrap();
        assert!(try_wait(id, WaitIdOptions::STOPPED).unwrap().is_none());
        assert_eq!(try_wait(id, END).unwrap().unwrap().exit_status(), Some(0));
        child.wait().unwrap();
        try_wait(id, END).expect_err("the child was reaped");
    }
}
