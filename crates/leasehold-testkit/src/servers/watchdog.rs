//! A watchdog shell that prevents a server from outliving its test.
//!
//! # Implementation
//!
//! 1. A shell in its own process group runs the server and reads commands from a pipe. `start` runs
//!    the server, with an optional extra argument, and replies with the process id. `kill` kills
//!    the server and replies after reaping it.
//! 2. When the pipe closes, the shell kills the server, removes the data directory and exits.
//! 3. Dropping the [`Watchdog`] closes the pipe and waits for the shell. If the test process dies,
//!    even by SIGKILL, the kernel closes the pipe. No other child keeps the pipe open, because the
//!    standard library opens pipes with close-on-exec.
//! 4. The process group shields the shell and the server from terminal signals (Ctrl-C), so they
//!    end only after the test process. At this point the kernel sends SIGHUP to the group if the
//!    server is stopped. Both processes therefore ignore SIGHUP.
//! 5. A crashed server stays a zombie until the shell reaps it. So its id is not reused before
//!    `kill` or the next `start`.
//!
//! Two alternatives do not work:
//!
//! * Linux's parent-death signal is tied to the spawning thread, not to the process.
//! * A separate Unix session would also block terminal signals. But with `sched_autogroup_enabled`,
//!   Linux divides CPU time between sessions first. On a busy machine, the whole test process would
//!   get no more time than each server.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;

use leasehold_core::sync::Mutex;

use super::context::LaunchContext;
use crate::network::Network;

/// The watchdog script. Arguments: the server's directory, stop signal and command line.
///
/// A stopped server handles no signal except KILL, so the script also sends CONT. A server that
/// survives the stop signal is killed after ten seconds.
const SCRIPT: &str = r#"
trap '' HUP
dir=$1
signal=$2
shift 2
pid=
end() {
    if [ -n "$pid" ]; then
        kill -"$signal" "$pid" 2>/dev/null
        kill -CONT "$pid" 2>/dev/null
        ( sleep 10; kill -9 "$pid" ) >/dev/null 2>&1 &
        later=$!
        wait "$pid" 2>/dev/null
        kill "$later" 2>/dev/null
        pid=
    fi
}
while read -r command argument; do
    case $command in
    start)
        end
        "$@" $argument </dev/null >>"$dir/log" 2>&1 &
        pid=$!
        echo "$pid"
        ;;
    kill)
        end
        echo killed
        ;;
    esac
done
end
[ -e "$dir/small" ] && umount -l "$dir/data"
rm -rf "$dir"
"#;

#[derive(Debug)]
pub(super) struct Watchdog {
    shell: Child,
    /// `None` once dropped.
    pipes: Option<Mutex<Pipes>>,
    /// Keeps the network alive until the server has exited.
    _network: Option<Network>,
}

#[derive(Debug)]
struct Pipes {
    commands: ChildStdin,
    responses: BufReader<ChildStdout>,
    server_pid: Option<u32>,
}

impl Watchdog {
    /// Starts the shell, which takes ownership of the directory. Does not start the server.
    pub(super) fn new(
        context: &LaunchContext,
        server: &Command,
        stop_signal: &str,
        foreign_env_prefix: Option<&str>,
    ) -> io::Result<Self> {
        let LaunchContext { options, index, dir, .. } = context;
        let mut command = Command::new("sh");
        command.process_group(0);
        command.args(["-c", SCRIPT, "leasehold-watchdog"]).arg(dir).arg(stop_signal);
        command.args(options.network.iter().flat_map(|network| network.command_prefix(*index)));
        command.arg(server.get_program()).args(server.get_args());
        for (name, _) in std::env::vars_os() {
            if foreign_env_prefix.is_some_and(|prefix| name.to_string_lossy().starts_with(prefix)) {
                command.env_remove(name);
            }
        }
        command.envs(server.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command.envs(options.env.clone()).envs(options.wall_clock.iter().flat_map(|clock| clock.env()));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut shell = command.spawn()?;
        let pipes = shell.stdin.take().zip(shell.stdout.take()).map(|(commands, answers)| {
            Mutex::new(Pipes { commands, responses: BufReader::new(answers), server_pid: None })
        });
        Ok(Self { shell, pipes, _network: options.network.clone() })
    }

    /// Starts the server, after killing a running instance. Appends `argument` unless it is empty.
    pub(super) async fn start(self: &Arc<Self>, argument: &'static str) -> io::Result<()> {
        self.blocking(move |pipes| {
            pipes.server_pid = None;
            let answer = pipes.request(&format!("start {argument}"))?;
            pipes.server_pid = Some(answer.parse().map_err(io::Error::other)?);
            Ok(())
        })
        .await
    }

    /// Sends the stop signal, usually SIGKILL, and waits until the server has exited.
    pub(super) async fn kill(self: &Arc<Self>) -> io::Result<()> {
        self.blocking(|pipes| {
            pipes.server_pid = None;
            pipes.request("kill").map(drop)
        })
        .await
    }

    /// Returns the server's process id, or `None` if the server was killed.
    pub(super) fn server_pid(&self) -> Option<u32> {
        let pipes = self.pipes.as_ref()?;
        pipes.lock().server_pid
    }

    /// Runs `job` on a blocking thread. The shell replies within milliseconds, plus the time that
    /// the kernel needs to tear down a process.
    async fn blocking(
        self: &Arc<Self>,
        job: impl FnOnce(&mut Pipes) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let this = Arc::clone(self);
        let done = tokio::task::spawn_blocking(move || match &this.pipes {
            Some(pipes) => job(&mut pipes.lock()),
            None => Err(io::ErrorKind::BrokenPipe.into()),
        });
        done.await.map_err(io::Error::other)?
    }
}

impl Pipes {
    fn request(&mut self, command: &str) -> io::Result<String> {
        self.commands.write_all(format!("{command}\n").as_bytes())?;
        let mut answer = String::new();
        if self.responses.read_line(&mut answer)? == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server's watchdog has exited"));
        }
        Ok(answer.trim().to_owned())
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.pipes = None;
        // This can fail only if the shell was already reaped.
        let _ = self.shell.wait();
    }
}
