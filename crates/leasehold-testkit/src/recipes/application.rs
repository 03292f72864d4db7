//! The conformance suite that checks that a whole application recovers from faults.
//!
//! Each replica of the application runs several of the guide's examples: a leader loop, a
//! partition, a schedule, a busy cache whose callers have a request timeout, and a persistent group
//! member with watchers on its group.

use std::collections::BTreeMap;
use std::future::pending;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select_all;
use futures::{FutureExt, StreamExt};
use leasehold_core::admin::Recipe;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{KeyKind, KeyPath};
use leasehold_core::config::Namespace;
use leasehold_core::{BoxError, Coordinator, Error, Held};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::table;
use crate::fixture::{Fixture, TEST_TIMEOUT, wait_until};

table! {
    work_resumes_after_outages [90]
}

const LEADER: &str = "scheduler";
const GROUP: &str = "indexers";
const ITEMS: [&str; 3] = ["item a", "item b", "item c"];

/// An application with several replicas, and a record of its progress. Clones share the record.
#[derive(Debug, Clone)]
pub struct Application {
    request_timeout: Duration,
    state: Arc<Mutex<State>>,
}

/// A way in which the application's tasks can misbehave. It affects both the leader's task and the
/// tasks that process partition items.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskFault {
    /// The task returns an error.
    Fails,
    /// The task panics.
    Panics,
    /// The task returns `Ok` without being asked to stop.
    Returns,
    /// The task hangs forever and ignores its cancellation token.
    Hangs,
    /// The task keeps working but ignores its cancellation token.
    IgnoresStop,
}

/// One run of the leader's task or an item's task.
#[derive(Debug)]
struct Worker {
    role: String,
    held: Held,
    /// The period of the latest write.
    wrote_in: Option<u64>,
}

#[derive(Debug, Default)]
struct State {
    /// All runs so far.
    workers: Vec<Worker>,
    task_fault: Option<TaskFault>,
    warnings: usize,
    /// The number of the due occurrence, and of the valid cached value.
    period: u64,
    is_next_load_slow: bool,
    cached: Option<u64>,
    replicas: BTreeMap<usize, Progress>,
}

/// The latest results of a replica.
#[derive(Debug, Default, PartialEq, Eq)]
struct Progress {
    recorded: Option<u64>,
    served: Option<u64>,
    members: usize,
}

impl Application {
    /// Creates an application in which each replica receives four requests per `request_timeout`.
    /// Loading a value into the cache or running a job takes half of `request_timeout`.
    pub fn new(request_timeout: Duration) -> Self {
        Self { request_timeout, state: Arc::default() }
    }

    /// Makes the scheduled job due again and expires the cached value. If `is_slow` is set, the
    /// next attempt to load that value never returns.
    pub fn begin_period(&self, is_slow: bool) {
        let mut state = self.state.lock();
        state.period += 1;
        state.is_next_load_slow = is_slow;
    }

    /// Sets how the tasks misbehave. Each task picks up the change at its next step.
    pub fn set_task_fault(&self, task_fault: Option<TaskFault>) {
        self.state.lock().task_fault = task_fault;
    }

    /// Returns the queue paths for the election and for each partition item, in the default
    /// namespace.
    pub fn lock_paths() -> Vec<KeyPath> {
        let path = |kind, name: &str| KeyPath::new(&Namespace::default(), kind, name).expect("a valid name");
        let items = ITEMS.iter().map(|item| path(KeyKind::Partition, &format!("{GROUP}/{item}")));
        items.chain([path(KeyKind::Election, LEADER)]).collect()
    }

    /// Asks the leader and the owners of all partition items to release their locks, as an operator
    /// would.
    ///
    /// # Errors
    /// Returns an error if a request fails.
    pub async fn ask_to_release(coordinator: &Coordinator) -> Result<(), Error> {
        coordinator.admin().ask_to_release(Recipe::Election, LEADER, "operator").await?;
        for item in ITEMS {
            coordinator
                .admin()
                .ask_to_release(Recipe::Partition, format!("{GROUP}/{item}"), "operator")
                .await?;
        }
        Ok(())
    }

    /// Returns how many times a task has stopped after being warned that its lock was about to
    /// expire.
    pub fn warnings(&self) -> usize {
        self.state.lock().warnings
    }

    /// If part of the application has failed to make progress, returns a description of the
    /// problem.
    pub fn problem(&self) -> Option<String> {
        let State { workers, period, replicas, .. } = &*self.state.lock();
        for role in ITEMS.into_iter().chain([LEADER]) {
            let holders = workers.iter().filter(|worker| worker.role == role && worker.held.is_held());
            let writes: Vec<_> = holders.map(|worker| worker.wrote_in).collect();
            if writes != [Some(*period)] {
                return Some(format!("the workers of {role} wrote in {writes:?}, in period {period}"));
            }
        }
        let expected = Progress { recorded: Some(*period), served: Some(*period), members: replicas.len() };
        let late = replicas.iter().find(|(_, progress)| **progress != expected);
        late.map(|(replica, progress)| format!("replica {replica} has {progress:?} in period {period}"))
    }

    /// Runs the given replica. If one of its loops exits, this method returns a description of what
    /// happened.
    pub async fn run(self, replica: usize, coordinator: Coordinator) -> String {
        self.update(replica, |progress| *progress = Progress::default());
        let grace = self.request_timeout * 2;
        let settings = coordinator.register("settings").watch().expect("a valid name");

        let election = coordinator.election(LEADER).grace(grace);
        let led = election.lead(pending::<()>(), async |held| self.work(&coordinator, LEADER, &held).await);

        let partition = coordinator.group(GROUP).partition(ITEMS).expect("valid names").grace(grace);
        let application = self.clone();
        let of_items = coordinator.clone();
        let indexed = partition
            .run(pending::<()>(), async move |item| application.work(&of_items, item.item(), &item).await);

        let loops = [
            led.map(|end| format!("the leader loop has ended: {end:?}")).boxed(),
            indexed.map(|end| format!("the partition has ended: {end:?}")).boxed(),
            self.run_member(replica, &coordinator)
                .map(|end| format!("the member has ended: {end:?}"))
                .boxed(),
            settings.collect().map(|seen: Vec<_>| format!("the watch has ended: {seen:?}")).boxed(),
            self.run_schedule(replica, &coordinator).boxed(),
            self.serve(replica, &coordinator).boxed(),
        ];
        select_all(loops).await.0
    }

    fn update(&self, replica: usize, change: impl FnOnce(&mut Progress)) {
        change(self.state.lock().replicas.entry(replica).or_default());
    }

    async fn work(&self, coordinator: &Coordinator, role: &str, held: &Held) -> Result<(), BoxError> {
        let worker = Worker { role: role.to_owned(), held: held.clone(), wrote_in: None };
        self.state.lock().workers.push(worker);

        tokio::select! {
            biased;
            () = held.expiring(Duration::MAX) => {
                self.state.lock().warnings += 1;
                Err("the lock is about to expire".into())
            }
            ended = self.write_positions(coordinator, role, held) => ended,
        }
    }

    /// Saves a position in each step. Any error ends the run.
    async fn write_positions(
        &self,
        coordinator: &Coordinator,
        role: &str,
        held: &Held,
    ) -> Result<(), BoxError> {
        let position = coordinator.register(role);
        loop {
            let task_fault = self.state.lock().task_fault;
            match task_fault {
                Some(TaskFault::Fails) => return Err("the database did not answer".into()),
                Some(TaskFault::Panics) => resume_unwind(Box::new("a bug")),
                Some(TaskFault::Returns) => return Ok(()),
                Some(TaskFault::Hangs) => pending().await,
                Some(TaskFault::IgnoresStop) => {}
                None => held.check_stop()?,
            }

            let period = self.state.lock().period;
            position.write_held(held, period.to_string()).await?;
            for worker in &mut self.state.lock().workers {
                if worker.held.attempt() == held.attempt() {
                    worker.wrote_in = Some(period);
                }
            }
            sleep(self.request_timeout / 2).await;
        }
    }

    async fn run_member(&self, replica: usize, coordinator: &Coordinator) -> Result<(), Error> {
        let group = coordinator.group("servers");
        let watching = group.watch()?.for_each(|members| {
            self.update(replica, |progress| progress.members = members.len());
            std::future::ready(())
        });
        let membership = group.join_persistent("address").await?;
        tokio::select! {
            cause = membership.ended() => Err(cause),
            () = watching => Ok(()),
        }
    }

    async fn run_schedule(&self, replica: usize, coordinator: &Coordinator) -> String {
        loop {
            let period = self.state.lock().period;
            let job = coordinator.once("report").occurrence(period.to_string());
            if job.run(|_| sleep(self.request_timeout / 2).map(Ok::<_, ()>)).await.is_ok() {
                self.update(replica, |progress| progress.recorded = Some(period));
            }
            sleep(self.request_timeout).await;
        }
    }

    async fn serve(&self, replica: usize, coordinator: &Coordinator) -> String {
        let mut requests = JoinSet::new();
        loop {
            requests.spawn(timeout(self.request_timeout, self.clone().request(replica, coordinator.clone())));
            while requests.try_join_next().is_some() {}
            sleep(self.request_timeout / 4).await;
        }
    }

    async fn request(self, replica: usize, coordinator: Coordinator) {
        let cache = self.state.clone();
        let Self { request_timeout, state } = self.clone();
        let lookup = async move || {
            let state = cache.lock();
            Ok::<_, ()>(state.cached.filter(|cached| *cached == state.period))
        };
        let load = async move |_| {
            if std::mem::take(&mut state.lock().is_next_load_slow) {
                pending::<()>().await;
            }
            sleep(request_timeout / 2).await;
            let State { period, cached, .. } = &mut *state.lock();
            Ok(*cached.insert(*period))
        };
        if let Ok(Ok(value)) = coordinator.single_flight("page").get_or_load(lookup, load).await {
            self.update(replica, |progress| progress.served = progress.served.max(Some(value)));
        }
    }
}

/// Runs a replica on each coordinator and asserts that the application makes progress before and
/// after `faults`.
pub(crate) async fn assert_resumes(coordinators: &[Coordinator], faults: impl AsyncFnOnce(&Application)) {
    let application = Application::new(Duration::from_secs(1));
    let replicas = coordinators
        .iter()
        .enumerate()
        .map(|(at, coordinator)| application.clone().run(at, coordinator.clone()).boxed());

    let wait_for_progress = async || {
        let deadline = Instant::now() + TEST_TIMEOUT;
        while let Some(problem) = application.problem() {
            assert!(Instant::now() < deadline, "{problem}");
            sleep(Duration::from_millis(50)).await;
        }
    };

    let script = async {
        wait_for_progress().await;
        faults(&application).await;
        application.begin_period(true);
        wait_for_progress().await;
        wait_until("all are healthy", async || {
            coordinators.iter().all(|coordinator| coordinator.status().borrow().is_healthy())
        })
        .await;
    };

    tokio::select! {
        (ended, ..) = select_all(replicas) => panic!("{ended}"),
        () = script => {}
    }
}

async fn work_resumes_after_outages(fixture: Fixture) {
    let fixture = fixture.with_expiry();
    let coordinators = [fixture.coordinator().await, fixture.coordinator().await];
    let have_no_session =
        || coordinators.iter().all(|coordinator| coordinator.status().borrow().session.is_none());
    // The first outage ends at the early warning, and the second after the TTL.
    assert_resumes(&coordinators, async |application| {
        fixture.service.cut().await;
        wait_until("the work is warned", async || application.warnings() > 0 || have_no_session()).await;
        fixture.service.heal().await;
    })
    .await;
    assert_resumes(&coordinators, async |_| {
        fixture.service.cut().await;
        wait_until("the sessions are lost", async || have_no_session()).await;
        fixture.service.heal().await;
    })
    .await;
}
