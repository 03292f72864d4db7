//! The worker process: acquires locks, accesses the resource and releases the locks, until stopped.
//!
//! # Input lines
//!
//! A run ends with these commands, in this order:
//!
//! 1. `idle`: stop contending, but keep the sessions.
//! 2. `probe`: acquire and release every lock with every session.
//! 3. `stop`: shut down.
//!
//! # Output lines
//!
//! - `session <id>`: the worker opened a session.
//! - `alive`: printed every second.
//! - `blocked <text>`: during `probe`, a lock could not be acquired.
//! - `ready`: `idle` or `probe` is complete.
//! - `done`: after `stop`, the worker released everything and shut down. The process exits when
//!   standard input closes.

mod access;
mod holder;
mod long_holds;
mod plan;
mod probe;
mod recording;
mod rounds;

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use leasehold::kubernetes::{KubernetesBackend, KubernetesConfig};
use leasehold::sqlite::SqliteBackend;
use leasehold_core::Coordinator;
use leasehold_core::backend::{Clock, LockBackend};
use leasehold_core::config::{HolderInfo, Host, Namespace};
use leasehold_etcd::{EtcdBackend, EtcdConfig};
use leasehold_history::{EventKind, Recorder};
use leasehold_postgres::{PostgresBackend, PostgresConfig};
use leasehold_redis::{RedisBackend, RedisConfig};
use leasehold_testkit::SeededRng;
use leasehold_testkit::hooks::HookedBackend;
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

pub(crate) use long_holds::LONG_HOLDS;
pub use plan::{Recipe, WorkerPlan};
pub(crate) use recording::CLOSED;

use crate::resource::ResourceClient;
use crate::service::ServiceKind;
use holder::Actor;
use recording::{SessionRecorder, Sessions};

/// The time allowed to release everything after the last fault.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(20);

/// Runs the plan until `stop` arrives on standard input.
///
/// # Errors
/// Fails if the startup, a task or the shutdown fails.
pub async fn run(plan: WorkerPlan) -> Result<(), Box<dyn Error>> {
    let recorder = Recorder::to_file(&plan.process, Clock::system(), &plan.history)?;
    record_panics(recorder.clone());

    let plan = Arc::new(plan);
    let (stop, stopping) = watch::channel(false);
    let new_actor = async |name: String, coordinator: &Coordinator, sessions: &Arc<Sessions>| {
        Io::Ok(Actor {
            rng: SeededRng::for_actor(plan.seed, &format!("{} {name}", plan.process)),
            plan: Arc::clone(&plan),
            recorder: recorder.clone(),
            coordinator: coordinator.clone(),
            sessions: Arc::clone(sessions),
            resource: ResourceClient::connect(&plan.resource).await?,
            stopping: stopping.clone(),
        })
    };

    let mut coordinators = Vec::new();
    let mut tasks = JoinSet::new();
    for session in 0..plan.sessions {
        let (coordinator, watched) = connect(&plan, session, &recorder)?;
        for task in 0..plan.tasks {
            let actor = new_actor(format!("{session} {task}"), &coordinator, &watched).await?;
            tasks.spawn(actor.run());
        }
        coordinators.push(coordinator);
    }

    if let Some(permits) = plan.long_hold_permits {
        for (server, endpoint) in plan.endpoints.iter().enumerate() {
            let pinned = WorkerPlan { endpoints: vec![endpoint.clone()], ..WorkerPlan::clone(&plan) };
            let (coordinator, watched) = connect(&pinned, plan.sessions + server, &recorder)?;
            let actor = new_actor(format!("long holder {server}"), &coordinator, &watched).await?;
            tasks.spawn(actor.run_long_holds(permits));
            coordinators.push(coordinator);
        }
    }

    tokio::spawn(print_heartbeats());
    let mut commands = leasehold_fixtures::process::commands();
    // The process exits when standard input closes.
    let mut expect = async |expected: &str| match commands.recv().await.unwrap_or_default() {
        command if command == expected => Ok(()),
        command => Err(format!("expected the command {expected:?}, but got {command:?}")),
    };

    expect("idle").await?;
    stop.send_replace(true);
    while let Some(ended) = tasks.join_next().await {
        // Panics are already in the history.
        ended??;
    }

    let mut leaked = None;
    if plan.leaks {
        let recipe = plan.recipes[0];
        let limit = Duration::from_millis(plan.request_timeout_ms);
        leaked = probe::acquire_alone(&coordinators[0], recipe, &rounds::lock_name(recipe, 0), limit).await?;
    }
    println!("ready");

    expect("probe").await?;
    for lock in probe::blocked_locks(&plan, &coordinators).await {
        println!("blocked {lock}");
    }
    println!("ready");

    expect("stop").await?;
    drop(leaked);
    for coordinator in &coordinators {
        coordinator.shutdown(SHUTDOWN_GRACE).await?;
    }
    println!("done");
    std::future::pending().await
}

fn connect(
    plan: &WorkerPlan,
    session: usize,
    recorder: &Recorder,
) -> Result<(Coordinator, Arc<recording::Sessions>), Box<dyn Error>> {
    let inner: Arc<dyn LockBackend> = match plan.service {
        ServiceKind::Etcd => {
            // Every second session waits for direct notifications, even in a short queue.
            let config = EtcdConfig::new(&plan.endpoints);
            let config = if session.is_multiple_of(2) { config.with_replica_limit(0) } else { config };
            Arc::new(EtcdBackend::new(config)?)
        }
        ServiceKind::ZooKeeper => {
            let config = ZooKeeperConfig::new(&plan.endpoints).tick(crate::service::ZOOKEEPER_TICK);
            Arc::new(ZooKeeperBackend::new(config)?)
        }
        ServiceKind::Redis => Arc::new(RedisBackend::new(RedisConfig::new(plan.endpoints[0].clone()))?),
        ServiceKind::Postgres => {
            let config = PostgresConfig::new(&plan.endpoints).user("leasehold", "").database("postgres");
            Arc::new(PostgresBackend::new(config)?)
        }
        ServiceKind::Sqlite => Arc::new(SqliteBackend::new(&plan.endpoints[0])?),
        ServiceKind::Kubernetes => {
            let hosts = plan.endpoints[1..].iter().map(|host| Host::parse("kubernetes", host));
            let mut hosts = hosts.collect::<Result<Vec<_>, _>>()?;
            hosts.rotate_left(session % 2);
            let config = KubernetesConfig::new(&plan.namespace).kubeconfig(&plan.endpoints[0]);
            Arc::new(KubernetesBackend::new(config.hosts(hosts))?)
        }
    };

    let sessions = Arc::<Sessions>::default();
    let watched = SessionRecorder { recorder: recorder.clone(), sessions: Arc::clone(&sessions) };
    let holder = HolderInfo::new("chaos", std::process::id()).with_purpose(&plan.process);
    let mut builder = Coordinator::builder(HookedBackend::new(inner, watched))
        .namespace(Namespace::parse(&plan.namespace)?)
        .ttl(Duration::from_millis(plan.ttl_ms))
        .request_timeout(Duration::from_millis(plan.request_timeout_ms))
        .connect_timeout(Duration::from_millis(plan.request_timeout_ms))
        .holder(holder);
    // The entries of the remaining sessions still wait for the TTL.
    if session.is_multiple_of(2) {
        builder = builder.recovery_dir(plan.history.with_file_name("recovery"));
    }

    Ok((builder.connect_lazy()?, sessions))
}

async fn print_heartbeats() {
    loop {
        println!("alive");
        sleep(Duration::from_secs(1)).await;
    }
}

/// Records every panic in the history, even if the panic is caught.
fn record_panics(recorder: Recorder) {
    let tell = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        recorder.record(EventKind::Panicked { message: panic.to_string() });
        tell(panic);
    }));
}

pub(crate) type Io<T> = io::Result<T>;
