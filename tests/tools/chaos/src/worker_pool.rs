//! The worker processes of a run, each with its proxies.
//!
//! # Implementation
//!
//! 1. A supervisor task owns each process, reads its output and executes commands in sequence.
//! 2. While a fault has [reserved](WorkerPool::reserve) a process, no second fault pauses or kills
//!    the process.

use std::cmp::Reverse;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_core::backend::sync::Mutex;
use leasehold_fixtures::process::Worker;
use leasehold_history::{EventKind, Recorder};
use leasehold_testkit::SeededRng;
use leasehold_testkit::proxy::Proxy;
use tokio::sync::{OwnedMutexGuard, mpsc, oneshot};

use crate::worker::WorkerPlan;

/// The time for the workers to probe the locks, release everything and print `done`.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(90);

/// All worker processes.
#[derive(Debug)]
pub struct WorkerPool {
    workers: Vec<WorkerHandle>,
}

/// A handle to a worker process, valid across restarts.
#[derive(Debug)]
pub struct WorkerHandle {
    /// The worker's proxies, one per server.
    pub proxies: Vec<Proxy>,
    commands: mpsc::UnboundedSender<WorkerCommand>,
    status: Arc<WorkerStatus>,
    reserved: Arc<tokio::sync::Mutex<()>>,
}

/// The last known state of a process.
#[derive(Debug, Default)]
struct WorkerStatus {
    sessions: Mutex<Vec<String>>,
    incarnations: AtomicUsize,
    pid: AtomicU64,
    problems: Mutex<Vec<String>>,
}

#[derive(Debug)]
enum WorkerCommand {
    Pause(oneshot::Sender<()>),
    Resume(oneshot::Sender<()>),
    Kill(oneshot::Sender<()>),
    Restart(oneshot::Sender<()>),
    /// An input line, which is complete when the worker prints `ready` or `done`.
    Line(&'static str, oneshot::Sender<()>),
}

/// A worker reserved for a single fault.
#[derive(Debug)]
pub struct ReservedWorker {
    /// The worker's index.
    pub worker: usize,
    _guard: OwnedMutexGuard<()>,
}

impl WorkerPool {
    /// Starts a process for each plan, with proxies to `upstreams`. Adds its proxies to each plan's
    /// endpoints. The processes use the `programs` in turn.
    pub async fn start(
        programs: &[PathBuf],
        plans: Vec<WorkerPlan>,
        upstreams: &[String],
        recorder: &Recorder,
    ) -> Self {
        let mut members = Vec::new();
        for (mut plan, program) in plans.into_iter().zip(programs.iter().cycle()) {
            let mut proxies = Vec::new();
            for upstream in upstreams {
                proxies.push(Proxy::start(upstream).await);
            }
            plan.endpoints.extend(proxies.iter().map(Proxy::endpoint));

            let status = Arc::new(WorkerStatus::default());
            let (commands, given) = mpsc::unbounded_channel();
            let supervisor = Supervisor {
                program: program.clone(),
                plan,
                status: Arc::clone(&status),
                recorder: recorder.clone(),
                worker: None,
                is_paused: false,
                pending_line: None,
            };
            tokio::spawn(supervisor.run(given));
            members.push(WorkerHandle { proxies, commands, status, reserved: Arc::default() });
        }

        let pool = Self { workers: members };
        for member in 0..pool.workers.len() {
            pool.restart(member).await;
        }
        pool
    }

    /// Returns the workers.
    pub fn workers(&self) -> &[WorkerHandle] {
        &self.workers
    }

    /// Reserves a random unreserved worker.
    pub fn reserve(&self, rng: &SeededRng) -> Option<ReservedWorker> {
        self.reserve_by(rng, |_| 0)
    }

    /// Reserves the unreserved worker with the highest value of `most`. Breaks ties randomly.
    pub fn reserve_by(
        &self,
        rng: &SeededRng,
        most: impl Fn(&WorkerHandle) -> usize,
    ) -> Option<ReservedWorker> {
        let first = rng.index(self.workers.len());
        let all = self.workers.iter().enumerate();
        let mut all: Vec<_> = all.cycle().skip(first).take(self.workers.len()).collect();
        all.sort_by_key(|(_, it)| Reverse(most(it)));
        all.into_iter().find_map(|(member, it)| {
            let guard = Arc::clone(&it.reserved).try_lock_owned().ok()?;
            Some(ReservedWorker { worker: member, _guard: guard })
        })
    }

    /// Stops a process with SIGSTOP.
    pub async fn pause(&self, member: usize) {
        self.send_command(member, WorkerCommand::Pause).await;
    }

    /// Resumes a paused process.
    pub async fn resume(&self, member: usize) {
        self.send_command(member, WorkerCommand::Resume).await;
    }

    /// Kills a process with SIGKILL.
    pub async fn kill(&self, member: usize) {
        self.send_command(member, WorkerCommand::Kill).await;
    }

    /// Restarts a killed process.
    pub async fn restart(&self, member: usize) {
        self.send_command(member, WorkerCommand::Restart).await;
    }

    /// Makes all workers stop contending, then acquire every lock, and then shut down. A blocked
    /// lock becomes one of the [problems](Self::problems).
    pub async fn stop(&self) {
        for line in ["idle", "probe", "stop"] {
            let sent = (0..self.workers.len())
                .map(|member| self.send_command(member, move |done| WorkerCommand::Line(line, done)));
            futures_util::future::join_all(sent).await;
        }
    }

    async fn send_command(&self, member: usize, command: impl FnOnce(oneshot::Sender<()>) -> WorkerCommand) {
        let (done, obeyed) = oneshot::channel();
        let _ = self.workers[member].commands.send(command(done));
        // If the supervisor has exited, it has already reported why.
        let _ = obeyed.await;
    }

    /// Returns the workers' problems, excluding injected faults.
    pub fn problems(&self) -> Vec<String> {
        self.workers.iter().flat_map(|member| member.status.problems.lock().clone()).collect()
    }
}

impl WorkerHandle {
    /// Returns the sessions opened since the last restart.
    pub fn sessions(&self) -> Vec<String> {
        self.status.sessions.lock().clone()
    }

    /// Returns the current process ID.
    pub fn pid(&self) -> u32 {
        u32::try_from(self.status.pid.load(Ordering::Relaxed)).unwrap_or_default()
    }
}

/// The task that owns a process.
struct Supervisor {
    program: PathBuf,
    plan: WorkerPlan,
    status: Arc<WorkerStatus>,
    recorder: Recorder,
    worker: Option<Worker>,
    is_paused: bool,
    pending_line: Option<oneshot::Sender<()>>,
}

impl Supervisor {
    async fn run(mut self, mut commands: mpsc::UnboundedReceiver<WorkerCommand>) {
        loop {
            let listens = !self.is_paused;
            tokio::select! {
                command = commands.recv() => match command {
                    Some(command) => self.handle_command(command).await,
                    None => return,
                },
                line = next_output_line(&mut self.worker), if listens && self.worker.is_some() => match line {
                    Some(line) => self.handle_line(&line),
                    None => self.record_exit().await,
                },
            }
        }
    }

    async fn handle_command(&mut self, command: WorkerCommand) {
        let done = match command {
            WorkerCommand::Pause(done) => {
                if let Some(worker) = &self.worker {
                    // Record first, so the recorded pause covers the real pause.
                    self.recorder.record(EventKind::Paused { whom: self.name() });
                    worker.pause();
                    self.is_paused = true;
                }
                done
            }
            WorkerCommand::Resume(done) => {
                if let Some(worker) = self.worker.as_ref().filter(|_| self.is_paused) {
                    worker.resume();
                    self.recorder.record(EventKind::Resumed { whom: self.name() });
                    self.is_paused = false;
                }
                done
            }
            WorkerCommand::Kill(done) => {
                if let Some(mut worker) = self.worker.take() {
                    // On SQLite, a lock can change hands before we see the process exit, so record
                    // its death after its last step but before the kernel releases its files.
                    worker.pause();
                    self.recorder.record(EventKind::Killed { whom: self.name() });
                    worker.kill().await;
                    self.is_paused = false;
                }
                done
            }
            WorkerCommand::Restart(done) => {
                if self.worker.is_none() {
                    self.restart();
                }
                done
            }
            WorkerCommand::Line(line, done) => {
                match &mut self.worker {
                    Some(worker) => {
                        worker.send(line).await;
                        self.pending_line = Some(done);
                    }
                    None => drop(done),
                }
                return;
            }
        };

        let _ = done.send(());
    }

    fn name(&self) -> String {
        match self.status.incarnations.load(Ordering::Relaxed) {
            1 => self.plan.process.clone(),
            life => format!("{}.{life}", self.plan.process),
        }
    }

    fn restart(&mut self) {
        self.status.incarnations.fetch_add(1, Ordering::Relaxed);
        self.status.sessions.lock().clear();
        let plan = WorkerPlan { process: self.name(), ..self.plan.clone() };
        let plan = serde_json::to_string(&plan).expect("a plan is plain data");
        let worker = Worker::start(&self.program, [plan]);
        self.status.pid.store(worker.pid().unwrap_or_default().into(), Ordering::Relaxed);
        self.worker = Some(worker);
    }

    /// Records an unexpected exit: without a kill and before `done`.
    async fn record_exit(&mut self) {
        if let Some(mut worker) = self.worker.take() {
            let status = worker.wait().await;
            self.status.problems.lock().push(format!("{} exited unexpectedly with {status}", self.name()));
        }
        self.pending_line = None;
    }

    fn handle_line(&mut self, line: &str) {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("session", id) => self.status.sessions.lock().push(id.to_owned()),
            ("alive", _) => {}
            ("blocked", lock) => self.status.problems.lock().push(format!("{} {lock}", self.name())),
            (word @ ("ready" | "done"), _) => {
                if word == "done" {
                    self.worker = None;
                }
                if let Some(done) = self.pending_line.take() {
                    let _ = done.send(());
                }
            }
            _ => self
                .status
                .problems
                .lock()
                .push(format!("{} printed the unexpected line {line:?}", self.name())),
        }
    }
}

/// Returns the worker's next line. Heartbeats continue during a shutdown, so the shutdown has a
/// separate timeout.
async fn next_output_line(worker: &mut Option<Worker>) -> Option<String> {
    match worker {
        Some(worker) => worker.line().await,
        None => std::future::pending().await,
    }
}

/// Waits for the worker pool to stop.
///
/// # Errors
/// Fails after 90 seconds.
pub async fn wait_until_stopped(pool: &WorkerPool) -> Result<(), String> {
    let stop = tokio::time::timeout(SHUTDOWN_TIMEOUT, pool.stop());
    stop.await.map_err(|_| format!("the workers have not shut down within {SHUTDOWN_TIMEOUT:?}"))
}
