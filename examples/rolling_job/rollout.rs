//! The supervisor, which starts, serves and stops the workers.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::time::{Duration, Instant};

use leasehold::{Admin, Coordinator, FencingToken, Recipe};
use leasehold_examples::child_process::ChildProcess;
use leasehold_examples::lines::{LineChannel, Message};
use leasehold_examples::node_thread::NodeThread;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::log::TickLog;
use crate::worker::{self, Job};

/// The time between reads of the queue.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A worker's process, or its thread for the memory service.
enum WorkerHandle {
    Process(ChildProcess),
    Thread { node: NodeThread, tell: UnboundedSender<String>, stop: Option<oneshot::Sender<()>> },
}

pub(crate) struct Worker {
    pub(crate) name: String,
    handle: Option<WorkerHandle>,
    pub(crate) current_tick: Option<u64>,
    /// The last completed tick, and the time when it was logged.
    pub(crate) done: Option<(u64, Instant)>,
}

impl Worker {
    /// Returns `true` if the worker has exited or was killed.
    pub(crate) fn has_exited(&self) -> bool {
        self.handle.is_none()
    }
}

pub(crate) struct Rollout {
    job: Job,
    admin: Admin,
    message_sender: UnboundedSender<Message>,
    messages: UnboundedReceiver<Message>,
    pub(crate) workers: Vec<Worker>,
    /// The leader's number and the start of its leadership.
    pub(crate) leader: Option<(usize, Instant)>,
    pub(crate) log: TickLog,
    /// The number of starts of each tick.
    pub(crate) begun: BTreeMap<u64, u32>,
}

impl Rollout {
    pub(crate) fn new(job: Job, coordinator: &Coordinator) -> Self {
        let (supervisor, said) = unbounded_channel();
        let (admin, log) = (coordinator.admin(), TickLog::new());
        Self {
            job,
            admin,
            message_sender: supervisor,
            messages: said,
            workers: Vec::new(),
            leader: None,
            log,
            begun: BTreeMap::new(),
        }
    }

    /// Starts a worker, waits until it is a candidate, and returns its number.
    pub(crate) async fn start(&mut self, name: &str) -> Result<usize, Box<dyn Error>> {
        let (number, job, supervisor) = (self.workers.len(), self.job.clone(), self.message_sender.clone());
        let (name, body) = if job.url.starts_with("memory:") {
            let (tell, line) = LineChannel::in_process(number, supervisor);
            let (stop, stopped) = oneshot::channel();
            let builder = job.builder()?;
            let node = NodeThread::start(format!("worker-{number}"), async move |runtime| {
                worker::work(job, builder.runtime(runtime), stopped, line).await;
            })?;
            (format!("worker {name} (a thread)"), WorkerHandle::Thread { node, tell, stop: Some(stop) })
        } else {
            let process = ChildProcess::start(number, &job.arguments(), supervisor)?;
            (format!("worker {name} (process {})", process.id()), WorkerHandle::Process(process))
        };
        self.workers.push(Worker { name, handle: Some(body), current_tick: None, done: None });
        let wanted = self.workers.iter().filter(|worker| !worker.has_exited()).count();
        while self.admin.contenders(Recipe::Election, &self.job.election).await?.len() != wanted {
            if let Ok(heard) = timeout(POLL_INTERVAL, self.run_until(|_| false)).await {
                heard?;
            }
        }
        Ok(number)
    }

    /// Handles the workers' messages until the condition is true.
    pub(crate) async fn run_until(&mut self, so: impl Fn(&Self) -> bool) -> Result<(), Box<dyn Error>> {
        while !so(self) {
            let said = self.messages.recv().await.ok_or("all workers have exited")?;
            self.handle_message(said)?;
        }
        Ok(())
    }

    fn handle_message(&mut self, Message { sender: by, at, line }: Message) -> Result<(), Box<dyn Error>> {
        let worker = &mut self.workers[by];
        // Drop messages that were in flight when the worker was killed.
        let Some(body) = &mut worker.handle else { return Ok(()) };
        let words: Vec<_> = line.split(' ').collect();
        match words.as_slice() {
            ["leads", _] => self.leader = Some((by, at)),
            ["begins", tick] => {
                let tick = tick.parse()?;
                worker.current_tick = Some(tick);
                *self.begun.entry(tick).or_default() += 1;
            }
            ["next", token] => match self.log.next(token.parse()?) {
                Ok((tick, due)) => body.send_line(format!("{token} {tick} {}", due.as_millis()))?,
                Err(_stale) => body.send_line(format!("{token} stale"))?,
            },
            ["done", token, tick] => {
                let (number, tick): (FencingToken, u64) = (token.parse()?, tick.parse()?);
                worker.current_tick = None;
                match self.log.done(number, tick) {
                    Ok(()) => {
                        worker.done = Some((tick, Instant::now()));
                        body.send_line(format!("{token} logged"))?;
                    }
                    Err(_stale) => body.send_line(format!("{token} stale"))?,
                }
            }
            ["ended"] => {
                body.join()?;
                worker.handle = None;
            }
            _ => return Err(format!("{} says {line:?}", worker.name).into()),
        }
        Ok(())
    }

    /// Asks a worker to end.
    pub(crate) fn terminate(&mut self, worker: usize) -> io::Result<()> {
        match &mut self.workers[worker].handle {
            Some(WorkerHandle::Process(process)) => process.terminate(),
            Some(WorkerHandle::Thread { stop, .. }) => {
                let gone = || io::Error::other("the worker has already stopped");
                stop.take().ok_or_else(gone)?.send(()).map_err(|()| gone())
            }
            None => Ok(()),
        }
    }

    /// Ends a worker without asking, as `kill -9` does.
    pub(crate) fn kill(&mut self, worker: usize) -> io::Result<()> {
        match self.workers[worker].handle.take() {
            Some(WorkerHandle::Process(mut process)) => {
                process.kill()?;
                process.wait().map(drop)
            }
            Some(WorkerHandle::Thread { node, .. }) => node.kill(),
            None => Ok(()),
        }
    }
}

impl WorkerHandle {
    fn send_line(&mut self, line: String) -> io::Result<()> {
        match self {
            WorkerHandle::Process(process) => process.send_line(&line),
            WorkerHandle::Thread { tell, .. } => tell.send(line).map_err(io::Error::other),
        }
    }

    /// Reaps a worker that has reported `ended`.
    fn join(&mut self) -> io::Result<()> {
        let WorkerHandle::Process(process) = self else { return Ok(()) };
        let status = process.wait()?;
        if status.success() { Ok(()) } else { Err(io::Error::other(status.to_string())) }
    }
}
