//! The worker processes of a run, each with its ways to the servers.
//!
//! # Implementation
//!
//! A task owns each process: it reads what that says and does to it what it is asked for, one thing after the other. Nobody else disturbs a
//! process while a fault has it [reserved](WorkerPool::reserve).

use std::cmp::Reverse;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use leasehold_core::sync::Mutex;
use leasehold_history::{EventKind, Recorder};
use leasehold_testkit::process::Worker;
use leasehold_testkit::proxy::Proxy;
use tokio::sync::{OwnedMutexGuard, mpsc, oneshot};

use crate::seeded_rng::SeededRng;
use crate::worker::WorkerPlan;

/// How long a worker may take to let go of everything and say so.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);

/// All worker processes.
#[derive(Debug)]
pub struct WorkerPool {
    workers: Vec<WorkerHandle>,
}

/// One worker process, over all of its lives.
#[derive(Debug)]
pub struct WorkerHandle {
    /// Its ways to the servers.
    pub proxies: Vec<Proxy>,
    commands: mpsc::UnboundedSender<WorkerCommand>,
    status: Arc<WorkerStatus>,
    reserved: Arc<tokio::sync::Mutex<()>>,
}

/// What is known of a process without asking it.
#[derive(Debug, Default)]
struct WorkerStatus {
    sessions: Mutex<Vec<String>>,
    rounds: AtomicU64,
    /// Of the lives before this one.
    earlier_rounds: AtomicU64,
    lives: AtomicUsize,
    pid: AtomicU64,
    problems: Mutex<Vec<String>>,
}

#[derive(Debug)]
enum WorkerCommand {
    Pause(oneshot::Sender<()>),
    Resume(oneshot::Sender<()>),
    Kill(oneshot::Sender<()>),
    Restart(oneshot::Sender<()>),
    Stop(oneshot::Sender<()>),
}

/// A process that is one fault's alone.
#[derive(Debug)]
pub struct ReservedWorker {
    /// Its number.
    pub worker: usize,
    _guard: OwnedMutexGuard<()>,
}

impl WorkerPool {
    /// Starts a process for each plan, with proxies for the servers at `upstreams`. A plan names a process and its history; the endpoints are put
    /// in here.
    pub async fn start(
        program: PathBuf,
        plans: Vec<WorkerPlan>,
        upstreams: &[String],
        recorder: &Recorder,
    ) -> Self {
        let mut members = Vec::new();
        for mut plan in plans {
            let mut proxies = Vec::new();
            for upstream in upstreams {
                proxies.push(Proxy::start(upstream).await);
            }
            plan.endpoints = proxies.iter().map(Proxy::endpoint).collect();
            let status = Arc::new(WorkerStatus::default());
            let (commands, given) = mpsc::unbounded_channel();
            let supervisor = Supervisor {
                program: program.clone(),
                plan,
                status: Arc::clone(&status),
                recorder: recorder.clone(),
                worker: None,
                is_paused: false,
                stopping: None,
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

    /// The processes.
    pub fn workers(&self) -> &[WorkerHandle] {
        &self.workers
    }

    /// One that no fault has, for one fault alone.
    pub fn reserve(&self, rng: &mut SeededRng) -> Option<ReservedWorker> {
        self.reserve_by(rng, |_| 0)
    }

    /// The one that no fault has of which this is the most; of equal ones any.
    pub fn reserve_by(
        &self,
        rng: &mut SeededRng,
        most: impl Fn(&WorkerHandle) -> usize,
    ) -> Option<ReservedWorker> {
        let first = rng.below(self.workers.len());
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

    /// Lets it go on.
    pub async fn resume(&self, member: usize) {
        self.send_command(member, WorkerCommand::Resume).await;
    }

    /// Kills it with SIGKILL.
    pub async fn kill(&self, member: usize) {
        self.send_command(member, WorkerCommand::Kill).await;
    }

    /// Gives it another life.
    pub async fn restart(&self, member: usize) {
        self.send_command(member, WorkerCommand::Restart).await;
    }

    /// Has all of them let go of everything and shut down.
    pub async fn stop(&self) {
        let mut stopped = Vec::new();
        for member in &self.workers {
            let (done, stop) = oneshot::channel();
            let _ = member.commands.send(WorkerCommand::Stop(done));
            stopped.push(stop);
        }
        for stop in stopped {
            let _ = stop.await;
        }
    }

    async fn send_command(&self, member: usize, command: impl FnOnce(oneshot::Sender<()>) -> WorkerCommand) {
        let (done, obeyed) = oneshot::channel();
        let _ = self.workers[member].commands.send(command(done));
        // A task that has ended has said why.
        let _ = obeyed.await;
    }

    /// What went wrong with processes, apart from what was done to them.
    pub fn problems(&self) -> Vec<String> {
        self.workers.iter().flat_map(|member| member.status.problems.lock().clone()).collect()
    }

    /// The rounds that all tasks have ended.
    pub fn rounds(&self) -> u64 {
        self.workers.iter().map(WorkerHandle::rounds).sum()
    }
}

impl WorkerHandle {
    /// The sessions that this life has opened.
    pub fn sessions(&self) -> Vec<String> {
        self.status.sessions.lock().clone()
    }

    /// The process id of this life.
    pub fn pid(&self) -> u32 {
        u32::try_from(self.status.pid.load(Ordering::Relaxed)).unwrap_or_default()
    }

    fn rounds(&self) -> u64 {
        self.status.rounds.load(Ordering::Relaxed) + self.status.earlier_rounds.load(Ordering::Relaxed)
    }
}

/// Owns one process.
struct Supervisor {
    program: PathBuf,
    plan: WorkerPlan,
    status: Arc<WorkerStatus>,
    recorder: Recorder,
    worker: Option<Worker>,
    is_paused: bool,
    stopping: Option<oneshot::Sender<()>>,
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
                    // Before it stops: from now on it may not act.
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
                    worker.kill().await;
                    self.recorder.record(EventKind::Killed { whom: self.name() });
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
            WorkerCommand::Stop(done) => {
                match &mut self.worker {
                    Some(worker) => {
                        worker.send("stop").await;
                        self.stopping = Some(done);
                    }
                    None => drop(done),
                }
                return;
            }
        };
        let _ = done.send(());
    }

    fn name(&self) -> String {
        match self.status.lives.load(Ordering::Relaxed) {
            1 => self.plan.process.clone(),
            life => format!("{}.{life}", self.plan.process),
        }
    }

    fn restart(&mut self) {
        self.status.lives.fetch_add(1, Ordering::Relaxed);
        let rounds = self.status.rounds.swap(0, Ordering::Relaxed);
        self.status.earlier_rounds.fetch_add(rounds, Ordering::Relaxed);
        self.status.sessions.lock().clear();
        let plan = WorkerPlan { process: self.name(), ..self.plan.clone() };
        let plan = serde_json::to_string(&plan).expect("a plan is plain data");
        let worker = Worker::start(&self.program, [plan]);
        self.status.pid.store(worker.pid().unwrap_or_default().into(), Ordering::Relaxed);
        self.worker = Some(worker);
    }

    /// Records the end of a process that was not killed, and has not said that it is done.
    async fn record_exit(&mut self) {
        if let Some(mut worker) = self.worker.take() {
            let status = worker.wait().await;
            self.status.problems.lock().push(format!("{} ended by itself, with {status}", self.name()));
        }
        self.stopping = None;
    }

    fn handle_line(&mut self, line: &str) {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("session", id) => self.status.sessions.lock().push(id.to_owned()),
            ("alive", rounds) => self.status.rounds.store(rounds.parse().unwrap_or(0), Ordering::Relaxed),
            ("done", _) => {
                self.worker = None;
                if let Some(stopping) = self.stopping.take() {
                    let _ = stopping.send(());
                }
            }
            _ => self.status.problems.lock().push(format!("{} says {line:?}", self.name())),
        }
    }
}

/// The next line of a worker. One that lets go of everything has a while for it, though it says that it is alive all the time.
async fn next_output_line(worker: &mut Option<Worker>) -> Option<String> {
    match worker {
        Some(worker) => worker.line().await,
        None => std::future::pending().await,
    }
}

/// Waits for the worker pool to stop.
///
/// # Errors
/// If it does not within a minute.
pub async fn wait_until_stopped(pool: &WorkerPool) -> Result<(), String> {
    let stop = tokio::time::timeout(SHUTDOWN_TIMEOUT, pool.stop());
    stop.await.map_err(|_| format!("the workers have not shut down within {SHUTDOWN_TIMEOUT:?}"))
}
