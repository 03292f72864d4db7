//! Compares the cost of locks in leasehold, the bare service and other libraries.
//!
//! `leasehold-bench run redis` prints a page and writes it to `results/redis.md`. `README.md`
//! describes the measurements.

mod baselines;
mod chart;
mod contest;
mod delay_line;
mod machine;
mod options;
mod peers;
mod process;
mod relay;
mod report;
mod results;
mod run;
mod services;
mod summary;
mod takeover;
mod timer;

use std::fs;
use std::process::ExitCode;

use clap::Parser;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use options::{Command, Options};
use results::Results;

/// An error that aborts a run.
type Failure = Box<dyn std::error::Error + Send + Sync>;

// The application gets a single thread, like leasehold's sessions. The baseline's client shares
// this thread, which is the cheapest setup.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let outcome = match Command::parse() {
        Command::Run(options) => run(&options).await,
        Command::Summarize { results } => summary::write(&results),
        Command::Relay { server, packets } => relay::serve(server, packets).await,
        Command::Hold { library, address } => takeover::serve(library, &address).await,
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("leasehold-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Measures a service, and writes and prints its page.
async fn run(options: &Options) -> Result<(), Failure> {
    // The relay inherits the limit, and needs four descriptors per connection.
    let (_, max_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, max_files, max_files)?;

    fs::create_dir_all(&options.results)?;
    let path = results::page_path(&options.results, options.service);
    let mut results = Results::read(&path)?;
    results.merge(run::run(options).await?);
    results.write(&path)?;

    let page = report::page(options.service, &results);
    print!("{page}");
    Ok(fs::write(path, page)?)
}
