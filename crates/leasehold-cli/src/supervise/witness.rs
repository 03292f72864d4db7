//! The witnesses, idle processes that run alongside the job and reveal which signals it receives.
//!
//! # Implementation
//!
//! 1. The *signal witness* is a shell in its own group. A signal sent to all processes, for example
//!    by systemd, also kills the shell, which tells leasehold that the job has already received it.
//!    Because the shell is a different program, `kill $(pidof leasehold)` misses it just as it
//!    misses the job. If there is no shell, leasehold forwards every signal.
//! 2. The *group witness* is an instance of this program that leads the group in which the first
//!    process starts. If the first process were the leader, it could not call `setsid`, and the
//!    `setsid` tool would fork and exit.
//! 3. A terminal signals only its foreground group. The group witness reports these signals even if
//!    the first process has left the group, as `timeout` does. An interactive shell takes the
//!    terminal to a new group, so Ctrl-C at its prompt is not reported.
//! 4. The group witness inherits a mask that blocks all signals, so none is lost while it starts
//!    up.
//! 5. On EOF, the group witness sends itself [`LAST_SIGNAL`]. The kernel delivers lower-numbered
//!    signals first, so all earlier signals are reported before the witness exits.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use std::thread;

use nix::sys::signal::{self, SigSet};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, kill_process};

use super::launch::{self, own_command};
use super::link::Report;
use super::procfs::{is_ignored_by, set_own_name};
use crate::exit::{Exit, OS};

/// Internal argument that starts this program as the group witness of a command.
pub(crate) const WITNESS_ARG: &str = "__witness";

/// The command for the signal witness, which exits on SIGINT, SIGTERM or EOF.
const SIGNAL_WITNESS: [&str; 4] =
    ["/bin/sh", "-c", "trap '' HUP QUIT USR1 USR2 TSTP TTIN TTOU; read -r line", "signal-witness"];

/// The signals that a terminal sends to its foreground group.
const TERMINAL_SIGNALS: [Signal; 5] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TSTP, Signal::WINCH];

/// The signal that makes the group witness exit.
const LAST_SIGNAL: Signal = Signal::PROF;

/// Starts the signal witness, which exits when `input` ends.
pub(super) fn spawn_signal_witness(input: OwnedFd) -> io::Result<Pid> {
    let mut witness = launch::command(&SIGNAL_WITNESS.map(Into::into))?;
    // A variable such as `TMOUT` could make the shell exit.
    witness.env_clear().process_group(0).stdin(input).stdout(Stdio::null()).stderr(Stdio::null());

    let witness = witness.spawn()?;
    Ok(Pid::from_child(&witness))
}

/// Starts the group witness, which reports to `socket`, and waits until the witness is ready.
pub(super) fn spawn_group_witness(socket: &UnixStream) -> io::Result<Child> {
    let mut witness = own_command()?
        .arg(WITNESS_ARG)
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(OwnedFd::from(socket.try_clone()?))
        .stderr(Stdio::piped())
        .spawn()?;

    let Some(mut ready) = witness.stderr.take() else { return Err(Errno::AGAIN.into()) };
    match ready.read_exact(&mut [0]) {
        Ok(()) => Ok(witness),
        // The witness lacked the resources to start its thread.
        Err(_) => Err(Errno::AGAIN.into()),
    }
}

/// Runs the group witness until its input ends.
pub(crate) fn run_witness() -> Exit {
    match report_signals() {
        Ok(()) => Exit::SUCCESS,
        Err(_) => Exit::Status(OS),
    }
}

fn report_signals() -> io::Result<()> {
    set_own_name("lh-witness");
    let socket = UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);

    // Skip ignored signals (under `nohup`, for example), since the job ignores them too.
    let heard = TERMINAL_SIGNALS.into_iter().filter(|kind| !is_ignored_by("self", *kind));
    let awaited = heard.chain([LAST_SIGNAL]).map(|kind| signal::Signal::try_from(kind.as_raw()));
    let awaited = awaited.collect::<Result<SigSet, _>>()?;

    thread::Builder::new().spawn(|| {
        let _ = io::stdin().read(&mut [0]);
        let _ = kill_process(getpid(), LAST_SIGNAL);
    })?;

    // The watchdog waits for this byte before it starts the job.
    io::stderr().write_all(&[0])?;

    loop {
        let signal = awaited.wait()? as i32;
        if signal == LAST_SIGNAL.as_raw() {
            return Ok(());
        }

        Report::GroupSignalled { signal }.send(&socket);
    }
}
