//! Several processes use a lock to update a total in a shared file. One holder is killed and
//! another is paused, but no update is lost. The locking code is in `worker.rs`.
//!
//! You can run `cargo run --example quickstart` without a server. To use a service such as etcd,
//! append `--features etcd -- etcd://127.0.0.1:2379`.

mod total;
mod worker;

use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, process, thread};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::total::Total;
use crate::worker::{ADDITIONS, SHORT_TTL};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

fn main() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    if let [role, url, file] = &arguments[..] {
        return worker::run(role, url, Total::at(Path::new(file)));
    }

    let directory = env::temp_dir().join(format!("leasehold-quickstart-{}", process::id()));
    fs::create_dir(&directory)?;
    let escaped: String = directory.to_string_lossy().bytes().map(|byte| format!("%{byte:02x}")).collect();
    let url = arguments.first().cloned().unwrap_or(format!("sqlite://{escaped}/locks.db"));

    let result = run_demo(&url, &directory.join("total"));
    fs::remove_dir_all(directory)?;
    result
}

fn run_demo(url: &str, file: &Path) -> Result<()> {
    let service = leasehold::builder(url)?.backend_name();
    if service == "memory" {
        return Err("processes cannot share memory://; omit the URL or specify a service".into());
    }

    let total = Total::create(file)?;
    println!("5 processes update a total in a shared file, protected by a lock on {service}.");

    let mut first = Worker::start("slow", url, file)?;
    println!("worker 1 gets the lock with token {}", first.line()?);

    let mut second = Worker::start("slow", url, file)?;
    let killed = first.signal(Signal::SIGKILL)?;
    println!("worker 1 is killed");
    let token = second.line()?;
    println!("worker 2 gets the lock {:.2} s later, with token {token}", killed.elapsed().as_secs_f64());

    let mut rest = (3..=5).map(|_| Worker::start("fast", url, file)).collect::<Result<Vec<_>>>()?;
    let paused = second.signal(Signal::SIGSTOP)?;
    if service == "sqlite" {
        unblock_database(url, &second)?;
    }
    println!("worker 2 reads the total, then is paused until its {SHORT_TTL:?} TTL expires");
    let token = rest[0].line()?;
    println!("worker 3 gets the lock {:.2} s later, with token {token}", paused.elapsed().as_secs_f64());

    for worker in &mut rest {
        let status = worker.process.wait()?;
        if !status.success() {
            return Err("a worker failed".into());
        }
    }
    println!("workers 3, 4 and 5 take turns incrementing the total, {ADDITIONS} times each");

    second.signal(Signal::SIGCONT)?;
    second.process.stdin.as_ref().ok_or("no pipe")?.write_all(b"write\n")?;
    println!("worker 2 resumes and tries to write its stale total");
    println!("the file {}", second.line()?);
    second.process.wait()?;

    let found = total.peek()?;
    let expected = 3 * ADDITIONS;
    if found != expected {
        return Err(format!("the total is {found} instead of {expected}").into());
    }

    println!("the total is {found}, as expected: no update was lost");
    Ok(())
}

/// Occasionally, the worker is paused in the middle of one of leasehold's own transactions, which
/// blocks the database for everyone. If so, this resumes it briefly to let it finish.
fn unblock_database(url: &str, paused: &Worker) -> Result<()> {
    let is_blocked = tokio::runtime::Runtime::new()?.block_on(leasehold::connect(url)).is_err();
    if is_blocked {
        paused.signal(Signal::SIGCONT)?;
        thread::sleep(Duration::from_millis(100));
        paused.signal(Signal::SIGSTOP)?;
    }
    Ok(())
}

/// A child process running this same program.
struct Worker {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Worker {
    /// Starts a worker and gives it time to join the lock's queue.
    fn start(role: &str, url: &str, file: &Path) -> Result<Self> {
        let mut command = Command::new(env::current_exe()?);
        let mut process =
            command.args([role, url]).arg(file).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(process.stdout.take().ok_or("no pipe")?).lines();
        let mut worker = Self { process, output };

        worker.line()?;
        thread::sleep(Duration::from_millis(200));
        Ok(worker)
    }

    fn line(&mut self) -> Result<String> {
        Ok(self.output.next().ok_or("a worker failed")??)
    }

    fn signal(&self, signal: Signal) -> Result<Instant> {
        kill(Pid::from_raw(self.process.id().try_into()?), signal)?;
        Ok(Instant::now())
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let Ok(()) = self.process.kill() else { return };
        let _ = self.process.wait();
    }
}
