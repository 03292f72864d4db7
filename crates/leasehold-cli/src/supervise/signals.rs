//! Receiving signals to forward, and stopping or killing this process with a signal.
//!
//! # Implementation
//!
//! 1. A signal that is ignored at startup (`nohup`, a shell's `&`) stays ignored, including in the
//!    command. The exception is SIGTERM, which the command must be able to receive from this
//!    process. A signal that is blocked at startup is unblocked.
//! 2. SIGCONT cancels an earlier stop request, as the kernel does for undelivered signals (POSIX,
//!    *Signal Generation and Delivery*). The listener may be slower than the shell, which may
//!    already have seen another process of our group stop, and run `fg`. The handlers therefore
//!    record which of the two signals came last.
//! 3. Ctrl-Z does not stop an orphaned process group, because no shell would continue it. This
//!    process stops itself with SIGSTOP, which would stop even an orphaned group, so it first
//!    checks that its group is not orphaned.
//! 4. Waiting for a signal also reaps all children, because as a container's init process or as a
//!    subreaper, this process inherits children that it didn't start.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Poll;

use nix::sys::signal::SigSet;
use nix::unistd::{self, getpgid, getpgrp, getppid, getsid};
use rustix::process::{
    Resource, Rlimit, Signal, WaitOptions, getpid, kill_current_process_group, kill_process, setrlimit, wait,
};
use signal_hook::flag;
use tokio::signal::unix::{self, SignalKind, signal};

use super::procfs::{is_ignored_by, status_field};
use crate::exit::CliError;
use crate::output::print_notes_in_background;

/// Signals forwarded to the command. SIGTSTP is Ctrl-Z; SIGWINCH reports a new terminal size.
const FORWARDED_SIGNALS: [Signal; 8] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::USR1,
    Signal::USR2,
    Signal::TSTP,
    Signal::WINCH,
];

/// The signals that ask a process to exit.
pub(super) const EXIT_SIGNALS: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];

const STOP: usize = 1;
const CONTINUE: usize = 2;

/// The stream of incoming signals.
pub(crate) struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
    /// The latest stop or continue signal: [`STOP`], [`CONTINUE`], or 0 for none.
    last: Arc<AtomicUsize>,
    /// Set by the handlers, because the streams may report a signal after its effect on the job.
    exit_requested: Arc<AtomicBool>,
    /// The latest exit signal that its stream hasn't reported yet, or 0 if there is none.
    unreported: Arc<AtomicUsize>,
    child_changes: unix::Signal,
}

impl Signals {
    /// Installs handlers, which replace the default actions of the signals. A full stderr must not
    /// delay the reaction to a signal, so later notes are printed by a separate thread.
    pub(crate) fn listen() -> Result<Self, CliError> {
        Self::install().map_err(|error| CliError::os("cannot listen for signals", error))
    }

    fn install() -> std::io::Result<Self> {
        print_notes_in_background()?;

        let is_heard = |kind: &Signal| !is_ignored_by("self", *kind);
        let last = Arc::<AtomicUsize>::default();
        for (kind, value) in [(Signal::TSTP, STOP), (Signal::CONT, CONTINUE)] {
            if is_heard(&kind) {
                flag::register_usize(kind.as_raw(), last.clone(), value)?;
            }
        }

        let mut streams = Vec::new();
        let exit_requested = Arc::<AtomicBool>::default();
        let unreported = Arc::<AtomicUsize>::default();
        for kind in FORWARDED_SIGNALS.into_iter().filter(is_heard) {
            if EXIT_SIGNALS.contains(&kind) {
                flag::register(kind.as_raw(), exit_requested.clone())?;
                flag::register_usize(kind.as_raw(), unreported.clone(), number(kind))?;
            }
            // Handlers run in the order of their registration.
            streams.push((kind, signal(SignalKind::from_raw(kind.as_raw()))?));
        }

        // A child does not inherit a handler, so its SIGTERM and SIGCHLD have the default action.
        flag::register(Signal::TERM.as_raw(), Arc::default())?;
        let child_changes = signal(SignalKind::child())?;

        SigSet::empty().thread_set_mask()?;
        reap_children();
        Ok(Self { streams, last, exit_requested, unreported, child_changes })
    }

    /// Returns `true` if SIGTSTP arrived and no SIGCONT followed.
    pub(crate) fn is_stop_requested(&self) -> bool {
        self.last.load(Ordering::SeqCst) == STOP
    }

    /// Returns `true` if SIGHUP, SIGINT, SIGQUIT or SIGTERM has arrived.
    pub(crate) fn is_exit_requested(&self) -> bool {
        self.exit_requested.load(Ordering::SeqCst)
    }

    /// Returns `true` if an exit signal has arrived but [`Signals::next`] hasn't returned it yet.
    pub(super) fn is_exit_unreported(&self) -> bool {
        self.unreported.load(Ordering::SeqCst) != 0
    }

    /// Records that this process was continued. The handler does so too, but maybe later on another
    /// thread.
    pub(crate) fn mark_continued(&self) {
        self.last.store(CONTINUE, Ordering::SeqCst);
    }

    /// Waits for the next signal.
    ///
    /// # Cancel safety
    /// No signal is lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            while self.child_changes.poll_recv(context).is_ready() {
                reap_children();
            }

            for (kind, stream) in &mut self.streams {
                while stream.poll_recv(context).is_ready() {
                    let _ = self.unreported.compare_exchange(
                        number(*kind),
                        0,
                        Ordering::SeqCst,
                        Ordering::SeqCst,
                    );

                    let is_cancelled_stop = *kind == Signal::TSTP && self.last.load(Ordering::SeqCst) != STOP;
                    if !is_cancelled_stop {
                        return Poll::Ready(*kind);
                    }
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Waits for a terminating signal. On SIGTSTP, calls `tidy` and stops the process.
    pub(crate) async fn next_terminating(&mut self, tidy: impl Fn()) -> Signal {
        loop {
            match self.next().await {
                Signal::WINCH => {}
                Signal::TSTP => {
                    tidy();
                    stop_ourselves();
                    self.mark_continued();
                }
                other => return other,
            }
        }
    }
}

fn number(signal: Signal) -> usize {
    signal.as_raw().unsigned_abs() as usize
}

fn reap_children() {
    while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
}

/// Stops this process until SIGCONT arrives. Does nothing in an orphaned process group.
pub(super) fn stop_ourselves() {
    if !is_orphaned() {
        // A process may always signal itself.
        let _ = kill_process(getpid(), Signal::STOP);
    }
}

/// Stops our whole process group unless it is orphaned, like Ctrl-Z.
pub(super) fn stop_our_group() {
    if !is_orphaned() {
        // Fails only if no member may be signalled, and this process is a member.
        let _ = kill_current_process_group(Signal::STOP);
    }
}

/// Relays a terminal signal to our process group, which would normally own the terminal.
pub(super) fn signal_our_group(signal: Signal) {
    let _ = kill_current_process_group(signal);
}

/// Returns `true` if no shell controls our process group: the group's parent has exited or is in
/// another session.
pub(super) fn is_orphaned() -> bool {
    let Ok(session) = getsid(None) else { return false };
    let group = getpgrp();

    // Skip ancestors in the same group, such as a calling script.
    let mut ancestor = if_known(getppid());
    while let Some(process) = ancestor
        && getpgid(Some(process)) == Ok(group)
    {
        ancestor = parent_of(process);
    }

    ancestor.is_none_or(|process| getsid(Some(process)) != Ok(session))
}

/// Returns `None` if the system does not report the parent.
fn parent_of(process: unistd::Pid) -> Option<unistd::Pid> {
    let id = status_field(process, "PPid")?.parse().ok()?;
    if_known(unistd::Pid::from_raw(id))
}

/// Returns `None` for the id 0, which stands for no parent within our PID namespace.
fn if_known(parent: unistd::Pid) -> Option<unistd::Pid> {
    if parent.as_raw() == 0 { None } else { Some(parent) }
}

/// Kills this process with `signal`. Returns if that fails, or if this is a container's init
/// process.
pub(crate) fn exit_by_signal(signal: Signal) {
    // The kernel would ignore the signal, and `signal_hook` would then abort.
    if rustix::process::getpid().is_init() {
        return;
    }

    // Only the command's core dump is useful, so disable ours.
    let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
    let _ = signal_hook::low_level::emulate_default_handler(signal.as_raw());
}
