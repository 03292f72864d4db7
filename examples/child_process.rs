//! A node that runs as a child process and exchanges text lines with the supervisor.

use std::io::{self, BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Instant;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::lines::{LineChannel, Message, SendLine};

/// A child process running the current executable. Dropping the handle kills the process.
pub struct ChildProcess {
    child: Child,
    stdin: ChildStdin,
}

impl ChildProcess {
    /// Starts node number `by` and forwards its output lines to the supervisor. The final line is
    /// `failed its process has ended`.
    ///
    /// Call this on the main thread; see [`ChildProcess::parent_channel`].
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub fn start(by: usize, arguments: &[String], supervisor: UnboundedSender<Message>) -> io::Result<Self> {
        let mut child = Command::new(std::env::current_exe()?)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let (Some(tell), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(io::Error::other("the child process has no pipes"));
        };
        let process = Self { child, stdin: tell };
        std::thread::spawn(move || {
            let lines = BufReader::new(output).lines().map_while(Result::ok);
            // The supervisor ignores the final line if the process has already reported its end.
            for line in lines.chain(["failed its process has ended".into()]) {
                let _ = supervisor.send(Message { sender: by, at: Instant::now(), line });
            }
        });
        Ok(process)
    }

    /// Returns the child's channel to the supervisor, and makes the child exit with the supervisor.
    ///
    /// # Errors
    /// Fails if the system call fails.
    pub fn parent_channel() -> io::Result<LineChannel> {
        // A stopped process cannot notice the end of its input. The signal arrives when the
        // spawning thread exits, so that must be the supervisor's main thread.
        #[cfg(target_os = "linux")]
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
        let (tell, heard) = unbounded_channel();
        std::thread::spawn(move || {
            for line in io::stdin().lines().map_while(Result::ok) {
                let _ = tell.send(line);
            }
            std::process::exit(1);
        });
        let say: SendLine = Arc::new(|line| {
            if writeln!(io::stdout(), "{line}").is_err() {
                std::process::exit(1);
            }
        });
        Ok(LineChannel { send: say, incoming: heard })
    }

    /// Sends a line to the process.
    ///
    /// # Errors
    /// Fails if the process has closed its input.
    pub fn send_line(&mut self, line: &str) -> io::Result<()> {
        writeln!(self.stdin, "{line}")
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends SIGSTOP and waits until the process has stopped.
    ///
    /// # Errors
    /// Fails if the system call fails.
    pub fn stop(&mut self) -> io::Result<()> {
        self.signal(Signal::STOP)?;
        // The signal is asynchronous, so wait until all threads have stopped.
        waitid(WaitId::Pid(Pid::from_child(&self.child)), WaitIdOptions::STOPPED)?;
        Ok(())
    }

    /// Sends SIGCONT.
    ///
    /// # Errors
    /// Fails if the system call fails.
    pub fn resume(&mut self) -> io::Result<()> {
        self.signal(Signal::CONT)
    }

    /// Sends SIGTERM.
    ///
    /// # Errors
    /// Fails if the system call fails.
    pub fn terminate(&mut self) -> io::Result<()> {
        self.signal(Signal::TERM)
    }

    /// Sends SIGKILL.
    ///
    /// # Errors
    /// Fails if the system call fails.
    pub fn kill(&mut self) -> io::Result<()> {
        self.child.kill()
    }

    /// Waits until the process exits.
    ///
    /// # Errors
    /// Fails if the system call fails.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait()
    }

    /// Sends a signal. The process id cannot be reused before the child is reaped.
    fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }
}

/// Installs a SIGTERM handler and returns a future that resolves on the signal.
///
/// # Errors
/// Fails if the system call fails, or if no service feature has enabled Tokio's signals.
pub fn terminated() -> io::Result<impl Future> {
    #[cfg(any(feature = "etcd", feature = "zookeeper", feature = "redis"))]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let mut signals = signal(SignalKind::terminate())?;
        Ok(async move { signals.recv().await })
    }
    #[cfg(not(any(feature = "etcd", feature = "zookeeper", feature = "redis")))]
    Err::<std::future::Pending<()>, _>(io::ErrorKind::Unsupported.into())
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // SIGKILL also ends a stopped process. Errors mean that the process was already reaped.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
