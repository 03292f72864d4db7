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
//! 3. When leasehold exits for any reason, its pipe and its socket close. The watchdog then kills
//!    the job. To let daemons survive, leasehold kills the watchdog first.
//! 4. The watchdog has its own process group and name, and blocks all signals. So the watchdog
//!    survives a signal to leasehold's group or control group, and `killall -9 leasehold`. Neither
//!    the terminal nor SIGSTOP for leasehold's group stops the watchdog.
//! 5. The threads and the [witnesses](super::witness) start before the job. So a lack of resources
//!    ends no running job.
//! 6. The exit of the first process is reported after the exit of the group witness. So a Ctrl-C is
//!    reported first.
//! 7. leasehold may have stopped together with the job. So when any process continues the first
//!    process, the watchdog continues leasehold.
//! 8. The watchdog inherits the file lock of a session on SQLite, and exits only after the job. So
//!    the lock of a killed leasehold is not free while its job runs.
//! 9. With a recovery directory, the death of leasehold counts only with the watchdog's record that
//!    no process of the job is left. Only a subreaper can know this, so the record needs Linux.
//! 10. leasehold may be stopped or stuck. So the main thread kills the job at the latest
//!     [deadline](super::deadline), and starts no job after it.
//! 11. A stopped leasehold reads no reports, so the socket can be full. The main thread therefore
//!     leaves the report of its kill to the reaper, and hands it over before the first signal. The
//!     reaper sends this report before that of the next exit. So leasehold never takes the kill for
//!     the command's own end.
//! 12. After its kill, the watchdog stays until leasehold exits, because leasehold looks for the
//!     job below the watchdog's id.

use std::ffi::OsString;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Child;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use leasehold_core::backend::{Clock, JobRecord};
use nix::sys::signal::{SigSet, Signal::SIGTERM};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getppid, kill_process, wait};

use super::deadline::{DeadlineReceiver, DeadlineState};
use super::descendants::{Descendants, POLL_INTERVAL, become_subreaper};
use super::launch;
use super::link::{Order, Report};
use super::procfs::{own_id, set_own_name};
use super::witness::{spawn_group_witness, spawn_signal_witness};
use crate::exit::{CliError, CliResult, Exit};

/// Runs the watchdog until leasehold has exited and the job is gone. `record` is the path of
/// leasehold's lock file in the recovery directory.
pub(crate) fn run_watchdog(record: Option<OsString>) -> CliResult {
    let socket = io::stdin().as_fd().try_clone_to_owned();
    let socket = socket.map_err(|error| CliError::os("cannot read standard input", error))?;
    let socket = Arc::new(UnixStream::from(socket));

    // Without a record, the lock is free after the TTL.
    let record = match record {
        Some(path) if cfg!(target_os = "linux") => JobRecord::open(path.as_ref()).ok(),
        _ => None,
    };

    // The watchdog never prints, because stderr may block.
    match watch(&socket) {
        Ok(()) => {
            if let Some(record) = record {
                let _ = record.record_end();
            }
        }
        Err(error) => {
            let errno = error.raw_os_error().unwrap_or(Errno::IO.raw_os_error());
            Report::Failed { errno }.send(&socket);
        }
    }
    Ok(Exit::SUCCESS)
}

/// Returns `Ok` only when no process of the job is left.
fn watch(socket: &Arc<UnixStream>) -> io::Result<()> {
    SigSet::all().thread_block()?;
    become_subreaper()?;
    set_own_name("lh-watchdog");
    // A stopped watchdog could not kill the job.
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::CONT))?;

    let Order { command, stdin, witness_stdin, deadlines } = Order::receive(socket)?;
    let mut deadlines = DeadlineReceiver::new(deadlines, Clock::system());

    let reports = socket.clone();
    let requests = socket.clone();
    let (start, started) = mpsc::channel();
    let (announce, announced) = mpsc::channel();
    let reaper = thread::Builder::new().spawn(move || {
        if let Ok((first, witness, group_witness)) = started.recv() {
            reap(first, witness, group_witness, &announced, &reports);
        }
    })?;

    // A job that sends SIGTERM to its parent means leasehold.
    thread::Builder::new().spawn(move || {
        while SigSet::from(SIGTERM).wait().is_ok() {
            Report::Terminate.send(&requests);
        }
    })?;

    let group_witness = spawn_group_witness(socket)?;
    let group = Pid::from_child(&group_witness);
    let witness = spawn_signal_witness(witness_stdin).ok();

    let deadline = deadlines.check();
    if deadline == DeadlineState::Passed {
        Report::Expired.send(socket);
        return Ok(());
    }

    let first = launch::command(&command)?.process_group(group.as_raw_pid()).stdin(stdin).spawn()?;
    let first = Pid::from_child(&first);
    Report::Started { first, group, witness, watchdog: own_id() }.send(socket);
    let _ = start.send((first, witness, group_witness));

    let job = Descendants { root: own_id(), strangers: Vec::new(), first, group };
    let deadline = deadlines.wait();

    // The signal witness outlasts a job that has ended by itself.
    if deadline == DeadlineState::Passed && !job.is_empty(witness.as_slice()) {
        let _ = announce.send(Report::Expired);
    }
    kill(&job, &reaper);

    // An error also means that leasehold has exited.
    let _ = (&**socket).read_to_end(&mut Vec::new());
    Ok(())
}

/// Kills the job and the witnesses, and returns when no process is left.
fn kill(job: &Descendants, reaper: &JoinHandle<()>) {
    while !(reaper.is_finished() && job.is_empty(&[])) {
        job.signal(&[Signal::KILL], &[]);
        thread::sleep(POLL_INTERVAL);
    }
}

/// Reaps children until none is left, and reports the changes of the first process and witnesses.
/// The `announced` reports precede the report of the next change.
fn reap(
    first: Pid,
    mut witness: Option<Pid>,
    mut group_witness: Child,
    announced: &mpsc::Receiver<Report>,
    socket: &UnixStream,
) {
    // An id is forgotten after the exit, because a later process of the job may get the same id.
    let mut first = Some(first);
    let mut leader = Some(Pid::from_child(&group_witness));
    let mut exit = None;

    loop {
        let (child, status) = match wait(WaitOptions::UNTRACED | WaitOptions::CONTINUED) {
            Ok(Some((child, status))) => (Some(child), status),
            Err(Errno::CHILD) => return Report::Childless.send(socket),
            _ => continue,
        };

        for report in announced.try_iter() {
            report.send(socket);
        }

        if status.continued() {
            if child == first {
                resume(getppid());
                Report::Continued.send(socket);
            }
        } else if let Some(signal) = status.stopping_signal() {
            if child == first {
                Report::Stopped { signal }.send(socket);
            } else if child == leader {
                Report::GroupSignalled { signal }.send(socket);
            }
            if child == leader || child == witness {
                resume(child);
            }
        } else if child == witness {
            witness = None;
            Report::WitnessEnded { signal: status.terminating_signal().unwrap_or(0) }.send(socket);
        } else if child == leader {
            leader = None;
            if let Some(signal) = status.terminating_signal() {
                Report::GroupSignalled { signal }.send(socket);
            }
        } else if child == first {
            first = None;
            group_witness.stdin = None;
            exit = match status.terminating_signal() {
                Some(signal) => Some(Report::Killed { signal }),
                None => Some(Report::Exited { status: status.exit_status().unwrap_or(-1) }),
            };
        }

        // The exit waits for the end of the group witness, so that a Ctrl-C is reported first.
        if leader.is_some() {
            continue;
        }
        if let Some(exit) = exit.take() {
            exit.send(socket);
        }
    }
}

/// Sends SIGCONT to `process`, if there is one.
fn resume(process: Option<Pid>) {
    if let Some(process) = process {
        let _ = kill_process(process, Signal::CONT);
    }
}
