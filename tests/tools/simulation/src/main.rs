//! `leasehold-simulation [--seeds N] [--from N] [--seed N] [--threads N] [--verbose]`: runs seeds,
//! and prints the minimised plan of the first failing seed.

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use leasehold_core::backend::sync::Mutex;
use leasehold_simulation::{
    Counts, Outcome, Plan, Violation, minimise, run, run_application, run_fleet, run_schedule,
};
use lexopt::{Arg, Parser, ValueExt};

/// Every n-th seed runs twice, to check determinism.
const RERUN_EVERY: u64 = 32;

/// Every n-th seed also simulates a whole application, and the next seed a schedule.
const APPLICATION_EVERY: u64 = 20;

/// Every n-th seed also simulates a fleet with a partition.
const FLEET_EVERY: u64 = 100;

/// The maximum number of runs to minimise a plan.
const MINIMISING_RUNS: usize = 3000;

struct Options {
    from: u64,
    seeds: u64,
    threads: usize,
    verbose: bool,
}

#[derive(Default)]
struct Total {
    counts: Counts,
    faults: Counts,
    failed: Vec<(u64, Vec<Violation>)>,
}

fn main() -> ExitCode {
    let options = match options() {
        Ok(options) => options,
        Err(error) => {
            eprintln!("leasehold-simulation: {error}");
            return ExitCode::from(2);
        }
    };

    let start = Instant::now();
    let total = run_all(&options);

    for (seed, violations) in &total.failed {
        violations.iter().for_each(|violation| eprintln!("seed {seed}: {violation}"));
    }
    if let Some((seed, violations)) = total.failed.first()
        && ![REPEATABLE, PROGRESS, SCHEDULE, PARTITION].contains(&&*violations[0].promise)
    {
        explain(*seed);
    }

    let count = |what| total.counts.get(what).copied().unwrap_or(0);
    println!("what happened: {}", listed(&total.counts));
    println!("faults: {}", listed(&total.faults));
    println!(
        "history checker: {} events, {} operations, {} of them unanswered; excused: {} by unapplied renewals, {} by lost data, \
         {} by lost notifications, {} undecided",
        count("checked_events"),
        count("checked_operations"),
        count("checked_unanswered"),
        count("excused_by_a_lie"),
        count("excused_by_lost_data"),
        count("excused_by_lost_notifications"),
        count("undecided"),
    );

    println!(
        "{} seeds in {:.1} s: {} steps, {} calls, {} grants, {} entries expired, {} stale accesses rejected, {} futures dropped, \
         {} promises broken",
        options.seeds,
        start.elapsed().as_secs_f64(),
        count("steps"),
        count("calls"),
        count("grants"),
        count("entry_expired"),
        count("stale_rejections"),
        count("dropped"),
        total.failed.iter().map(|(_, violations)| violations.len()).sum::<usize>(),
    );

    if total.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn listed(counts: &Counts) -> String {
    let counts: Vec<_> = counts.iter().map(|(what, count)| format!("{what} {count}")).collect();
    counts.join(", ")
}

fn options() -> Result<Options, lexopt::Error> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let mut options = Options { from: 0, seeds: 1000, threads, verbose: false };
    let mut arguments = Parser::from_env();
    while let Some(argument) = arguments.next()? {
        match argument {
            Arg::Long("seeds") => options.seeds = arguments.value()?.parse()?,
            Arg::Long("from") => options.from = arguments.value()?.parse()?,
            Arg::Long("seed") => {
                options.from = arguments.value()?.parse()?;
                options.seeds = 1;
            }
            Arg::Long("threads") => options.threads = arguments.value()?.parse()?,
            Arg::Long("verbose") => options.verbose = true,
            other => return Err(other.unexpected()),
        }
    }
    Ok(options)
}

/// The promise that a nondeterministic seed breaks.
const REPEATABLE: &str = "repeatable";

/// The promise that a stuck application breaks.
const PROGRESS: &str = "progress";

/// The promise that a faulty schedule breaks.
const SCHEDULE: &str = "schedule";

/// The promise that a faulty partition breaks.
const PARTITION: &str = "partition";

fn run_all(options: &Options) -> Total {
    let next = AtomicU64::new(options.from);
    let total = Mutex::new(Total::default());

    std::thread::scope(|scope| {
        for _ in 0..options.threads.max(1) {
            scope.spawn(|| {
                // More failures add no information.
                while total.lock().failed.len() < 5 {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= options.from + options.seeds {
                        break;
                    }

                    let outcome = run_seed(seed, options.verbose);
                    let mut total = total.lock();
                    add(&mut total.counts, outcome.counts);
                    add(&mut total.faults, outcome.faults);
                    if !outcome.violations.is_empty() {
                        total.failed.push((seed, outcome.violations));
                    }
                }
            });
        }
    });

    let mut total = total.into_inner();
    total.failed.sort_by_key(|(seed, _)| *seed);
    total
}

fn run_seed(seed: u64, verbose: bool) -> Outcome {
    let plan = Plan::from_seed(seed);
    let mut outcome = run(&plan, verbose);
    if verbose {
        println!("{plan}{}", outcome.lines.join("\n"));
    }

    if seed.is_multiple_of(RERUN_EVERY) && run(&plan, false).hash != outcome.hash {
        let what = "a second run of the seed differed".to_owned();
        outcome.violations.push(Violation { promise: REPEATABLE.to_owned(), description: what });
    }

    if seed.is_multiple_of(APPLICATION_EVERY) {
        outcome.counts.insert("applications", 1);
        if let Err(description) = run_application(seed) {
            outcome.violations.push(Violation { promise: PROGRESS.to_owned(), description });
        }
    }

    if seed % APPLICATION_EVERY == 1 {
        outcome.counts.insert("schedules", 1);
        if let Err(description) = run_schedule(seed) {
            outcome.violations.push(Violation { promise: SCHEDULE.to_owned(), description });
        }
    }

    if seed % FLEET_EVERY == 2 {
        outcome.counts.insert("fleets", 1);
        if let Err(description) = run_fleet(seed) {
            outcome.violations.push(Violation { promise: PARTITION.to_owned(), description });
        }
    }

    outcome
}

fn add(to: &mut Counts, more: Counts) {
    for (what, count) in more {
        *to.entry(what).or_default() += count;
    }
}

/// Shows the smallest form of a failing seed.
fn explain(seed: u64) {
    let minimised = minimise(&Plan::from_seed(seed), MINIMISING_RUNS);
    eprintln!("\nseed {seed}, minimised in {} runs:\n{}", minimised.runs, minimised.plan);
    minimised.outcome.violations.iter().for_each(|violation| eprintln!("{violation}"));
    eprintln!("\nits log:\n{}\n\nits history:", minimised.outcome.lines.join("\n"));
    minimised.outcome.history.iter().for_each(|event| eprint!("{}", event.to_line()));
    eprintln!("\nTo repeat the full run: ci/simulation.sh --seed {seed} --verbose\n");
}
