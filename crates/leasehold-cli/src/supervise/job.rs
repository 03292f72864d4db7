//! Running a job and terminating it.
//!
//! # Implementation
//!
//! 1. A job is *interrupted* once SIGTERM or SIGINT is on its way to all its [`Descendants`]. If
//!    the first process exits normally before then, supervision stops and daemons survive. If it
//!    dies from a signal, or exits after a [witness](super::witness) was signalled, the remaining
//!    processes are interrupted.
//! 2. An interrupted job is only over when the [watchdog](super::watchdog) has no children left.
//! 3. `kill_at` is the time of the next SIGKILL. It is set by [`Job::terminate`] and when an
//!    interrupted first process exits, both of which can only bring it forward. SIGKILL is repeated
//!    until the job is gone.
//! 4. systemd signals this process and then every process in the unit, and an outer leasehold does
//!    the same. An incoming signal is therefore held for [`WITNESS_DELAY`], and is not forwarded if
//!    the same signal kills the signal witness. In the meantime the job counts as interrupted,
//!    because it may already have received the signal.
//! 5. If the watchdog dies, its children are adopted by this process, which is also a subreaper.
//!    The job is then killed, because nothing would be left to kill it if this process died.
//!    Descendants that predate the job are spared.
//! 6. No method blocks on output, and all state is in the [`Job`]. Dropping the job closes the
//!    link, so the watchdog kills the job.
//! 7. A stopped process cannot renew its lock, so this process stops the whole job before stopping
//!    itself. The resulting reports only arrive after the job has resumed, which is why its actual
//!    state is checked first.
//! 8. When the watchdog kills the job at the [deadline](super::deadline), it reports that before
//!    the resulting exits. A job that dies this way is therefore always treated as *expired*.
//! 9. A job that is allowed time to [finish](FinishAllowance) is not interrupted by the first
//!    SIGTERM. The signal is held back until that time runs out, a second signal arrives, or a
//!    witness shows that the job has already received it. A SIGTERM sent to the watchdog never
//!    counts as the second signal, because `pkill -f` signals both processes.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::Path;
use std::time::Duration;

use leasehold_core::backend::Liveness;
use rustix::process::{Pid, Signal};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::deadline::DeadlineSender;
use super::descendants::{Descendants, POLL_INTERVAL, become_subreaper, own_descendants};
use super::job_control::{JobControl, StopResponse};
use super::limits::JobPolicy;
use super::link::{Link, Report};
use super::procfs::{ProcId, own_id};
use super::signals::EXIT_SIGNALS;
use super::terminal::Terminal;
use crate::exit::{CliError, Exit, LOST};

/// How long a sender has to signal the witness after signalling this process.
const WITNESS_DELAY: Duration = Duration::from_millis(200);

/// The maximum time between a signal killing the witness and the same signal reaching this process.
/// This is also how long to wait for a dismissed witness to exit.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(1);

/// A year. A much longer grace period would overflow the clock.
const MAX_GRACE: Duration = Duration::from_hours(366 * 24);

/// A change that the supervisor must handle.
pub(super) enum JobEvent {
    /// The first process has stopped, and this process must stop too.
    Stopped {
        /// `true` if this process forwarded the stop signal.
        requested: bool,
    },
    /// The first process has exited. Call [`Job::handle_exit`].
    Exited { exit: Exit, by_signal: bool },
    /// We were not permitted to send SIGKILL to a process. This is only reported once.
    Unkillable,
    /// The watchdog has died, and the job is being killed.
    WatchdogDied,
    /// The last process has exited.
    Gone,
}

/// How a job ended.
pub(super) struct JobOutcome {
    /// `true` if the job was told to stop.
    pub(super) is_interrupted: bool,
    /// `true` if the watchdog killed the job at the deadline.
    pub(super) is_expired: bool,
    /// `true` if a process could not be killed.
    pub(super) is_unkillable: bool,
}

/// Whether a job is allowed to finish after SIGTERM.
#[derive(Clone, Copy)]
enum FinishAllowance {
    /// No exit signal has arrived yet.
    Allowed(Duration),
    /// SIGTERM is held back until this time.
    Until(Instant),
    Denied,
}

impl FinishAllowance {
    fn new(time: Duration) -> Self {
        if time.is_zero() { Self::Denied } else { Self::Allowed(time) }
    }
}

/// An incoming signal that is being held for [`WITNESS_DELAY`].
#[derive(Clone, Copy)]
struct DelayedSignal {
    signal: Signal,
    forward_at: Instant,
}

/// How and when the signal witness terminated.
#[derive(Clone, Copy)]
struct WitnessExit {
    /// The signal that killed the witness, or 0 if it exited.
    signal: i32,
    reported_at: Instant,
}

/// A running job.
pub(super) struct Job {
    control: JobControl,
    link: Link,
    descendants: Descendants,
    /// The descendants of this process that predate the job.
    inherited: Vec<ProcId>,
    grace: Duration,
    finish: FinishAllowance,
    witness: Option<Pid>,
    witness_exit: Option<WitnessExit>,
    delayed: Option<DelayedSignal>,
    kill_at: Option<Instant>,
    is_interrupted: bool,
    /// `true` if a witness has received an exit signal.
    is_signalled: bool,
    is_first_running: bool,
    /// `true` while reports can arrive. Afterwards the remaining processes are polled.
    is_watched: bool,
    is_expired: bool,
    is_unkillable: bool,
}

impl Job {
    /// Starts a command. Sets the variables in `environment`, or removes them if they are `None`.
    /// The watchdog kills the job at the local deadline of `session`.
    pub(super) async fn start(
        command: &[OsString],
        environment: &[(&str, Option<String>)],
        record: Option<&Path>,
        session: Option<watch::Receiver<Liveness>>,
        policy: JobPolicy<'_>,
    ) -> Result<Self, CliError> {
        let cannot_start = |error| CliError::os("cannot start the command", error);
        become_subreaper().map_err(cannot_start)?;
        let inherited = own_descendants();
        let terminal = Terminal::open_controlling();

        let deadlines = DeadlineSender::new(session).map_err(cannot_start)?;
        let mut link =
            Link::spawn(command, environment, policy.input, record, deadlines).map_err(cannot_start)?;

        let mut early_reports = Vec::new();
        let (first, group, witness, root) = loop {
            match link.next_report().await {
                Some(Report::Started { first, group, witness, watchdog }) => {
                    break (first, group, witness, watchdog);
                }
                Some(Report::Failed { errno }) => {
                    return Err(cannot_start(io::Error::from_raw_os_error(errno)));
                }
                Some(Report::Expired) => {
                    return Err(CliError::new(LOST, "the lock was lost before the command started"));
                }
                None => return Err(cannot_start(io::Error::other("the watchdog process died"))),
                signalled => early_reports.push(signalled),
            }
        };

        let mut job = Self {
            control: JobControl::new(first, group, terminal),
            link,
            descendants: Descendants { root, excluded: Vec::new(), first, group },
            inherited,
            grace: policy.limits.grace,
            finish: FinishAllowance::new(policy.finish_time),
            witness,
            witness_exit: None,
            delayed: None,
            kill_at: None,
            is_interrupted: false,
            is_signalled: false,
            is_first_running: true,
            is_watched: true,
            is_expired: false,
            is_unkillable: false,
        };

        for report in early_reports {
            job.handle_report(report);
        }
        Ok(job)
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.is_interrupted
    }

    /// Returns `true` if a single SIGTERM leaves the job running.
    pub(super) fn may_finish(&self) -> bool {
        !matches!(self.finish, FinishAllowance::Denied) && !self.is_interrupted && !self.is_signalled
    }

    /// Forwards SIGTERM once the job has had its time to finish.
    pub(super) fn request_stop(&mut self) {
        if !self.may_finish() {
            self.forward(Signal::TERM);
        } else if let FinishAllowance::Allowed(time) = self.finish {
            self.finish = FinishAllowance::Until(Instant::now() + time.min(MAX_GRACE));
        }
    }

    /// Gives a signal's sender time to signal the witness too.
    pub(super) async fn wait_for_witness(&mut self) {
        let ended = async {
            while self.witness.is_some() && self.is_watched {
                let report = self.link.next_report().await;
                self.handle_report(report);
            }
        };
        let _ = timeout(WITNESS_DELAY, ended).await;
    }

    /// Forwards a signal: SIGTERM and SIGINT to all processes, the rest to the first group.
    pub(super) fn forward(&mut self, signal: Signal) {
        if EXIT_SIGNALS.contains(&signal) {
            let finish = std::mem::replace(&mut self.finish, FinishAllowance::Denied);
            if matches!(finish, FinishAllowance::Until(_)) && signal != Signal::TERM {
                self.forward(Signal::TERM);
            }
        }

        match signal {
            // The rest of a pipeline gets Ctrl-C without a delay.
            Signal::INT if self.control.has_terminal() && !io::stdout().is_terminal() => {
                self.interrupt(signal)
            }
            Signal::INT | Signal::TERM => self.interrupt_after_delay(signal),
            // Stopping would waste the grace period.
            Signal::TSTP if self.kill_at.is_some() => {}
            // The id of an empty group can be reused.
            _ if !self.is_first_running => {}
            _ => self.control.signal_group(signal),
        }
    }

    /// Sends `signal` to all processes now.
    pub(super) fn interrupt(&mut self, signal: Signal) {
        self.finish = FinishAllowance::Denied;
        if self.delayed.is_some_and(|delayed| delayed.signal == signal) {
            self.delayed = None;
        }

        self.interrupt_except(signal, None);
    }

    /// Sends SIGTERM, unless a grace period has already begun, followed by SIGKILL after `grace`.
    pub(super) fn terminate(&mut self, grace: Duration) {
        if self.kill_at.is_none() {
            self.interrupt(Signal::TERM);
        }
        self.kill_within(grace);
    }

    /// Kills all processes now.
    pub(super) fn kill(&mut self) {
        self.is_interrupted = true;
        self.descendants.signal(&[Signal::KILL], &[]);
        self.kill_at = Some(Instant::now() + POLL_INTERVAL);
    }

    /// Moves the watchdog's deadline to the next SIGKILL, for a job that has lost its lock.
    pub(super) fn expire_at_kill(&mut self) {
        let now = Instant::now();
        let kill_at = self.kill_at.unwrap_or(now);
        self.link.set_final_deadline(kill_at.saturating_duration_since(now));
    }

    /// Stops all processes, and then this process until SIGCONT arrives. Does nothing if the first
    /// process is no longer stopped.
    pub(super) fn suspend(&mut self) {
        if self.descendants.is_first_stopped() {
            self.descendants.signal(&[Signal::STOP], self.witness.as_slice());
            self.control.suspend_parent();
        }
    }

    /// Continues all processes.
    pub(super) fn resume(&mut self) {
        self.control.resume();
        self.descendants.signal(&[Signal::CONT], self.witness.as_slice());
    }

    /// Starts the grace period of the remaining processes, unless the exit is normal.
    pub(super) fn handle_exit(&mut self, exit: Exit, is_abnormal: bool) {
        let key_signal = self.control.handle_exit(exit);
        if !self.is_interrupted {
            match key_signal {
                // The terminal has signalled the first group.
                Some(signal) => self.interrupt_except(signal, Some(self.descendants.group)),
                None if is_abnormal || self.is_signalled => self.forward(Signal::TERM),
                None => return,
            }
        }

        if self.descendants.is_empty(self.witness.as_slice()) {
            self.delayed = None;
        }

        let delay = if self.delayed.is_some() { WITNESS_DELAY } else { Duration::ZERO };
        self.kill_within(self.grace.saturating_add(delay));
    }

    /// Waits for the next change, and sends the signals that become due.
    ///
    /// # Cancel safety
    /// No event is lost if the future is dropped.
    pub(super) async fn next_event(&mut self) -> JobEvent {
        loop {
            if self.is_delayed_signal_witnessed() {
                self.delayed = None;
            }
            if !self.is_first_running && self.delayed.is_none() {
                self.link.dismiss_witness();
            }

            if !self.is_watched && self.descendants.is_empty(&[]) {
                return JobEvent::Gone;
            }

            let forward_at = self.delayed.map(|delayed| delayed.forward_at);
            let finish_deadline = self.finish_deadline();
            tokio::select! {
                biased;
                () = sleep_until_some(self.kill_at) => {
                    self.kill();
                    if !self.is_unkillable && self.descendants.is_unkillable() {
                        self.is_unkillable = true;
                        return JobEvent::Unkillable;
                    }
                }
                report = self.link.next_report(), if self.is_watched => {
                    let event = self.handle_report(report);
                    if let Some(event) = event {
                        return event;
                    }
                }
                () = sleep_until_some(forward_at) => self.forward_delayed(),
                () = sleep_until_some(finish_deadline) => self.forward(Signal::TERM),
                () = sleep(POLL_INTERVAL), if !self.is_watched => {}
            }
        }
    }

    /// Stops supervising and leaves any remaining processes running. `exit` is `None` if this
    /// process terminated the job.
    pub(super) async fn finish(mut self, exit: Option<Exit>) -> JobOutcome {
        self.link.dismiss_witness();

        // An orphaned witness would stay a zombie in a container without an init process.
        let reaped = async {
            while self.witness.is_some() && self.is_watched {
                match self.link.next_report().await {
                    Some(Report::WitnessEnded { signal }) => self.handle_witness_exit(signal),
                    Some(Report::Terminate) if !self.may_finish() => self.is_signalled = true,
                    Some(Report::Expired) => self.is_expired = true,
                    Some(_) => {}
                    None => break,
                }
            }
        };
        let _ = timeout(WITNESS_TIMEOUT, reaped).await;

        self.link.kill_watchdog();
        self.control.finish(exit);

        JobOutcome {
            is_interrupted: self.is_interrupted || self.is_signalled,
            is_expired: self.is_expired,
            is_unkillable: self.is_unkillable,
        }
    }

    /// Returns `true` if the delayed signal just killed the witness, which means that the job
    /// received it too.
    fn is_delayed_signal_witnessed(&self) -> bool {
        let Some(delayed) = self.delayed else { return false };
        let Some(end) = self.witness_exit else { return false };

        end.signal == delayed.signal.as_raw() && end.reported_at.elapsed() < WITNESS_TIMEOUT
    }

    /// Returns when to forward a SIGTERM that is being held back.
    fn finish_deadline(&self) -> Option<Instant> {
        match self.finish {
            FinishAllowance::Until(_) if self.is_signalled => Some(Instant::now()),
            FinishAllowance::Until(end) => Some(end),
            FinishAllowance::Allowed(_) | FinishAllowance::Denied => None,
        }
    }

    /// Handles the result of [`Link::next_report`]. Returns the event for the supervisor, if any.
    fn handle_report(&mut self, report: Option<Report>) -> Option<JobEvent> {
        let Some(report) = report else { return Some(self.handle_watchdog_death()) };

        match report {
            Report::Stopped { signal } => return self.handle_stop(signal),
            Report::Continued => self.control.handle_continue(),
            Report::Exited { status } => {
                self.is_first_running = false;
                let exit = Exit::Status(u8::try_from(status).unwrap_or(u8::MAX));
                return Some(JobEvent::Exited { exit, by_signal: false });
            }
            Report::Killed { signal } => {
                self.is_first_running = false;
                return Some(JobEvent::Exited { exit: Exit::from_signal(signal), by_signal: true });
            }
            Report::WitnessEnded { signal } => self.handle_witness_exit(signal),
            Report::GroupSignalled { signal } => return self.handle_group_signal(signal),
            Report::Terminate if self.is_interrupted => {}
            Report::Terminate => self.request_stop(),
            Report::Expired => {
                self.is_expired = true;
                self.kill();
            }
            Report::Childless => self.is_watched = false,
            // A working watchdog sends these only at the start.
            Report::Started { .. } | Report::Failed { .. } => return Some(self.handle_watchdog_death()),
        }
        None
    }

    /// Handles the first process being stopped.
    fn handle_stop(&mut self, signal: i32) -> Option<JobEvent> {
        // Stopping would waste the grace period.
        if self.kill_at.is_some() {
            self.control.signal_group(Signal::CONT);
            return None;
        }

        // Stopping this process would hold the signal back, for example after `kill %1`.
        if self.delayed.is_some() {
            self.forward_delayed();
            return None;
        }

        let requested = self.control.take_stop_request();
        match self.control.handle_stop(Signal::from_named_raw(signal), requested) {
            StopResponse::Follow => Some(JobEvent::Stopped { requested }),
            StopResponse::KeepRunning => None,
        }
    }

    /// Adopts the watchdog's children, and kills them.
    fn handle_watchdog_death(&mut self) -> JobEvent {
        self.link.kill_watchdog();
        self.is_watched = false;

        self.descendants.root = own_id();
        self.descendants.excluded = std::mem::take(&mut self.inherited);

        self.kill();
        JobEvent::WatchdogDied
    }

    fn handle_witness_exit(&mut self, signal: i32) {
        if matches!(Signal::from_named_raw(signal), Some(Signal::INT | Signal::TERM)) {
            self.is_signalled = true;
        }

        self.witness = None;
        self.witness_exit = Some(WitnessExit { signal, reported_at: Instant::now() });
    }

    fn handle_group_signal(&mut self, signal: i32) -> Option<JobEvent> {
        // Without a terminal, the sender is this process or the job.
        if !self.control.has_terminal() {
            return None;
        }

        let signal = Signal::from_named_raw(signal)?;
        match signal {
            Signal::INT if !self.is_interrupted => {
                self.interrupt_except(signal, Some(self.descendants.group))
            }
            Signal::TSTP | Signal::STOP => return self.handle_group_stop(signal),
            // The witness is dead, and would miss a Ctrl-C.
            Signal::KILL => self.is_signalled = true,
            Signal::WINCH => self.control.pass_on(signal),
            _ => {
                self.is_signalled = true;
                self.control.pass_on(signal);
            }
        }
        None
    }

    fn handle_group_stop(&mut self, signal: Signal) -> Option<JobEvent> {
        let is_ending = self.kill_at.is_some() || self.delayed.is_some();
        if is_ending {
            return None;
        }

        // A SIGSTOP may have come from our own call to `suspend`.
        if signal == Signal::TSTP {
            self.control.pass_on(signal);
        }

        match self.control.handle_group_stop() {
            StopResponse::Follow => Some(JobEvent::Stopped { requested: false }),
            StopResponse::KeepRunning => None,
        }
    }

    /// Sends `signal` to all processes after [`WITNESS_DELAY`], unless it kills the witness.
    fn interrupt_after_delay(&mut self, signal: Signal) {
        self.is_interrupted = true;

        // Only one signal can be delayed at a time.
        if self.delayed.is_some_and(|earlier| earlier.signal != signal) {
            self.forward_delayed();
        }

        let forward_at = Instant::now() + WITNESS_DELAY;
        self.delayed.get_or_insert(DelayedSignal { signal, forward_at });
    }

    fn forward_delayed(&mut self) {
        if let Some(delayed) = self.delayed {
            self.interrupt(delayed.signal);
        }
    }

    fn interrupt_except(&mut self, signal: Signal, group: Option<Pid>) {
        self.is_interrupted = true;

        let spared: Vec<_> = self.witness.into_iter().chain(group).collect();
        // A stopped process cannot handle the signal.
        self.descendants.signal(&[signal, Signal::CONT], &spared);
    }

    fn kill_within(&mut self, grace: Duration) {
        let grace_end = Instant::now() + grace.min(MAX_GRACE);
        if self.kill_at.is_none_or(|kill_at| grace_end < kill_at) {
            self.kill_at = Some(grace_end);
        }
    }
}

/// Waits until `time`, or forever if it is `None`.
pub(super) async fn sleep_until_some(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}
