//! A worker, which runs its steps in sequence.

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::admin::Recipe;
use leasehold_core::backend::{KeyKind, Mode};
use leasehold_core::{Coordinator, ErrorKind, FencingToken, Held, RwLockWriteGuard};
use leasehold_history::{CANCELLED, Call, LockTarget, Outcome, acquiring};
use tokio::time::{sleep, timeout};

use crate::convergence::Wait;
use crate::process::{Connected, Incarnation, Process};
use crate::simulation::{MUTEXES, Simulation, path};
use crate::step::{AcquireStyle, HoldPlan, Step};

/// The permits of the semaphore.
const LIMIT: u32 = 3;

/// A worker within an incarnation of a process.
pub(crate) struct Actor {
    pub(crate) simulation: Arc<Simulation>,
    pub(crate) process: Arc<Process>,
    pub(crate) incarnation: Arc<Incarnation>,
    /// The worker's number in the plan. `index` is its number within the process.
    pub(crate) number: usize,
    pub(crate) index: usize,
}

/// Starts the workers of the current incarnation.
pub(crate) fn start_workers(simulation: &Arc<Simulation>, process: &Arc<Process>) {
    let incarnation = process.incarnation();
    let of_process = |(_, worker): &(usize, &crate::plan::WorkerPlan)| worker.process == process.number;
    for (index, (number, _)) in simulation.plan.workers.iter().enumerate().filter(of_process).enumerate() {
        let simulation = Arc::clone(simulation);
        let process = Arc::clone(process);
        let incarnation = Arc::clone(&incarnation);
        let gate = incarnation.pause_control.poll_hook();
        tokio::spawn(gate.wrap(Actor { simulation, process, incarnation, number, index }.run()));
    }
}

impl Actor {
    /// Runs the remaining steps.
    pub(crate) async fn run(self) {
        let plan = Arc::clone(&self.simulation.plan);
        let steps = &plan.workers[self.number].steps;
        loop {
            if self.incarnation.is_dead() {
                // Resumed after a new incarnation took over.
                return;
            }

            let next = self.process.position(self.index).begun;
            let Some(step) = steps.get(next) else {
                self.process.position(self.index).is_done = true;
                return self.simulation.progress.send_modify(|progress| *progress += 1);
            };

            let connected = self.incarnation.connected().await;
            self.log(format_args!("worker {} begins {step:?}", self.number));
            // A step interrupted by a crash is not repeated.
            self.process.position(self.index).begun = next + 1;
            self.run_step(&connected, step).await;

            self.log(format_args!("worker {} has ended {}", self.number, step.name()));
            self.simulation.log.count("steps");
            self.simulation.log.count(step.name());
            self.simulation.progress.send_modify(|progress| *progress += 1);
        }
    }

    async fn run_step(&self, Connected { coordinator, cohorts }: &Connected, step: &Step) {
        match step {
            Step::Mutex { name, limits, ask, hold } => {
                let mut mutex = coordinator.mutex(MUTEXES[*name]);
                if let Some((min, max)) = *limits {
                    mutex = mutex.min_hold(Duration::from_millis(min)).max_hold(Duration::from_millis(max));
                }
                let acquire = acquiring!(mutex.lock(), try_lock, try_lock_for);
                self.use_lock(mutex_target(*name), *ask, hold, acquire).await;
            }
            Step::Cohort { name, ask, hold } => {
                let mutex = &cohorts[*name];
                let acquire = acquiring!(mutex.lock(), try_lock, try_lock_for);
                self.use_lock(mutex_target(*name), *ask, hold, acquire).await;
            }
            Step::Read { ask, hold } => {
                let lock = coordinator.rw_lock("rw");
                let acquire = acquiring!(lock.read(), try_read, try_read_for);
                self.use_lock(lock_target(KeyKind::RwLock, "rw", Mode::Shared), *ask, hold, acquire).await;
            }
            Step::Write { ask, hold, downgrade } => {
                self.write_step(coordinator, *ask, hold, *downgrade).await
            }
            Step::Permits { count, ask, hold } => {
                let semaphore = coordinator.semaphore("s", LIMIT);
                let count = *count;
                let mode = Mode::Permits { count, limit: LIMIT, marked: false };
                let acquire =
                    acquiring!(semaphore.acquire_many(count), try_acquire_many, try_acquire_many_for);
                self.use_lock(lock_target(KeyKind::Semaphore, "s", mode), *ask, hold, acquire).await;
            }
            Step::Campaign { ask, hold, set_value } => {
                let election = coordinator.election("e").value("candidate");
                let target = lock_target(KeyKind::Election, "e", Mode::Exclusive);
                let acquire = acquiring!(election.campaign(), try_campaign, try_campaign_for);
                if let Some((op, leadership)) = self.acquire(&target, *ask, acquire).await {
                    if *set_value && let Err(error) = leadership.set_value("leader").await {
                        self.check_error(&error, &[ErrorKind::Lost]);
                    }
                    self.hold((op, leadership), &target, hold).await;
                }
            }
            Step::Multi { ask, hold } => self.multi_step(coordinator, *ask, hold).await,
            Step::Register(step) => self.register_step(coordinator, *step).await,
            Step::TakeCount => self.take_count_step(coordinator).await,
            Step::Count { amount, polls } => self.count_step(coordinator, *amount, *polls).await,
            Step::Barrier(step) => self.barrier_step(coordinator, *step).await,
            Step::Latch { wait, polls } => self.latch_step(coordinator, *wait, *polls).await,
            Step::Once { occurrence, work, polls } => {
                self.once_step(coordinator, *occurrence, *work, *polls).await;
            }
            Step::Join { stay, end, polls } => self.join_step(coordinator, *stay, *end, *polls).await,
            Step::Stay { time, polls } => self.persistent_membership_step(coordinator, *time, *polls).await,
            Step::Pass { max_wait, polls } => self.double_barrier_step(coordinator, *max_wait, *polls).await,
            Step::Admin { name, force } => self.admin_step(coordinator, *name, *force).await,
            Step::WatchLeader { time } => self.watch_leader_step(coordinator, *time).await,
        }
    }

    async fn write_step(
        &self,
        coordinator: &Coordinator,
        ask: AcquireStyle,
        hold: &HoldPlan,
        downgrade: bool,
    ) {
        let lock = coordinator.rw_lock("rw");
        let mut target = lock_target(KeyKind::RwLock, "rw", Mode::Exclusive);
        let acquire = acquiring!(lock.write(), try_write, try_write_for);
        let Some((op, guard)) = self.acquire::<RwLockWriteGuard>(&target, ask, acquire).await else { return };

        let held = guard.held();
        self.work(&held, &target, &hold.work).await;
        if !downgrade {
            return self.end((op, guard), &target, hold.end).await;
        }

        // Readers may be granted as soon as the request is sent.
        self.simulation.exclusion.downgraded(&target.path, self.simulation.ledger.token(&held));
        target.mode = Mode::Shared;
        match self.recorder().downgrade(op, guard).await {
            Ok(guard) => {
                self.simulation.log.count("downgrades");
                self.hold((op, guard), &target, hold).await;
            }
            Err(error) => self.check_error(&error, &[ErrorKind::Lost]),
        }
    }

    async fn multi_step(&self, coordinator: &Coordinator, ask: AcquireStyle, hold: &HoldPlan) {
        let mutex = |name: usize| coordinator.mutex(MUTEXES[name]);
        let multi = leasehold_core::composite::MultiLock::new().member("it", mutex(1)).member("it", mutex(0));
        let places = [mutex_target(0), mutex_target(1)];
        let only_if_free = matches!(ask, AcquireStyle::Try);
        let ops = places.each_ref().map(|target| self.recorder().invoke_acquire(target, only_if_free));

        let acquire = acquiring!(multi.lock(), try_lock, try_lock_for);
        let guard = match self.request_lock(ask, acquire).await {
            None => return ops.iter().for_each(|op| self.recorder().info(*op, CANCELLED)),
            Some(Err(error)) => {
                ops.iter().for_each(|op| self.recorder().fail(*op, format!("{:?}", error.kind())));
                // A non-blocking attempt does not reacquire a lost member.
                return self.check_error(&error, &[ErrorKind::Unavailable, ErrorKind::Lost]);
            }
            Some(Ok(None)) => return ops.iter().for_each(|op| self.recorder().busy(*op, only_if_free)),
            Some(Ok(Some(guard))) => guard,
        };

        let members: Vec<Held> = guard.held().members().iter().filter_map(|member| member.held()).collect();
        for ((held, target), op) in std::iter::zip(&members, &places).zip(ops) {
            self.granted(op, target, held);
        }

        for (held, target) in std::iter::zip(&members, &places) {
            if guard.held().is_held() {
                self.work(held, target, &hold.work).await;
            }
        }

        let releases = ops.map(|hold| self.recorder().invoke(Call::Release { hold }));
        let released = guard.release().await;
        for op in releases {
            match &released {
                Ok(()) => self.recorder().ok(op, Outcome::Done),
                Err(_) => self.recorder().info(op, "Unknown"),
            }
        }
    }

    async fn admin_step(&self, coordinator: &Coordinator, name: usize, force: bool) {
        let admin = coordinator.admin().grace(Duration::ZERO);
        let name = MUTEXES[name];
        let done = if force {
            let released = admin.force_release(Recipe::Mutex, name, "the simulation").await;
            released.map(|released| format!("{released:?}"))
        } else {
            let asked = admin.ask_to_release(Recipe::Mutex, name, "the simulation").await;
            asked.map(|asked| format!("asked: {asked}"))
        };
        match done {
            Ok(done) => self.log(format_args!("{done}")),
            Err(error) => self.check_error(&error, &[ErrorKind::Unavailable, ErrorKind::Indeterminate]),
        }
    }

    async fn watch_leader_step(&self, coordinator: &Coordinator, time: u64) {
        let election = coordinator.election("e");
        let mut states = match election.watch() {
            Ok(states) => states,
            Err(error) => return self.check_error(&error, &[]),
        };

        let path = path(KeyKind::Election, "e");
        let mut last = None;
        let watched = async {
            let mut _wait = self.waits(Wait::Leader { path: path.clone(), shown: None });
            while let Some(leader) = states.next().await {
                let token = leader.map(|leader| leader.fencing_token());
                self.log(format_args!("sees leader {token:?}"));
                _wait =
                    self.waits(Wait::Leader { path: path.clone(), shown: token.map(FencingToken::order) });

                let Some(token) = token else { continue };
                if let Some(before) = last.replace(token)
                    && token < before
                    && !self.simulation.ledger.is_order_set_back(&path, before.order(), token.order())
                {
                    self.violated("S3", format_args!("leader {token:?} was shown after {before:?}"));
                }
            }
        };

        let _ = timeout(Duration::from_millis(time), watched).await;
        sleep(Duration::ZERO).await;
    }
}

fn mutex_target(name: usize) -> LockTarget {
    lock_target(KeyKind::Mutex, MUTEXES[name], Mode::Exclusive)
}

pub(crate) fn lock_target(kind: KeyKind, name: &str, mode: Mode) -> LockTarget {
    LockTarget { path: path(kind, name).to_string(), mode }
}
