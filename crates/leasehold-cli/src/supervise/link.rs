//! The socket between this process and its [watchdog](super::watchdog).
//!
//! # Implementation
//!
//! 1. The socket is the watchdog's stdin. Only this process has the other end, so each side sees
//!    EOF when its peer exits.
//! 2. This process sends a single [`JobSpec`]. The command is kept out of the watchdog's arguments
//!    so that `pkill -f COMMAND` does not kill the watchdog.
//! 3. The watchdog and the [group witness](super::witness) send a line per [`Report`]. The witness
//!    exits with the watchdog.
//! 4. A stopped watchdog would not report anything, so this process resumes it on SIGCHLD.
//! 5. The [deadlines](super::deadline) have a pipe of their own. The first deadline is sent before
//!    the spec. Later ones are forwarded whenever this process waits for a report, and take
//!    priority over reports.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, PipeWriter, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Child;
use std::time::Duration;

use rustix::cmsg_space;
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::signal::unix::{self, SignalKind};

use super::deadline::DeadlineSender;
use super::launch::own_command;
use super::limits::JobInput;
use super::procfs::ProcId;

/// Internal argument that starts this program as the watchdog of a command.
pub(crate) const WATCHDOG_ARG: &str = "__leash";

/// The job that the watchdog must start.
pub(super) struct JobSpec {
    pub(super) command: Vec<OsString>,
    pub(super) stdin: OwnedFd,
    pub(super) witness_stdin: OwnedFd,
    /// The receiving end of the pipe for deadlines.
    pub(super) deadlines: OwnedFd,
}

impl JobSpec {
    /// Sends a single byte that carries the descriptors, followed by the command's length and its
    /// words.
    fn send(&self, mut socket: &UnixStream) -> io::Result<()> {
        let descriptors = [self.stdin.as_fd(), self.witness_stdin.as_fd(), self.deadlines.as_fd()];
        let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(3))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        sendmsg(socket, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;

        let words = self.command.iter().map(|word| word.as_bytes()).collect::<Vec<_>>().join(&0);
        socket.write_all(&words.len().to_ne_bytes())?;
        socket.write_all(&words)
    }

    pub(super) fn receive(mut socket: &UnixStream) -> io::Result<Self> {
        let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(3))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        recvmsg(socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::empty())?;

        let descriptors = match control.drain().next() {
            Some(RecvAncillaryMessage::ScmRights(descriptors)) => descriptors.collect(),
            _ => Vec::new(),
        };
        let [stdin, witness_stdin, deadlines]: [OwnedFd; 3] =
            descriptors.try_into().map_err(|_| io::ErrorKind::InvalidData)?;

        fcntl_setfd(&stdin, FdFlags::CLOEXEC)?;
        fcntl_setfd(&witness_stdin, FdFlags::CLOEXEC)?;
        fcntl_setfd(&deadlines, FdFlags::CLOEXEC)?;

        let mut length = [0; size_of::<usize>()];
        socket.read_exact(&mut length)?;
        let mut words = vec![0; usize::from_ne_bytes(length)];
        socket.read_exact(&mut words)?;

        let command = words.split(|byte| *byte == 0).map(|word| OsString::from_vec(word.to_vec())).collect();
        Ok(Self { command, stdin, witness_stdin, deadlines })
    }
}

/// A message from the watchdog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Report {
    /// The job is running, and its first process started in `group`. `witness` is the signal
    /// witness.
    Started { first: Pid, group: Pid, witness: Option<Pid>, watchdog: Option<ProcId> },
    /// The job cannot be started.
    Failed { errno: i32 },
    /// The first process has stopped.
    Stopped { signal: i32 },
    /// The first process has been continued.
    Continued,
    /// The first process has exited.
    Exited { status: i32 },
    /// The first process was killed by a signal.
    Killed { signal: i32 },
    /// The signal witness has terminated. The signal is 0 if it exited normally.
    WitnessEnded { signal: i32 },
    /// The group witness has received a signal.
    GroupSignalled { signal: i32 },
    /// The watchdog has received SIGTERM.
    Terminate,
    /// The deadline has passed, so the watchdog kills the job, or does not start it.
    Expired,
    /// The watchdog has no children any more.
    Childless,
}

impl Report {
    pub(super) fn send(self, mut socket: &UnixStream) {
        let line = match self {
            Report::Started { first, group, witness, watchdog } => {
                let [first, group, witness] = [Some(first), Some(group), witness].map(Pid::as_raw);
                format!("started {first} {group} {witness} {}\n", watchdog.unwrap_or(0))
            }
            Report::Failed { errno } => format!("failed {errno}\n"),
            Report::Stopped { signal } => format!("stopped {signal}\n"),
            Report::Continued => "continued\n".to_owned(),
            Report::Exited { status } => format!("exited {status}\n"),
            Report::Killed { signal } => format!("killed {signal}\n"),
            Report::WitnessEnded { signal } => format!("witness {signal}\n"),
            Report::GroupSignalled { signal } => format!("group {signal}\n"),
            Report::Terminate => "terminate\n".to_owned(),
            Report::Expired => "expired\n".to_owned(),
            Report::Childless => "childless\n".to_owned(),
        };

        // An error means that leasehold has exited, which the watchdog's main thread notices.
        let _ = socket.write_all(line.as_bytes());
    }

    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let kind = words.next()?;
        let mut number = || words.next()?.parse::<i32>().ok();

        let report = match kind {
            "started" => Report::Started {
                first: Pid::from_raw(number()?)?,
                group: Pid::from_raw(number()?)?,
                witness: Pid::from_raw(number()?),
                watchdog: number().filter(|id| *id != 0),
            },
            "failed" => Report::Failed { errno: number()? },
            "stopped" => Report::Stopped { signal: number()? },
            "continued" => Report::Continued,
            "exited" => Report::Exited { status: number()? },
            "killed" => Report::Killed { signal: number()? },
            "witness" => Report::WitnessEnded { signal: number()? },
            "group" => Report::GroupSignalled { signal: number()? },
            "terminate" => Report::Terminate,
            "expired" => Report::Expired,
            "childless" => Report::Childless,
            _ => return None,
        };
        Some(report)
    }
}

/// This process's handle to the watchdog. Dropping it makes the watchdog kill the job.
pub(super) struct Link {
    process: Child,
    reports: Lines<BufReader<tokio::net::UnixStream>>,
    deadlines: DeadlineSender,
    child_changes: unix::Signal,
    /// The signal witness exits when this pipe closes.
    witness_input: Option<PipeWriter>,
}

impl Link {
    /// Starts a watchdog for `command`. Sets the variables in `environment`, or removes them if
    /// they are `None`. `record` is the lock file for the watchdog's record.
    pub(super) fn spawn(
        command: &[OsString],
        environment: &[(&str, Option<String>)],
        input: JobInput,
        record: Option<&Path>,
        deadlines: DeadlineSender,
    ) -> io::Result<Self> {
        let (socket, peer) = UnixStream::pair()?;
        let (witness_stdin, witness_input) = io::pipe()?;

        let mut watchdog = own_command()?;
        watchdog.arg(WATCHDOG_ARG).args(record).process_group(0).stdin(OwnedFd::from(peer));
        for (name, value) in environment {
            match value {
                Some(value) => watchdog.env(name, value),
                None => watchdog.env_remove(name),
            };
        }

        let child_changes = unix::signal(SignalKind::child())?;
        let process = watchdog.spawn()?;
        // Closes our copy of the watchdog's end.
        drop(watchdog);

        let stdin = match input {
            JobInput::Inherited => io::stdin().as_fd().try_clone_to_owned()?,
            JobInput::Empty => File::open("/dev/null")?.into(),
        };
        let spec = JobSpec {
            command: command.to_vec(),
            stdin,
            witness_stdin: witness_stdin.into(),
            deadlines: deadlines.receiving_end()?,
        };
        spec.send(&socket)?;

        socket.set_nonblocking(true)?;
        let reports = BufReader::new(tokio::net::UnixStream::from_std(socket)?).lines();
        Ok(Self { process, reports, deadlines, child_changes, witness_input: Some(witness_input) })
    }

    /// Waits for the next report. Returns `None` if the watchdog has died.
    ///
    /// # Cancel safety
    /// No report is lost if the future is dropped.
    pub(super) async fn next_report(&mut self) -> Option<Report> {
        loop {
            tokio::select! {
                biased;
                () = self.deadlines.forward_change() => {}
                line = self.reports.next_line() => {
                    let Ok(Some(line)) = line else { return None };
                    return Report::parse(&line);
                }
                _ = self.child_changes.recv() => {
                    let _ = kill_process(Pid::from_child(&self.process), Signal::CONT);
                }
            }
        }
    }

    /// Makes the watchdog kill the job after `remaining` instead of at the session's deadline.
    pub(super) fn set_final_deadline(&mut self, remaining: Duration) {
        self.deadlines.send_final(remaining);
    }

    /// Makes the signal witness exit.
    pub(super) fn dismiss_witness(&mut self) {
        self.witness_input = None;
    }

    /// Kills the watchdog, and waits until its children have become children of this process.
    pub(super) fn kill_watchdog(&mut self) {
        // An error means that the watchdog has been reaped.
        if let Ok(None) = self.process.try_wait() {
            let _ = self.process.kill();
            let _ = self.process.wait();
        }
    }
}
