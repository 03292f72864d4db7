//! The watchdog, an instance of this program that acts as the job's parent.
//!
//! # Implementation
//!
//! 1. The watchdog is a subreaper and starts nothing but the job and the witnesses. All of the
//!    job's processes therefore stay below it, and the job is over when `wait` finds no children.
//!    leasehold could not do this itself, because its orphans would escape if it were killed, and
//!    because it may have inherited children.
//! 2. A thread reaps the children and sends [reports](Report) to leasehold, which makes the
//!    decisions and sends the signals.
//! 3. When leasehold exits for any reason, its pipe and its socket close. The watchdog then kills
//!    the job. To let daemons survive, leasehold kills the watchdog first.
//! 4. The watchdog has its own process group and name, and blocks all signals. This lets it survive
//!    both `killall -9 leasehold` and a signal to leasehold's process group or control group. It
//!    isn't stopped by the terminal either, nor by a SIGSTOP sent to leasehold's group.
//! 5. The threads and [witnesses](super::witness) start before the job, so a lack of resources
//!    never terminates a running job.
//! 6. The first process's exit is only reported once the group witness has exited, which ensures
//!    that a Ctrl-C is reported first.
//! 7. Whenever anything resumes the first process, the watchdog resumes leasehold, which may have
//!    stopped along with the job.
//! 8. On SQLite, the watchdog inherits the session's file lock and only exits after the job does.
//!    As a result, killing leasehold doesn't free its lock while its job is still running.
//! 9. With a recovery directory, leasehold is only considered dead once the watchdog has recorded
//!    that none of the job's processes is left. Only a subreaper can know that, so the record
//!    requires Linux.
//! 10. Because leasehold may be stopped or stuck, the main thread kills the job at the most
//!     recently received [deadline](super::deadline), and never starts a job after it.
//! 11. The socket can fill up, since leasehold doesn't read reports while it is stopped. When the
//!     main thread kills the job, it therefore leaves the reporting to the reaper, handing the
//!     report over before it sends the first signal. The reaper sends that report before reporting
//!     the next exit, so leasehold never mistakes a killed command for one that exited on its own.
//! 12. After killing the job, the watchdog stays alive until leasehold exits, because leasehold
//!     looks for the job below the watchdog's process id.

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
use super::link::{JobSpec, Report};
use super::procfs::{own_id, set_own_name};
use super::witness::{spawn_group_witness, spawn_signal_witness};
use crate::exit::{CliError, CliResult, Exit};

/// Runs the watchdog until leasehold has exited and the job is gone. `record` is the path of
/// leasehold's lock file in the recovery directory.
pub(crate) fn run_watchdog(record: Option<OsString>) -> CliResult {
    let socket = io::stdin().as_fd().try_clone_to_owned();
    let socket = socket.map_err(|error| CliError::os("cannot read standard input", error))?;
    let socket = Arc::new(UnixStream::from(socket));

    // Without a record, the lock is freed when the TTL expires.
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

/// Returns `Ok` only once all of the job's processes are gone.
fn watch(socket: &Arc<UnixStream>) -> io::Result<()> {
    SigSet::all().thread_block()?;
    become_subreaper()?;
    set_own_name("lh-watchdog");
    // A stopped watchdog could not kill the job.
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::CONT))?;

    let JobSpec { command, stdin, witness_stdin, deadlines } = JobSpec::receive(socket)?;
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

    // A job that sends SIGTERM to its parent intends it for leasehold.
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

    let job = Descendants { root: own_id(), excluded: Vec::new(), first, group };
    let deadline = deadlines.wait();

    // The signal witness outlives a job that exited on its own.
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

/// Reaps children until none is left, reporting state changes in the first process and the
/// witnesses. Any `announced` reports are sent before the next change is reported.
fn reap(
    first: Pid,
    mut witness: Option<Pid>,
    mut group_witness: Child,
    announced: &mpsc::Receiver<Report>,
    socket: &UnixStream,
) {
    // Forget each id once its process exits, because a later process in the job may reuse it.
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

        // Hold this back until the group witness is gone, so that a Ctrl-C is reported first.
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
