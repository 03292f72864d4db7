//! Compares the cost of locks in leasehold, the bare service and other libraries.
//!
//! `leasehold-bench run redis` prints a page and writes it to `results/redis.md`. `README.md`
//! describes the measurements.

mod chart;
mod etcd;
mod floors;
mod machine;
mod measure;
mod options;
mod peers;
mod postgres;
mod process;
mod redis;
mod report;
mod results;
mod run;
mod zookeeper;

use std::fs;
use std::process::ExitCode;

use clap::Parser;
use options::{Options, Service};
use results::Results;

/// An error that ends a run.
type Failure = Box<dyn std::error::Error + Send + Sync>;

// The application gets a single thread, like leasehold's sessions. The floor's client shares this
// thread, which is the cheapest setup.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match run(&Options::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("leasehold-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(options: &Options) -> Result<(), Failure> {
    for (service, storage) in options.runs() {
        let found = run::run(options, service, storage).await?;
        save_results(options, service, found)?;
    }
    Ok(())
}

/// Prints the page, and writes the result files.
fn save_results(options: &Options, service: Service, found: Results) -> Result<(), Failure> {
    let dir = &options.results;
    fs::create_dir_all(dir)?;
    let kept = dir.join(format!("{}.jsonl", service.name()));
    let mut results = Results::read(&kept)?;
    results.merge(found);
    results.write(&kept)?;
    let page = report::page(service, &results);
    println!("{page}");
    if let Some(chart) = report::chart(&results) {
        fs::write(dir.join(report::chart_name(service)), chart)?;
    }
    let path = dir.join(format!("{}.md", service.name()));
    fs::write(&path, page)?;
    eprintln!("written to {}", path.display());
    let overview = dir.join("README.md");
    if overview.exists() {
        let updated = report::update_overview(&fs::read_to_string(&overview)?, service, &results);
        fs::write(
            &overview,
            updated.ok_or_else(|| format!("{} has no table for this service", overview.display()))?,
        )?;
    }
    Ok(())
}
