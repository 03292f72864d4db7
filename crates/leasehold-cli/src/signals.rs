//! Receives signals for forwarding, and stops or ends this process by signal.
//!
//! # Implementation
//!
//! 1. A signal that is ignored at startup (`nohup`, a shell's `&`) stays ignored, also in the
//!    child.
//! 2. SIGCONT cancels an earlier stop request, as the kernel does for undelivered signals (POSIX,
//!    *Signal Generation and Delivery*). The listener may be slower than the shell, which may
//!    already have seen another process of our group stop, and run `fg`. So the handlers record
//!    which of the two signals came last.
//! 3. Ctrl-Z does not stop an orphaned process group, because no shell would continue it. This
//!    process stops itself with SIGSTOP, which would stop even an orphaned group. So it sends the
//!    signal only if its group is not orphaned.

use std::fs;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use rustix::process::{
    Pid, Resource, Rlimit, Signal, getpgid, getpgrp, getpid, getppid, getsid, kill_process,
    kill_process_group, setrlimit,
};
use tokio::signal::unix::{self, SignalKind, signal};

use crate::exit::CliError;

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

const STOP: usize = 1;
const CONTINUE: usize = 2;

/// The stream of incoming signals.
pub(crate) struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
    /// The latest stop or continue signal: [`STOP`], [`CONTINUE`], or 0 for none.
    last: Arc<AtomicUsize>,
    exit_requested: bool,
}

impl Signals {
    /// Installs handlers, which replace the default actions of the signals.
    pub(crate) fn listen() -> Result<Self, CliError> {
        let ignored = ignored();
        let heard = FORWARDED_SIGNALS.into_iter().filter(|signal| ignored & bit(*signal) == 0);
        let stream = |kind: Signal| {
            let stream = signal(SignalKind::from_raw(kind.as_raw()));
            stream
                .map(|stream| (kind, stream))
                .map_err(|error| CliError::os(&format!("cannot listen to {kind:?}"), error))
        };
        let last = Arc::<AtomicUsize>::default();
        for (kind, value) in [(Signal::TSTP, STOP), (Signal::CONT, CONTINUE)] {
            if ignored & bit(kind) == 0 {
                signal_hook::flag::register_usize(kind.as_raw(), last.clone(), value)
                    .map_err(|error| CliError::os(&format!("cannot listen to {kind:?}"), error))?;
            }
        }
        Ok(Self { streams: heard.map(stream).collect::<Result<_, _>>()?, last, exit_requested: false })
    }

    /// Returns `true` if SIGTSTP arrived and no SIGCONT followed.
    pub(crate) fn is_stop_requested(&self) -> bool {
        self.last.load(Ordering::SeqCst) == STOP
    }

    /// Returns `true` if [`Signals::next`] has returned SIGHUP, SIGINT, SIGQUIT or SIGTERM.
    pub(crate) fn is_exit_requested(&self) -> bool {
        self.exit_requested
    }

    /// Records that this process was continued. The handler does so too, but maybe later on another
    /// thread.
    pub(crate) fn mark_continued(&self) {
        self.last.store(CONTINUE, Ordering::SeqCst);
    }

    /// Waits for the next signal.
    ///
    /// # Cancel safety
    /// Dropping the future loses no signal.
    pub(crate) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (kind, stream) in &mut self.streams {
                while stream.poll_recv(context).is_ready() {
                    if *kind != Signal::TSTP || self.last.load(Ordering::SeqCst) == STOP {
                        self.exit_requested |=
                            matches!(*kind, Signal::HUP | Signal::INT | Signal::QUIT | Signal::TERM);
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

/// Stops this process until SIGCONT arrives. Does nothing in an orphaned process group.
pub(crate) fn stop_ourselves() {
    if !is_orphaned() {
        // A process may always signal itself.
        let _ = kill_process(getpid(), Signal::STOP);
    }
}

/// Stops our whole process group unless it is orphaned, like Ctrl-Z.
pub(crate) fn stop_our_group() {
    if !is_orphaned() {
        // Fails only if no member may be signalled, and this process is a member.
        let _ = kill_process_group(getpgrp(), Signal::STOP);
    }
}

/// Repeats a terminal signal for our process group, which would normally own the terminal.
pub(crate) fn signal_our_group(signal: Signal) {
    let _ = kill_process_group(getpgrp(), signal);
}

/// Returns `true` if no shell controls our process group: the group's parent has exited or is in
/// another session.
pub(crate) fn is_orphaned() -> bool {
    let (Ok(session), group) = (getsid(None), getpgrp()) else { return false };
    let mut above = getppid();
    // Skip ancestors in the same group, such as a calling script.
    while let Some(process) = above.filter(|process| getpgid(Some(*process)) == Ok(group)) {
        above = parent_of(process);
    }
    above.is_none_or(|process| getsid(Some(process)) != Ok(session))
}

/// Returns `None` if the system does not report the parent.
fn parent_of(process: Pid) -> Option<Pid> {
    let status = fs::read_to_string(format!("/proc/{}/status", process.as_raw_nonzero())).ok()?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
    parent.trim().parse().ok().and_then(Pid::from_raw)
}

/// Ends this process by `signal`. Returns on failure, and in the first process of a container.
pub(crate) fn exit_by_signal(signal: Signal) {
    // The kernel would ignore the signal, and `signal_hook` would then abort.
    if rustix::process::getpid().is_init() {
        return;
    }
    // Only the command's core dump is useful, so disable ours.
    let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
    let _ = signal_hook::low_level::emulate_default_handler(signal.as_raw());
}

fn bit(signal: Signal) -> u64 {
    1 << (signal.as_raw() - 1)
}

/// Returns the bit mask of ignored signals, or 0 if the system does not report it.
fn ignored() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}
