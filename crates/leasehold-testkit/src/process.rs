//! Worker processes, for tests that kill a client or pause it for longer than its TTL.
//!
//! A test starts a worker binary and exchanges lines of text with it. In the worker:
//!
//! ```no_run
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! let mut commands = leasehold_testkit::process::commands();
//! while let Some(command) = commands.recv().await {
//!     println!("did {command}");
//! }
//! # }
//! ```
//!
//! # Implementation
//!
//! A worker never outlives its test:
//!
//! 1. When the test closes the worker's standard input or dies, [`commands`] exits the worker.
//! 2. A stopped (SIGSTOP) or stuck worker cannot notice this. So a watchdog shell reads from a
//!    second pipe and kills the worker when the pipe closes. The kernel closes the pipe if the test
//!    process dies for any reason.
//! 3. Dropping a [`Worker`] kills the worker and then the shell, so the shell never signals a
//!    reused process id.

use std::ffi::OsStr;
use std::io::{self, BufRead};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};

use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::mpsc;

use crate::signals;
pub use crate::signals::is_running;
use crate::test_timeout::TEST_TIMEOUT;

/// Argument: the worker's process id.
const WATCHDOG_SCRIPT: &str = r#"read -r _; kill -9 "$1""#;

/// A child process that a test can send commands to, pause and kill.
///
/// The child is killed when this value is dropped or the test process dies. The child must
/// [exit](commands) when its standard input closes.
///
/// The methods are test steps, so they panic on I/O errors.
#[derive(Debug)]
pub struct Worker {
    child: Child,
    commands: Option<ChildStdin>,
    lines: Lines<BufReader<ChildStdout>>,
    watchdog: std::process::Child,
    program: String,
}

impl Worker {
    /// Starts a program with arguments. The worker inherits the test's standard error.
    pub fn start<A: AsRef<OsStr>>(program: impl AsRef<Path>, args: impl IntoIterator<Item = A>) -> Self {
        let mut command = Command::new(program.as_ref());
        command.args(args);
        Self::spawn(command)
    }

    /// Starts a command, with its standard input and output piped to the returned value.
    pub fn spawn(mut command: Command) -> Self {
        let program = command.as_std().get_program().to_string_lossy().into_owned();
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn();
        let mut child = child.unwrap_or_else(|error| panic!("cannot start {program}: {error}"));
        let (Some(commands), Some(output), Some(pid)) = (child.stdin.take(), child.stdout.take(), child.id())
        else {
            panic!("{program} was started without its pipes");
        };
        let watchdog = std::process::Command::new("sh")
            .process_group(0)
            .args(["-c", WATCHDOG_SCRIPT, "leasehold-leash", &pid.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap_or_else(|error| panic!("cannot run `sh`: {error}"));
        Self { child, commands: Some(commands), lines: BufReader::new(output).lines(), watchdog, program }
    }

    /// Returns the process id, or `None` after [`wait`](Self::wait) has returned.
    pub fn pid(&self) -> Option<u32> {
        self.child.id()
    }

    /// Sends a line.
    ///
    /// # Panics
    /// If the worker has ended or its input was [closed](Self::close_input).
    ///
    /// # Cancel safety
    /// Cancelling may leave the line partly sent.
    pub async fn send(&mut self, line: &str) {
        let line = format!("{line}\n");
        let sent = match &mut self.commands {
            Some(commands) => commands.write_all(line.as_bytes()).await,
            None => Err(io::ErrorKind::BrokenPipe.into()),
        };
        if let Err(error) = sent {
            panic!("cannot send {line:?} to {}: {error}", self.program);
        }
    }

    /// Returns the next line of output, or `None` at the end of the output.
    ///
    /// # Panics
    /// If no line arrives within two minutes.
    ///
    /// # Cancel safety
    /// Cancelling loses no line.
    pub async fn line(&mut self) -> Option<String> {
        match tokio::time::timeout(TEST_TIMEOUT, self.lines.next_line()).await {
            Ok(Ok(line)) => line,
            Ok(Err(error)) => panic!("cannot read from {}: {error}", self.program),
            Err(_) => panic!("{} printed nothing for {TEST_TIMEOUT:?}", self.program),
        }
    }

    /// Skips lines until a line starts with `prefix`, and returns the rest of this line.
    ///
    /// # Panics
    /// If the worker exits first, or prints nothing for two minutes.
    ///
    /// # Cancel safety
    /// Lines skipped before the cancellation are lost.
    pub async fn expect(&mut self, prefix: &str) -> String {
        let mut others = Vec::new();
        while let Some(line) = self.line().await {
            if let Some(rest) = line.strip_prefix(prefix) {
                return rest.trim().to_owned();
            }
            others.push(line);
        }
        panic!("{} exited without printing {prefix:?}; its output: {others:?}", self.program)
    }

    /// Sends a line, waits for a reply that starts with `prefix`, and returns the rest of the
    /// reply.
    ///
    /// # Panics
    /// See [`send`](Self::send) and [`expect`](Self::expect).
    ///
    /// # Cancel safety
    /// See `send` and `expect`.
    pub async fn request(&mut self, line: &str, prefix: &str) -> String {
        self.send(line).await;
        self.expect(prefix).await
    }

    /// Closes the worker's standard input, which makes the worker exit normally.
    pub fn close_input(&mut self) {
        self.commands = None;
    }

    /// Kills the worker with SIGKILL and waits for its exit.
    ///
    /// # Cancel safety
    /// The first poll sends the signal. [`wait`](Self::wait) still works after cancelling.
    pub async fn kill(&mut self) -> ExitStatus {
        if let Err(error) = self.child.start_kill() {
            panic!("cannot kill {}: {error}", self.program);
        }
        self.wait().await
    }

    /// Sends SIGTERM to the worker.
    pub fn terminate(&self) {
        self.signal("terminate", |pid| signals::send(pid, Signal::TERM));
    }

    /// Sends SIGSTOP and waits until the worker has stopped.
    pub fn pause(&self) {
        self.signal("stop", signals::stop);
    }

    /// Resumes a paused worker.
    pub fn resume(&self) {
        self.signal("resume", |pid| signals::send(pid, Signal::CONT));
    }

    /// Waits until the worker exits. Its remaining output can still be read.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait(&mut self) -> ExitStatus {
        // Waiting reaps the process, so its id may be reused afterwards.
        let status = self.child.wait().await;
        self.stop_watchdog();
        status.unwrap_or_else(|error| panic!("cannot wait for {}: {error}", self.program))
    }

    fn signal(&self, what: &str, send: impl FnOnce(u32) -> io::Result<()>) {
        let Some(pid) = self.pid() else { panic!("{} has ended: nothing to {what}", self.program) };
        if let Err(error) = send(pid) {
            panic!("cannot {what} {}: {error}", self.program);
        }
    }

    fn stop_watchdog(&mut self) {
        // These calls can fail only if the shell was already reaped.
        let _ = self.watchdog.kill();
        let _ = self.watchdog.wait();
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // The runtime reaps the worker later. Until then, its id cannot be reused.
        let _ = self.child.start_kill();
        self.stop_watchdog();
    }
}

/// Returns the lines that the test sends to this worker process.
///
/// When the test closes the input or dies, the process exits immediately with status 0.
///
/// Call this function only once: it starts a thread that reads the standard input.
pub fn commands() -> mpsc::UnboundedReceiver<String> {
    let (sender, receiver) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        for line in io::stdin().lock().lines().map_while(Result::ok) {
            // Keep reading after the receiver is dropped, to exit at the end of the input.
            let _ = sender.send(line);
        }
        std::process::exit(0);
    });
    receiver
}
