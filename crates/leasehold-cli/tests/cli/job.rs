//! A job that is a shell script, and a check that none of its processes is left.

use std::fs;
use std::path::PathBuf;

use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{RedisServer, ServerOptions};
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::{Duration, Instant, sleep};

use crate::fixture::{BINARY, TEST_TIMEOUT};

/// A worker that needs a moment to stop after SIGTERM or SIGINT, and then logs its argument.
///
/// The write has no buffer: `timeout` repeats the signal, and Perl removes its handlers before the
/// last flush.
const CLEANUP_WORKER: &str = r#"
$SIG{TERM} = $SIG{INT} = sub { $stop = 1 };
$SIG{HUP} = "IGNORE" if $ARGV[0] eq "group";
$| = 1;
print "ready\n";
select(undef, undef, undef, 0.02) until $stop;
select(undef, undef, undef, 0.3);
open(LOG, ">>log");
syswrite(LOG, "$ARGV[0]\n");
"#;

/// A script with a shell that dies at once. Its workers log `group`, `orphan`, `setsid` and
/// `timeout`.
pub(crate) const CLEANUP_SCRIPT: &str = "
perl tidy group &
setsid perl tidy setsid &
(setsid env -i perl tidy orphan &)
timeout 100 perl tidy timeout &
wait";

pub(crate) async fn start_redis() -> (RedisServer, String) {
    let server = RedisServer::start(ServerOptions::default()).await;
    let url = format!("redis://{}/jobs", server.endpoint());
    (server, url)
}

pub(crate) fn send(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), signal).unwrap();
}

pub(crate) fn children(pid: u32) -> Vec<u32> {
    let list = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    list.split_whitespace().map(|child| child.parse().unwrap()).collect()
}

pub(crate) async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "still waiting until {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// A script in its own directory. All its processes inherit a lock on the file `alive`, so the file
/// is unlocked exactly when the last process has exited.
pub(crate) struct Job {
    directory: TempDir,
}

impl Job {
    pub(crate) fn new(script: &str) -> Self {
        let job = Self { directory: tempfile::tempdir().unwrap() };
        fs::write(job.path("job"), format!("exec 9>alive; flock 9\n{script}\n")).unwrap();
        fs::write(job.path("tidy"), CLEANUP_WORKER).unwrap();
        job
    }

    pub(crate) fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    /// Runs a line of Bash in the directory, with leasehold in `$L` and stderr merged into stdout.
    pub(crate) fn shell(&self, url: &str, line: &str) -> Worker {
        let mut command = Command::new("env");
        // Tests that run in the background ignore SIGINT.
        command.args(["--default-signal", "bash", "-c", &format!("exec 2>&1; {line}")]);
        command.env("L", BINARY).env("LEASEHOLD_URL", url).current_dir(&self.directory);
        Worker::spawn(command)
    }

    /// Runs a line of Bash, and waits until `workers` processes have printed `ready`.
    pub(crate) async fn start_with(&self, url: &str, line: &str, workers: usize) -> Worker {
        let mut run = self.shell(url, line);
        for _ in 0..workers {
            run.expect("ready").await;
        }
        run
    }

    /// Starts the job with these arguments of leasehold.
    pub(crate) async fn start(&self, url: &str, arguments: &str, workers: usize) -> Worker {
        self.start_with(url, &format!("exec $L {arguments} -- sh job"), workers).await
    }

    /// Starts the next holder, which prints `next alone` or `next overlaps`.
    pub(crate) fn start_next(&self, url: &str, arguments: &str) -> Worker {
        let check = "flock -sn alive echo next alone || echo next overlaps";
        self.shell(url, &format!("exec $L {arguments} -- sh -c '{check}'"))
    }

    pub(crate) fn is_gone(&self) -> bool {
        flock(fs::File::open(self.path("alive")).unwrap(), FlockOperation::NonBlockingLockShared).is_ok()
    }

    pub(crate) async fn wait_until_gone(&self) {
        wait_until("the job is gone", || self.is_gone()).await;
    }

    /// Returns the sorted lines of the file `log`.
    pub(crate) fn log(&self) -> Vec<String> {
        let log = fs::read_to_string(self.path("log")).unwrap_or_default();
        let mut lines: Vec<_> = log.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    }

    /// Checks that all workers of [`CLEANUP_SCRIPT`] have stopped in an orderly way.
    #[track_caller]
    pub(crate) fn assert_cleaned_up(&self, case: &str) {
        assert_eq!(self.log(), ["group", "orphan", "setsid", "timeout"], "{case}");
    }
}
