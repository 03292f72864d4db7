//! One run: from the start of the servers to the verdict.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use leasehold_core::backend::Clock;
use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::ServerOptions;
use leasehold_history::{EventKind, Recorder};
use leasehold_testkit::SeededRng;
use tokio::time::{sleep, timeout};

use crate::event_log::EventLog;
use crate::leak_monitor::LeakMonitor;
use crate::nemesis::registry::{self, FaultFactory};
use crate::nemesis::{Exemptions, Fault, FaultContext, FaultInterval, run_fault_loop};
use crate::resource::{Request, ResourceClient, Response};
use crate::scenario::Scenario;
use crate::service::{self, Service, ServiceKind};
use crate::verdict::{self, Evidence, Verdict};
use crate::worker::{Recipe, WorkerPlan};
use crate::worker_pool::{self, WorkerPool};
use crate::{availability, operator};

/// The namespace of a run's locks.
pub const NAMESPACE: &str = "chaos";

/// The options of a run.
#[derive(Debug, Clone)]
pub struct Options {
    /// The service under test.
    pub service: ServiceKind,
    /// The faults of each loop. A loop injects one fault at a time. Pauses have an extra loop.
    pub fault_loops: Vec<Vec<FaultFactory>>,
    /// The scenario.
    pub scenario: Scenario,
    /// The run's name: the faults or the scenario, as on the command line.
    pub name: String,
    /// The seed of all random choices.
    pub seed: u64,
    /// The approximate total duration.
    pub time: Duration,
    /// The recipes under test.
    pub recipes: Vec<Recipe>,
    /// The TTL of the sessions.
    pub ttl: Duration,
    /// The workload.
    pub workload: Workload,
    /// `false` to test that the checker detects a missing fence.
    pub fenced: bool,
    /// `true` to test that the leak monitor detects leaks.
    pub leaks: bool,
    /// The required number of expired sessions, given the duration of the fault phase.
    pub min_expiries: fn(Duration) -> usize,
    /// The output directory for the histories and the page.
    pub dir: PathBuf,
    /// The directory of the worker and resource programs.
    pub programs: PathBuf,
    /// The worker program of the previous build, for every second process.
    pub previous: Option<PathBuf>,
}

/// The number and behaviour of the workers.
#[derive(Debug, Clone, Copy)]
pub struct Workload {
    /// Worker processes.
    pub processes: usize,
    /// Sessions per process.
    pub sessions: usize,
    /// Tasks per session.
    pub tasks: usize,
    /// Lock names per recipe.
    pub names: usize,
    /// The longest time between two accesses of a hold.
    pub longest_rest: Duration,
    /// The longest time between two rounds of a task.
    pub longest_pause: Duration,
    /// `true` if each process has an extra session per server, which only uses that server and
    /// keeps a permit for as long as it can.
    pub long_holds: bool,
    /// `true` if processes are paused repeatedly.
    pub pauses: bool,
    /// `true` if memory, keys and watches are measured. No process is then killed, because a
    /// restart would reset its memory use.
    pub monitor_leaks: bool,
    /// `true` if nothing may be lost and grants may not stall.
    pub steady: bool,
}

impl Default for Workload {
    fn default() -> Self {
        Self {
            processes: 4,
            sessions: 3,
            tasks: 2,
            names: 1,
            longest_rest: Duration::from_millis(200),
            longest_pause: Duration::from_millis(250),
            long_holds: false,
            pauses: true,
            monitor_leaks: false,
            steady: false,
        }
    }
}

/// The fault kind of a stall of the machine, which is observed rather than injected.
pub(crate) const STALLED: &str = "machine-stalled";

/// The request timeout of the workers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The shortest fault phase, however long the servers took to start.
const MIN_FAULT_PHASE: Duration = Duration::from_secs(10);

/// A short fault phase may be repeated within this total time.
const REPEAT_WITHIN: Duration = Duration::from_secs(60);

/// Executes a run.
///
/// # Errors
/// Fails if the run cannot be completed. Violations are reported in the verdict instead.
pub async fn run(options: &Options) -> Result<Verdict, String> {
    let start = Instant::now();
    prepare_dir(&options.dir).map_err(|error| format!("{}: {error}", options.dir.display()))?;

    let faults: Vec<Vec<Box<dyn Fault>>> =
        options.fault_loops.iter().map(|makes| makes.iter().map(|make| make()).collect()).collect();
    let mut server_options = ServerOptions::default();
    for fault in faults.iter().flatten() {
        registry::check_required_programs(fault.as_ref())?;
        server_options = fault.prepare(server_options);
    }
    let exemptions = all_exemptions(options.workload.pauses, faults.iter().flatten().map(AsRef::as_ref));

    let service = service::start(options.service, server_options).await;
    let recorder = Recorder::to_file("nemesis", Clock::system(), &options.dir.join("nemesis.jsonl"))
        .map_err(|error| error.to_string())?;
    let event_log = EventLog::new(NAMESPACE, recorder.process("tap"));
    service.start_event_log(event_log.clone());

    let resource = ResourceProcess::start(options).await?;
    let pool = start_workers(options, service.as_ref(), &resource, &recorder).await;
    let context = FaultContext {
        service,
        pool,
        event_log,
        recorder: recorder.clone(),
        ttl: options.ttl,
        servers: Arc::default(),
    };
    let machine = tokio::spawn(watch_machine(recorder.clone()));

    let bound = verdict::progress_bound(options, &exemptions);
    // Long enough to reveal a stuck operation, plus time to release.
    let calm = bound + Duration::from_secs(3);
    let remaining = options.time.saturating_sub(start.elapsed() + calm + Duration::from_secs(6));
    let fault_duration = remaining.max(MIN_FAULT_PHASE);

    let mut leak_monitor = LeakMonitor::default();
    let fault_phase = async {
        inject_faults(&context, options, faults, fault_duration).await;
        context.service.servers().ready().await;
        sleep(calm).await;
        // Wait for any server replacement in progress.
        let _servers = context.servers.lock().await;
    };

    let counted = async {
        match options.workload.monitor_leaks {
            true => leak_monitor.collect_samples(&context).await,
            false => std::future::pending().await,
        }
    };
    let probed = async {
        match options.scenario {
            Scenario::Member => availability::watch_service(context.service.as_ref(), &recorder).await,
            _ => std::future::pending().await,
        }
    };

    tokio::select! {
        () = fault_phase => {}
        () = counted => {}
        () = operator::replace_diverged_servers(&context) => {}
        () = probed => {}
    }

    // Two series for the service, and the memory of each process.
    let counted = if options.workload.monitor_leaks { options.workload.processes + 2 } else { 0 };
    let mut problems = leak_monitor.leaks(counted);
    problems.extend(worker_pool::wait_until_stopped(&context.pool).await.err());
    problems.extend(context.pool.problems());

    wait_for_cleanup(&context, &recorder, exemptions.recovery).await;
    machine.abort();
    resource.inspect(&recorder).await?;
    let expired = context.event_log.expired();
    drop(context);

    let evidence = Evidence {
        leak_summary: leak_monitor.summary(),
        problems,
        expired,
        fault_duration,
        exemptions,
        resource_log: resource.log.clone(),
        took: start.elapsed(),
    };
    drop(resource);
    verdict::judge(options, evidence)
}

/// Records scheduling stalls of this process that are long enough to excuse delays.
async fn watch_machine(recorder: Recorder) {
    const TICK: Duration = Duration::from_millis(50);
    const STALL: Duration = Duration::from_millis(700);
    loop {
        let before = Instant::now();
        sleep(TICK).await;
        let late = before.elapsed().saturating_sub(TICK);
        if late > STALL {
            let kind = STALLED.to_owned();
            let target = format!("for {} ms", late.as_millis());
            recorder.record(EventKind::Fault { id: recorder.next_id(), kind, target, lasting: false });
        }
    }
}

/// Creates `dir` as an empty directory.
fn prepare_dir(dir: &Path) -> std::io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    fs::create_dir_all(dir)
}

fn all_exemptions<'a>(pauses: bool, faults: impl Iterator<Item = &'a dyn Fault>) -> Exemptions {
    let pause =
        pauses.then(|| registry::by_name("pause").map(|make| make().exemptions()).unwrap_or_default());
    faults.map(Fault::exemptions).chain(pause).fold(Exemptions::default(), |all, one| Exemptions {
        expects_stale_rejection: all.expects_stale_rejection || one.expects_stale_rejection,
        clock_jumps: all.clock_jumps || one.clock_jumps,
        event_log_lag: all.event_log_lag.max(one.event_log_lag),
        recovery: all.recovery.max(one.recovery),
    })
}

async fn start_workers(
    options: &Options,
    service: &dyn Service,
    resource: &ResourceProcess,
    recorder: &Recorder,
) -> WorkerPool {
    let workload = &options.workload;
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let plans = (0..workload.processes).map(|number| WorkerPlan {
        process: format!("w{number}"),
        service: options.service,
        endpoints: service.file().iter().map(|file| file.display().to_string()).collect(),
        namespace: NAMESPACE.to_owned(),
        ttl_ms: millis(options.ttl),
        request_timeout_ms: millis(REQUEST_TIMEOUT),
        recipes: options.recipes.clone(),
        names: workload.names,
        sessions: workload.sessions,
        tasks: workload.tasks,
        longest_rest_ms: millis(workload.longest_rest),
        longest_pause_ms: millis(workload.longest_pause),
        long_hold_permits: long_hold_permits(options, service),
        leaks: options.leaks,
        resource: resource.socket.clone(),
        history: options.dir.join(format!("w{number}.jsonl")),
        seed: options.seed,
    });

    let mut programs = vec![options.programs.join("leasehold-chaos-worker")];
    programs.extend(options.previous.clone());
    WorkerPool::start(&programs, plans.collect(), &service.servers().endpoints(), recorder).await
}

/// Returns enough permits for half of the long holders, so that the rest are waiting to take over.
fn long_hold_permits(options: &Options, service: &dyn Service) -> Option<u32> {
    let workload = &options.workload;
    // The previous build may not have long holders.
    let processes = if options.previous.is_some() { workload.processes / 2 } else { workload.processes };
    let holders = processes * service.servers().endpoints().len();
    workload.long_holds.then(|| u32::try_from(holders / 2).expect("a run has a few processes"))
}

/// Runs the fault phase. Under faults, the service might expire too few sessions in a short phase.
/// The phase is then repeated within [`REPEAT_WITHIN`], with the same faults spaced further apart.
async fn inject_faults(
    context: &FaultContext,
    options: &Options,
    faults: Vec<Vec<Box<dyn Fault>>>,
    phase: Duration,
) {
    let rng = |actor: &str| SeededRng::for_actor(options.seed, actor);
    let pause = registry::by_name("pause").ok().filter(|_| options.workload.pauses).map(|make| make());
    let mut loops = vec![(Vec::from_iter(pause), rng("pauses"), FaultInterval { min_ms: 50, max_ms: 500 })];
    let usual_pace = FaultInterval { min_ms: 500, max_ms: 3500 };
    for (number, faults) in faults.into_iter().enumerate() {
        loops.push((faults, rng(&format!("strand {number}")), usual_pace));
    }

    // A new leader gives every session a full TTL, so frequent restarts can prevent any expiry.
    let ttl_ms = u64::try_from(context.ttl.as_millis()).expect("the TTL is a few seconds");
    let slow_pace = FaultInterval { min_ms: usual_pace.min_ms + ttl_ms, max_ms: usual_pace.max_ms + ttl_ms };

    let start = Instant::now();
    let min_expiries = (options.min_expiries)(phase);
    loop {
        let until = Instant::now() + phase;
        let running =
            loops.iter_mut().map(|(faults, rng, pace)| run_fault_loop(context, faults, rng, *pace, until));
        futures_util::future::join_all(running).await;

        let expiries = context.event_log.expired().len();
        if expiries >= min_expiries || start.elapsed() + phase > REPEAT_WITHIN {
            return;
        }

        eprintln!("{expiries} of {min_expiries} sessions have expired, so the fault phase is repeated");
        // The first loop pauses the workers, and keeps its pace.
        for (_, _, pace) in &mut loops[1..] {
            *pace = slow_pace;
        }
    }
}

/// Waits until the service keeps nothing of the workers, including killed workers. Records any
/// leftovers in the history.
async fn wait_for_cleanup(context: &FaultContext, recorder: &Recorder, recovery: Duration) {
    let limit = context.ttl * 3 + Duration::from_secs(10) + recovery;
    let gone = async {
        loop {
            let left = context.service.leftovers(NAMESPACE).await.unwrap_or_else(|error| vec![error]);
            let tapped = context.event_log.entries().len();
            if left.is_empty() && tapped == 0 {
                return;
            }
            sleep(Duration::from_millis(200)).await;
        }
    };
    let _ = timeout(limit, gone).await;
    let mut left = context.service.leftovers(NAMESPACE).await.unwrap_or_else(|error| vec![error]);

    context.event_log.close();
    let silent = async {
        while !context.service.watches().await.is_empty() {
            sleep(Duration::from_millis(200)).await;
        }
    };
    let _ = timeout(Duration::from_secs(5), silent).await;
    left.extend(context.service.watches().await);

    recorder.record(EventKind::Quiescent { left });
}

/// The process of the resource.
struct ResourceProcess {
    socket: PathBuf,
    log: PathBuf,
    /// The process is killed when this is dropped.
    _process: Worker,
}

impl ResourceProcess {
    async fn start(options: &Options) -> Result<Self, String> {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        // The output directory may be too long for a socket path. The number separates concurrent
        // runs within a process.
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let socket = std::env::temp_dir().join(format!("leasehold-chaos-{}-{number}", std::process::id()));
        let _ = fs::remove_file(&socket);
        let log = options.dir.join("resource.log");
        let mut arguments = vec![socket.clone().into_os_string(), log.clone().into_os_string()];
        if !options.fenced {
            arguments.push("--no-fence".into());
        }
        let mut process = Worker::start(options.programs.join("leasehold-chaos-resource"), arguments);
        process.expect("serves").await;
        Ok(Self { socket, log, _process: process })
    }

    /// Records the final state of the registers.
    async fn inspect(&self, recorder: &Recorder) -> Result<(), String> {
        let asked = async { ResourceClient::connect(&self.socket).await?.request(&Request::Inspect).await };
        match asked.await.map_err(|error| error.to_string())? {
            Response::Registers { all } => {
                for (resource, version, value) in all {
                    recorder.record(EventKind::Verdict { resource, version, value });
                }
                Ok(())
            }
            other => Err(format!("unexpected reply to the final read: {other:?}")),
        }
    }
}

impl Drop for ResourceProcess {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.socket);
    }
}
