//! The watchdog: a process of this program that is the parent of the job.
//!
//! # Implementation
//!
//! 1. The watchdog is a subreaper, and starts nothing but the job and witnesses. So every process
//!    of the job stays below the watchdog, and the job has ended when `wait` finds no child.
//!    leasehold could not play this part: its orphans would escape when leasehold is killed, and
//!    leasehold may have inherited children.
//! 2. A thread reaps the children, and sends [reports](Report) to leasehold, which decides and
//!    sends the signals.
//! 3. When leasehold exits for any reason, the socket closes. The watchdog then kills the job. To
//!    let daemons survive, leasehold kills the watchdog first.
//! 4. The watchdog has its own process group and name, and blocks all signals. So the watchdog
//!    survives a signal to leasehold's group or control group, and `killall -9 leasehold`.
//! 5. The *witness* is an idle shell beside the first process. A signal to all processes, as from
//!    systemd, ends the witness too. leasehold then knows that the job already has the signal. The
//!    witness is a different program, so `kill $(pidof leasehold)` misses the witness like the job.
//! 6. A terminal sends Ctrl-C only to its foreground group. So with a terminal, a *key witness*
//!    joins the group of the first process. The watchdog awaits the key witness before it reports
//!    the exit of the first process, so a Ctrl-C is reported first.

use std::ffi::OsString;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::thread;

use nix::sys::signal::{SigSet, Signal::SIGTERM};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};

use super::descendants::{Descendants, POLL_INTERVAL, become_subreaper};
use super::launch;
use super::link::{Order, Report};
use super::procfs::own_id;
use super::terminal::Terminal;
use crate::exit::{CliError, CliResult, Exit};

/// The command of a witness, which ends at SIGINT, SIGTERM or the end of its input.
const WITNESS: [&str; 4] =
    ["/bin/sh", "-c", "trap '' HUP QUIT USR1 USR2 TSTP TTIN TTOU; read -r line", "signal-witness"];

/// Runs the watchdog until leasehold has exited and the job is gone.
pub(crate) fn run_watchdog() -> CliResult {
    let socket = io::stdin().as_fd().try_clone_to_owned();
    let socket = socket.map_err(|error| CliError::os("cannot read the standard input", error))?;
    let socket = Arc::new(UnixStream::from(socket));
    // The watchdog never prints, because stderr may block.
    if let Err(error) = watch(&socket) {
        Report::Failed { errno: error.raw_os_error().unwrap_or(Errno::IO.raw_os_error()) }.send(&socket);
    }
    Ok(Exit::SUCCESS)
}

fn watch(socket: &Arc<UnixStream>) -> io::Result<()> {
    SigSet::all().thread_block()?;
    become_subreaper()?;
    #[cfg(target_os = "linux")]
    {
        let _ = std::fs::write("/proc/self/comm", "lh-watchdog");
        // A stopped watchdog could not kill the job.
        rustix::process::set_parent_process_death_signal(Some(Signal::CONT))?;
    }
    let Order { command, stdin, witness_stdin } = Order::receive(socket)?;
    let first = Pid::from_child(&launch::command(&command)?.process_group(0).stdin(stdin).spawn()?);
    // Without a witness, leasehold forwards every signal.
    let witness = spawn_witness(None, witness_stdin.into()).ok().map(|child| Pid::from_child(&child));
    let key_witness =
        Terminal::open_controlling().and_then(|_| spawn_witness(Some(first), Stdio::piped()).ok());
    Report::Started { first, witness, watchdog: own_id() }.send(socket);

    let (reports, requests) = (socket.clone(), socket.clone());
    let reaper = thread::Builder::new().spawn(move || reap(first, witness, key_witness, &reports))?;
    // A job that sends SIGTERM to its parent means leasehold.
    thread::Builder::new().spawn(move || {
        while SigSet::from(SIGTERM).wait().is_ok() {
            Report::Terminate.send(&requests);
        }
    })?;

    // An error also means that leasehold has exited.
    let _ = (&**socket).read_to_end(&mut Vec::new());
    let job = Descendants { root: own_id(), strangers: Vec::new(), first_group: first };
    while !(reaper.is_finished() && job.is_empty(&[])) {
        job.signal(&[Signal::KILL], &[]);
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Starts a witness in `group`, or in a new group.
fn spawn_witness(group: Option<Pid>, stdin: Stdio) -> io::Result<Child> {
    let mut witness = launch::command(&WITNESS.map(OsString::from))?;
    witness.process_group(Pid::as_raw(group)).stdin(stdin).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
}

/// Reaps children until none is left, and reports the changes of the first process and witnesses.
fn reap(first: Pid, mut witness: Option<Pid>, mut key_witness: Option<Child>, socket: &UnixStream) {
    let report_key = |signal: Option<i32>| {
        if signal == Some(Signal::INT.as_raw()) {
            Report::CtrlC.send(socket);
        }
    };
    // An id is forgotten after the exit, because a later process of the job may get the same id.
    let mut first = Some(first);
    loop {
        let (child, status) = match wait(WaitOptions::UNTRACED) {
            Ok(Some(change)) => change,
            Err(Errno::CHILD) => return Report::Childless.send(socket),
            _ => continue,
        };
        if let Some(signal) = status.stopping_signal() {
            if first == Some(child) {
                Report::Stopped { signal }.send(socket);
            }
        } else if witness.take_if(|witness| *witness == child).is_some() {
            Report::WitnessEnded { signal: status.terminating_signal().unwrap_or(0) }.send(socket);
        } else if key_witness.take_if(|witness| Pid::from_child(witness) == child).is_some() {
            report_key(status.terminating_signal());
        } else if first.take_if(|first| *first == child).is_some() {
            if let Some(mut witness) = key_witness.take() {
                let _ = kill_process(Pid::from_child(&witness), Signal::CONT);
                // `wait` closes the input.
                report_key(witness.wait().ok().and_then(|status| status.signal()));
            }
            let exited = Report::Exited { status: status.exit_status().unwrap_or(-1) };
            status.terminating_signal().map_or(exited, |signal| Report::Killed { signal }).send(socket);
        }
    }
}
