//! Compares the cost of locks in leasehold, the bare service and other libraries.
//!
//! `leasehold-bench run redis` prints a page and writes it to `results/redis.md`. `README.md`
//! describes the measurements.

mod chart;
mod etcd;
mod floors;
mod kubernetes;
mod machine;
mod measure;
mod options;
mod peers;
mod postgres;
mod process;
mod redis;
mod relay;
mod report;
mod results;
mod run;
mod sqlite;
mod summary;
mod takeover;
mod zookeeper;

use std::fs;
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use options::{Command, Options, Service};
use results::Results;

/// An error that ends a run.
type Failure = Box<dyn std::error::Error + Send + Sync>;

// The application gets a single thread, like leasehold's sessions. The floor's client shares this
// thread, which is the cheapest setup.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let outcome = match Command::parse() {
        Command::Run(options) => run(&options).await,
        Command::Relay { server } => relay::serve(server).await,
        Command::Hold { holder, address } => holder.serve(&address).await,
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("leasehold-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(options: &Options) -> Result<(), Failure> {
    // The relay inherits the limit, and needs four descriptors per connection.
    let (_, max_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, max_files, max_files)?;
    for service in options.services() {
        save_results(options, service, run::run(options, service).await?)?;
    }
    let Some(readme) = &options.summary else { return Ok(()) };
    let read = |service| Ok((service, Results::read(&options.samples_file(service))?));
    let all = Service::ALL.into_iter().map(read).collect::<Result<Vec<_>, Failure>>()?;
    replace_table(readme, "speed", &summary::table(&all).ok_or("the summary needs a complete run")?)?;
    Ok(fs::write(options.results.join("summary.svg"), summary::chart(&all))?)
}

/// Prints the page, and writes the result files.
fn save_results(options: &Options, service: Service, found: Results) -> Result<(), Failure> {
    let dir = &options.results;
    fs::create_dir_all(dir)?;
    let kept = options.samples_file(service);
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
        replace_table(&overview, service.name(), &report::overview(&results))?;
    }
    Ok(())
}

/// Replaces the text between the two comments `<!-- name -->` of a Markdown file.
fn replace_table(path: &Path, name: &str, table: &str) -> Result<(), Failure> {
    let (text, marker) = (fs::read_to_string(path)?, format!("<!-- {name} -->\n"));
    let [before, _, after] = text.split(&marker).collect::<Vec<_>>()[..] else {
        return Err(format!("{} has no table {name:?}", path.display()).into());
    };
    Ok(fs::write(path, [before, table, after].join(&marker))?)
}
