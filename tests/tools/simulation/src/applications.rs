//! Simulation of whole applications, with a check of their progress.
//!
//! Replicas run the programs of [`Application`] under a series of faults. The faults also affect
//! the application's own work. Three TTLs and a longest pause after the last fault, the application
//! must have no problem, and each replica must be healthy.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use async_trait::async_trait;
use leasehold_core::Coordinator;
use leasehold_core::backend::{BackendError, BackendErrorKind, Session};
use leasehold_memory::{Fault, MemoryBackend, MemoryService, Operation};
use leasehold_testkit::SeededRng;
use leasehold_testkit::hooks::{BackendHooks, HookedBackend};
use leasehold_testkit::recipes::application::{Application, TaskFault};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::run::simulation_runtime;

const TTL: Duration = Duration::from_secs(10);

/// The longest pause before work starts again.
const MAX_PAUSE: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
enum DeploymentFault {
    Cut,
    LostReplies,
    Outage,
    SlowLink,
    LatePassword,
    MissingPermissions,
    FullService,
    SlowLoad,
    ServiceRestart,
    DataLoss,
    ReplicaRestart,
    ReplicaCrash,
    DeletedEntries,
    Work(TaskFault),
}

/// Refuses each new session while the flag is set.
#[derive(Clone, Default)]
struct WrongPassword(Arc<AtomicBool>);

#[async_trait]
impl BackendHooks for WrongPassword {
    async fn on_session_opened(&self, _session: &Arc<dyn Session>) -> Result<(), BackendError> {
        match self.0.load(SeqCst) {
            true => Err(BackendError::new(BackendErrorKind::Unauthenticated, "wrong password")),
            false => Ok(()),
        }
    }
}

struct Replica {
    link: MemoryBackend,
    coordinator: Coordinator,
    task: JoinHandle<String>,
}

struct Deployment {
    rng: SeededRng,
    service: MemoryService,
    password: WrongPassword,
    application: Application,
    replicas: Vec<Replica>,
}

/// Simulates the application of `seed`. Without `--cfg tokio_unstable`, as in the build of the
/// mutants, the seed does not fix the order of the tasks.
///
/// # Errors
/// A description of the missing progress, and of the faults before.
pub fn run_application(seed: u64) -> Result<(), String> {
    use DeploymentFault::*;

    simulation_runtime(seed).block_on(async {
        let rng = SeededRng::new(seed);
        let service = MemoryService::with_tokio_time();
        let application = Application::new(rng.millis_in(1000..=3000));
        let count = 1 + rng.index(4);

        let kinds = [
            Cut,
            LostReplies,
            Outage,
            SlowLink,
            LatePassword,
            MissingPermissions,
            FullService,
            SlowLoad,
            ServiceRestart,
            DataLoss,
            ReplicaRestart,
            ReplicaCrash,
            DeletedEntries,
            Work(TaskFault::Fails),
            Work(TaskFault::Panics),
            Work(TaskFault::Returns),
            Work(TaskFault::Hangs),
            Work(TaskFault::IgnoresStop),
        ];
        let faults: Vec<_> = (0..rng.between(1, 5))
            .map(|_| (rng.pick(&kinds), rng.index(count), rng.millis(25_000)))
            .collect();

        let mut deployment = Deployment {
            rng,
            service,
            password: WrongPassword::default(),
            application,
            replicas: Vec::new(),
        };
        for number in 0..count {
            deployment.replicas.push(deployment.start(number).await);
        }

        for (fault, replica, time) in &faults {
            sleep(deployment.rng.millis(8_000)).await;
            deployment.inject(*fault, *replica, *time).await;
        }

        sleep(TTL * 3 + MAX_PAUSE).await;
        deployment.check().await.map_err(|problem| format!("{problem}, after {faults:?}"))
    })
}

impl Deployment {
    async fn connect(&self, link: MemoryBackend) -> Coordinator {
        let builder = Coordinator::builder(HookedBackend::new(link, self.password.clone()));
        let builder = builder.ttl(TTL).runtime(Handle::current()).random_source(self.rng.random_source());
        builder.connect().await.expect("no fault is active")
    }

    async fn start(&self, number: usize) -> Replica {
        let link = self.service.backend();
        let coordinator = self.connect(link.clone()).await;
        Replica {
            link,
            task: tokio::spawn(self.application.clone().run(number, coordinator.clone())),
            coordinator,
        }
    }

    /// Applies `fault` for `time`, while a job is due and the cache is empty.
    async fn inject(&mut self, fault: DeploymentFault, number: usize, time: Duration) {
        let service = &self.service;
        let replica = &self.replicas[number];
        self.application.begin_period(matches!(fault, DeploymentFault::SlowLoad));
        sleep(self.rng.millis(2_000)).await;

        let rng = SeededRng::new(self.rng.below(u64::MAX));
        match fault {
            DeploymentFault::Cut => replica.link.cut(),
            DeploymentFault::LostReplies => replica.link.cut_replies(),
            DeploymentFault::Outage => service.pause(),
            DeploymentFault::SlowLink => service.on_call(move |_| Fault::Delay(rng.millis(6_000))),
            DeploymentFault::LatePassword => {
                self.password.0.store(true, SeqCst);
                service.expire_sessions();
            }
            DeploymentFault::MissingPermissions => {
                let permille = rng.pick(&[300, 1000]);
                service.on_call(move |_| if rng.chance(permille) { Fault::Deny } else { Fault::None });
            }
            DeploymentFault::FullService => {
                service.on_call(|call| match call.operation {
                    Operation::Enqueue | Operation::Write => Fault::Refuse,
                    _ => Fault::None,
                });
                service.expire_sessions();
            }
            DeploymentFault::SlowLoad => {}
            DeploymentFault::DeletedEntries => {
                for path in Application::lock_paths() {
                    service.remove_queue(&path);
                }
            }
            DeploymentFault::Work(task_fault) => return self.inject_work_fault(task_fault, time).await,
            DeploymentFault::ServiceRestart => service.restart(),
            DeploymentFault::DataLoss => service.restart_without_data(),
            DeploymentFault::ReplicaRestart | DeploymentFault::ReplicaCrash => {
                if matches!(fault, DeploymentFault::ReplicaCrash) {
                    replica.link.cut();
                }
                replica.task.abort();
                self.replicas[number] = self.start(number).await;
                return;
            }
        }

        sleep(time).await;
        replica.link.heal();
        service.resume();
        service.clear_on_call();
        self.password.0.store(false, SeqCst);
    }

    async fn inject_work_fault(&self, task_fault: TaskFault, time: Duration) {
        let operator = self.connect(self.service.backend()).await;
        let ask = async || Application::ask_to_release(&operator).await.expect("no fault is active");

        self.application.set_task_fault(Some(task_fault));
        if task_fault == TaskFault::IgnoresStop {
            ask().await;
        }
        sleep(time).await;
        self.application.set_task_fault(None);

        // Only the application or an operator can tell hung work from slow work.
        if task_fault == TaskFault::Hangs {
            ask().await;
        }
    }

    async fn check(self) -> Result<(), String> {
        for Replica { coordinator, task, .. } in self.replicas {
            if task.is_finished() {
                return Err(task.await.unwrap_or_else(|panic| panic.to_string()));
            }
            if !coordinator.status().borrow().is_healthy() {
                return Err(format!("{:?}", coordinator.status().borrow()));
            }
        }
        self.application.problem().map_or(Ok(()), Err)
    }
}
