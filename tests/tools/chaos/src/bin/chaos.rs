//! The harness: see `ci/chaos.sh`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use leasehold_chaos::nemesis::registry;
use leasehold_chaos::run::{Options, run};
use leasehold_chaos::scenario::{CommonOptions, Scenario};
use leasehold_chaos::service::ServiceKind;
use leasehold_chaos::worker::Recipe;
use leasehold_testkit::SeededRng;

/// The number of random fault pairs that `--each` runs per service.
const PAIRS: usize = 5;

/// Injects faults into real clusters and worker processes, and checks the histories.
#[derive(Parser)]
#[command(args_override_self = true)]
struct Arguments {
    /// A single service instead of all
    #[arg(long)]
    service: Option<ServiceKind>,
    /// faults, load, endurance or member
    #[arg(long, default_value = "faults")]
    scenario: Scenario,
    #[arg(long, value_name = "NAME[+NAME]|all")]
    fault: Option<String>,
    #[arg(long)]
    seed: Option<u64>,
    #[arg(long)]
    minutes: Option<f64>,
    #[arg(long)]
    recipe: Option<Recipe>,
    #[arg(long)]
    no_fence: bool,
    #[arg(long)]
    leak: bool,
    #[arg(long, default_value = "target/chaos")]
    dir: PathBuf,
    /// The worker program of the previous build; see ci/steps/upgrade.sh
    #[arg(long)]
    previous: Option<PathBuf>,
    #[arg(long)]
    each: bool,
    #[arg(long)]
    list: bool,
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> ExitCode {
    let line = Arguments::parse();
    if line.list {
        list();
        return ExitCode::SUCCESS;
    }
    let runs = match runs(line) {
        Ok(runs) => runs,
        Err(error) => {
            eprintln!("leasehold-chaos: {error}");
            return ExitCode::from(2);
        }
    };
    run_all(&runs).await
}

/// Executes the runs in sequence. Prints each verdict, then a summary.
async fn run_all(runs: &[Options]) -> ExitCode {
    let mut lines = Vec::new();
    let mut sound = true;
    for options in runs {
        match run(options).await {
            Ok(verdict) => {
                println!("{verdict}");
                sound &= verdict.is_sound();
                lines.push(verdict.line());
            }
            Err(error) => {
                sound = false;
                lines.push(format!(
                    "{} {} seed {}: {error}",
                    options.service.name(),
                    options.name,
                    options.seed
                ));
                eprintln!("leasehold-chaos: {error}");
            }
        }
    }

    println!("\nchaos, {} runs:\n{}", runs.len(), lines.join("\n"));
    if sound { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn list() {
    for make in registry::all() {
        let fault = make();
        let services: Vec<_> = fault.services().iter().map(|service| service.name()).collect();
        println!("{:20} {:12} {}", fault.name(), format!("{:?}", fault.class()), services.join(" "));
    }
}

/// Returns the runs selected by the command line.
fn runs(line: Arguments) -> Result<Vec<Options>, String> {
    let programs = std::env::current_exe().map_err(|error| error.to_string())?;
    let services = line.service.map_or(ServiceKind::ALL.to_vec(), |service| vec![service]);
    // Without `--each`, the services share the given time.
    let (minutes, shared) = match (line.minutes, line.each) {
        (minutes, true) => (minutes.unwrap_or(2.0), 1.0),
        (minutes, false) => (minutes.unwrap_or(10.0), services.len() as f64),
    };

    let common = CommonOptions {
        time: Duration::from_secs_f64(minutes * 60.0 / shared),
        recipes: line.recipe.map_or(Recipe::ALL.to_vec(), |recipe| vec![recipe]),
        fenced: !line.no_fence,
        leaks: line.leak,
        dir: line.dir,
        previous: line.previous,
        programs: programs.parent().ok_or("the executable has no parent directory")?.to_owned(),
    };

    let seed = line.seed.unwrap_or_else(|| fastrand::u64(..100_000));
    let mut runs = Vec::new();
    for service in services {
        let faults = match (&line.fault, line.each) {
            (Some(fault), _) => vec![fault.clone()],
            (None, false) => vec!["all".to_owned()],
            (None, true) => faults_and_pairs(service, seed),
        };
        for fault in faults {
            runs.push(common.options(service, line.scenario, &fault, seed)?);
        }
    }

    Ok(runs)
}

/// Returns every fault of a service, and some random pairs.
fn faults_and_pairs(service: ServiceKind, seed: u64) -> Vec<String> {
    let names: Vec<&str> = registry::for_service(service).map(|make| make().name()).collect();
    let rng = SeededRng::for_actor(seed, service.name());
    let mut runs: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    while runs.len() < names.len() + PAIRS {
        let one = rng.pick(&names);
        let other = rng.pick(&names);
        if one != other {
            runs.push(format!("{one}+{other}"));
        }
    }
    runs
}
