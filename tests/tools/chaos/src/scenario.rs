//! The named scenarios and their options.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use leasehold_core::config::DEFAULT_TTL;

use crate::nemesis::registry::{self, FaultFactory};
use crate::run::{Options, Workload};
use crate::service::ServiceKind;
use crate::worker::Recipe;

/// A kind of run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// A few repeatedly paused processes, plus the selected faults.
    Faults,
    /// Three processes with 64 tasks each and 200 names, during rolling restarts.
    Load,
    /// All faults, while memory, watches and keys are counted.
    Endurance,
    /// Faults of one cluster member at a time. No lock may be lost.
    Member,
}

impl FromStr for Scenario {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "faults" => Ok(Scenario::Faults),
            "load" => Ok(Scenario::Load),
            "endurance" => Ok(Scenario::Endurance),
            "member" => Ok(Scenario::Member),
            _ => Err(format!("unknown scenario {text:?}; expected faults, load, endurance or member")),
        }
    }
}

/// The options shared by all runs of a command line.
#[derive(Debug, Clone)]
pub struct CommonOptions {
    /// The duration of a run.
    pub time: Duration,
    /// The recipes under test.
    pub recipes: Vec<Recipe>,
    /// `true` if the resource checks fencing tokens.
    pub fenced: bool,
    /// `true` if the workers leak on purpose in every round.
    pub leaks: bool,
    /// The parent of the runs' directories.
    pub dir: PathBuf,
    /// The directory of the worker and resource programs.
    pub programs: PathBuf,
    /// The worker program of the previous build, for every second process.
    pub previous: Option<PathBuf>,
}

impl CommonOptions {
    /// Returns the options of a run. `fault` is a name, several names joined by `+`, or `all`.
    ///
    /// # Errors
    /// Fails if the service has no such fault or scenario.
    pub fn options(
        &self,
        service: ServiceKind,
        scenario: Scenario,
        fault: &str,
        seed: u64,
    ) -> Result<Options, String> {
        let is_single_server = !matches!(service, ServiceKind::Etcd | ServiceKind::ZooKeeper);
        let restart = if is_single_server { "restart-all" } else { "rolling-restart" };
        let recipes = self.recipes.clone();
        let (name, mut strands, mut workload, recipes, least_expiries): (_, _, _, _, fn(Duration) -> usize) =
            match scenario {
                Scenario::Faults => (
                    fault.to_owned(),
                    fault_loops(service, fault)?,
                    // Without servers, the machine has room for more processes.
                    Workload {
                        processes: if service == ServiceKind::Sqlite { 8 } else { 4 },
                        ..Workload::default()
                    },
                    recipes,
                    min_expiries,
                ),
                Scenario::Load => (
                    "load".to_owned(),
                    fault_loops(service, restart)?,
                    load(),
                    vec![Recipe::Mutex],
                    no_min_expiries,
                ),
                Scenario::Member if is_single_server => {
                    return Err("the member scenario needs a cluster: etcd or zookeeper".to_owned());
                }
                Scenario::Member => {
                    let faults = vec![registry::member_faults()];
                    ("member".to_owned(), faults, member(), vec![Recipe::Mutex], no_min_expiries)
                }
                Scenario::Endurance => {
                    let mut all: Vec<FaultFactory> = registry::for_service(service).collect();
                    all.retain(|make| make().name() != "kill-worker");
                    ("endurance".to_owned(), vec![all], endurance(), recipes, min_expiries_for_endurance)
                }
            };

        if self.previous.is_some() {
            // Without clock jumps, the verdict can require mutual exclusion on Redis too.
            strands.iter_mut().for_each(|faults| faults.retain(|make| make().name() != "clock-jump"));
        }

        workload.long_holds =
            scenario == Scenario::Faults && strands.iter().flatten().any(|make| make().needs_long_holds());

        Ok(Options {
            service,
            fault_loops: strands,
            dir: self.dir.join(format!("{}-{name}-{seed}", service.name())),
            scenario,
            name,
            seed,
            time: self.time,
            recipes,
            ttl: if workload.steady { DEFAULT_TTL } else { service.ttl() },
            workload,
            fenced: self.fenced,
            leaks: self.leaks,
            min_expiries: least_expiries,
            programs: self.programs.clone(),
            previous: self.previous.clone(),
        })
    }
}

/// Returns the required number of expiries: 20, or proportionally fewer in a short run. Each one
/// means waiting for the service, which takes longer when the leader changes.
fn min_expiries(fault_duration: Duration) -> usize {
    const ENOUGH: u64 = 20;
    const TIME: u64 = 150;
    usize::try_from((fault_duration.as_secs() * ENOUGH / TIME).min(ENOUGH)).unwrap_or(0)
}

/// Requires 1,000 expiries per hour.
fn min_expiries_for_endurance(fault_duration: Duration) -> usize {
    usize::try_from(fault_duration.as_secs() * 1000 / 3600).unwrap_or(0)
}

fn no_min_expiries(_fault_duration: Duration) -> usize {
    0
}

fn load() -> Workload {
    Workload {
        processes: 3,
        sessions: 1,
        tasks: 64,
        names: 200,
        longest_rest: Duration::from_millis(100),
        longest_pause: Duration::from_millis(1500),
        long_holds: false,
        pauses: false,
        monitor_leaks: false,
        steady: true,
    }
}

fn member() -> Workload {
    Workload {
        processes: 4,
        sessions: 4,
        tasks: 4,
        names: 16,
        longest_pause: Duration::from_millis(500),
        ..load()
    }
}

fn endurance() -> Workload {
    Workload { longest_pause: Duration::from_secs(3), monitor_leaks: true, ..Workload::default() }
}

/// Returns the fault loops for `name`. `all` means two loops with every fault. Names joined by `+`
/// get a loop each.
fn fault_loops(service: ServiceKind, name: &str) -> Result<Vec<Vec<FaultFactory>>, String> {
    if name == "all" {
        return Ok(vec![registry::for_service(service).collect(); 2]);
    }
    let strand = |name| {
        let make = registry::by_name(name)?;
        match make().services().contains(&service) {
            true => Ok(vec![make]),
            false => Err(format!("the fault {name} does not support {}", service.name())),
        }
    };
    name.split('+').map(strand).collect()
}
