//! The command that runs under the lock.
//!
//! # Implementation
//!
//! The child is a process group of its own, so that what it starts is ended with it. Who has the terminal, the [terminal](terminal) says:
//! where it is the child's group, Ctrl-C and Ctrl-Z go there and to nobody else. Whatever we are sent is passed on to the group by us;
//! either way, each of its processes gets a signal once. A child that is stopped by Ctrl-Z stops us too, so that the shell
//! takes over, and is continued with us, unless the lock is gone by then. What the terminal did to the child's group is done to
//! ours, which would have had the terminal without us: a script around us stops and ends with the command.
//!
//! Its end is looked for at each SIGCHLD, and seen before it is collected: until then its id, and so the
//! group's, cannot become another's. The [watchdog](watchdog) ends the group should we be killed; the [launch](launch), should that happen
//! before the watchdog knows the group.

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

/// How long those that a child has left behind may take to end once they were told to, between two looks. Nobody is told of the end of
/// a process that is not its child.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Said of processes that another user owns.
const OTHER_USER_MESSAGE: &str =
    "the command runs as another user and cannot be ended from here; waiting for its end";

/// A command that was started.
pub(crate) struct Child {
    group: Pid,
    sigchld: unix::Signal,
    terminal: Option<Terminal>,
    /// Whether we have asked it to stop.
    stop_requested: bool,
    /// Whether it has stopped because it lacks the terminal.
    lacks_terminal: bool,
    watchdog: Watchdog,
}

/// What became of it.
pub(crate) enum ChildEvent {
    /// It has ended, and so should we.
    Exited(Exit),
    /// It has stopped as we are to: [`Child::suspend_parent`], and [`Child::resume`] after that.
    Stopped {
        /// Because we have told it to, as we were told.
        requested: bool,
    },
}

impl Child {
    /// Starts a command with more variables in its environment, and without those that have no value.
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
        // It may have been stopped for reading before it had the terminal.
        child.resume();
        Ok(child)
    }

    /// Waits for what becomes of it next.
    ///
    /// # Cancel safety
    /// Dropping it changes nothing.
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

    /// Stops us; returns when we are continued.
    pub(crate) fn suspend_parent(&mut self) {
        let lacked_it = std::mem::take(&mut self.lacks_terminal);
        let had_it = self.terminal.as_ref().is_some_and(|terminal| terminal.take_back_from(self.group));
        if had_it || lacked_it { stop_our_group() } else { stop_ourselves() }
    }

    /// Lets it go on, with the terminal if it is to have it and we have it.
    pub(crate) fn resume(&mut self) {
        self.stop_requested = false;
        if let Some(terminal) = self.terminal.as_ref().filter(|terminal| terminal.is_wanted_by_child()) {
            terminal.give_to(self.group);
        }
        self.signal_group(Signal::CONT);
    }

    /// Passes a signal on to all of its processes.
    pub(crate) fn forward_signal(&mut self, signal: Signal) {
        self.stop_requested |= signal == Signal::TSTP;
        self.signal_group(signal);
    }

    /// Ends it: asks first where there is a grace, and ends by force whatever of the group is left after that.
    pub(crate) async fn terminate(mut self, grace: Option<Duration>) -> Result<(), CliError> {
        // A grace that no clock reaches is as good as a year's.
        let limit = |grace| Instant::now().checked_add(grace);
        let deadline = grace.map(|grace| limit(grace).or_else(|| limit(Duration::from_secs(31_536_000))));
        if let Some(Some(deadline)) = deadline {
            self.signal_group(Signal::TERM);
            // Whoever is stopped hears nothing.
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

    /// Waits while processes of other users are left: the next holder must not begin beside them.
    async fn wait_for_other_users_processes(&self) {
        if self.is_owned_by_other_user() {
            note(OTHER_USER_MESSAGE);
        }
        while self.is_owned_by_other_user() {
            sleep(EXIT_POLL_INTERVAL).await;
        }
    }

    /// Whether there are only processes of other users, as of sudo.
    fn is_owned_by_other_user(&self) -> bool {
        test_kill_process_group(self.group) == Err(Errno::PERM)
    }

    /// It has ended by itself, in that way; what it has left behind goes on.
    pub(crate) fn handle_exit(&self, exit: Exit) {
        let had_terminal = self.reap(!matches!(exit, Exit::Status(0..128)));
        if let Exit::Signal(signal @ (Signal::INT | Signal::QUIT)) = exit
            && had_terminal
        {
            signal_our_group(signal);
        }
    }

    /// Nobody else collects it. `forcibly` if it could not tidy up. Whether it had the terminal.
    fn reap(&self, forcibly: bool) -> bool {
        let _ = waitid(WaitId::Pid(self.group), WaitIdOptions::EXITED);
        let Some(terminal) = &self.terminal else { return false };
        let had_it = terminal.take_back_from(self.group);
        if forcibly {
            terminal.restore();
        }
        had_it
    }

    /// Waits for its end, and lets it stop no more.
    async fn wait_for_exit(&mut self) -> Result<(), CliError> {
        while let ChildEvent::Stopped { .. } = self.next_event().await? {
            self.signal_group(Signal::CONT);
        }
        Ok(())
    }

    /// Whether we are to stop as it did; if not, what is to be done is done.
    fn handle_stop(&mut self, signal: Option<Signal>, requested: bool) -> bool {
        let asks_for_terminal = matches!(signal, Some(Signal::TTIN | Signal::TTOU));
        let Some(terminal) = &mut self.terminal else { return requested };
        if asks_for_terminal {
            terminal.mark_wanted_by_child();
            if terminal.give_to(self.group) {
                self.signal_group(Signal::CONT);
                return false;
            }
            // It is asked for where only a shell could give it. Without one it never comes.
            if is_orphaned() {
                self.signal_group(Signal::HUP);
                self.signal_group(Signal::CONT);
                return false;
            }
            self.lacks_terminal = true;
            return true;
        }
        // Where it has the terminal, that is the terminal's Ctrl-Z; elsewhere somebody has stopped it who will continue it.
        requested || terminal.is_wanted_by_child()
    }

    fn signal_group(&self, signal: Signal) {
        // There may be nobody left.
        let _ = kill_process_group(self.group, signal);
    }
}

/// What is to be told of a child, if it is one of these.
fn try_wait(child: Pid, at: WaitIdOptions) -> Result<Option<WaitIdStatus>, CliError> {
    match waitid(WaitId::Pid(child), at | WaitIdOptions::NOHANG) {
        // It has ended since that was looked for, and to whoever does not ask for its end it is none any more. The SIGCHLD is yet to be heard.
        Err(Errno::CHILD) if !at.contains(WaitIdOptions::EXITED) => Ok(None),
        looked => looked.map_err(|error| CliError::os("cannot look for the end of the command", error)),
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
        try_wait(id, END).expect_err("it was collected");
    }
}
