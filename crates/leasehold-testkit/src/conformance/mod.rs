//! All suites from one test file, with a verdict.
//!
//! ```no_run
//! // tests/conformance.rs, with `harness = false` in its [[test]] section
//! use std::sync::Arc;
//! use leasehold_testkit::contract::{MemoryTestService, TestService};
//!
//! async fn memory() -> Arc<dyn TestService> {
//!     Arc::new(MemoryTestService::new())
//! }
//!
//! fn main() -> std::process::ExitCode {
//!     leasehold_testkit::conformance::main(&MemoryTestService::new().backend(), memory)
//! }
//! ```
//!
//! It takes the arguments of a test binary of cargo: a filter, `--exact`, `--skip`, `--list`, `--test-threads`. A case is called
//! `<suite>::<group>::<case>`, and runs on a test service of its own. The last line is the verdict: how many passed, failed and were not run.
//!
//! # What is not run, and why
//!
//! A case that is not run is listed as ignored, with the reason; it never passes unrun. The reasons:
//!
//! * the backend does not [declare](leasehold_core::Capabilities) what the case is about; then a case that says how that is refused runs instead;
//! * the case makes no sense over a recipe that [stands for the mutex](crate::mutex::adapters);
//! * over a real service the mutex's cases run over the mutex and *one* of the other recipes each, in turn; over all of them with
//!   `LEASEHOLD_NIGHTLY=1`, and always over the memory backend.
//!
//! `--include-ignored` runs them all the same.
//!
//! # Other clients' layouts
//!
//! A backend can [speak](leasehold_core::Capabilities::client_layouts) the layouts of other clients. With `LEASEHOLD_NIGHTLY=1`, the mutex's cases also
//! run in each of these layouts. Without it, they are not even listed. Each layout has its own column in the table, for example `zookeeper in curator`, which may
//! lack behaviours.
//!
//! # Chance
//!
//! A randomised case prints its seed; `LEASEHOLD_SEED` has it run with that one again.
//!
//! # The record
//!
//! Every run of a case adds a line to a file in the directory `LEASEHOLD_RECORD`, or `target/conformance`: what it cites, over which backend, how it
//! went. Tests outside the suites [cite](record_behaviours) too. `leasehold-conformance-table` makes of them a table of the behaviours below and the backends, and fails
//! if a behaviour ran nowhere without a reason.
//!
//! # Behaviours
//!
//! What an application may rely on, by numbers that the cases cite. The suites prove those that have a case beside them, and other tests the rest.
//!
#![doc = include_str!("behaviours.md")]

mod case;
mod document;
pub(crate) mod lines;
mod plan;
mod record;
mod seed;
mod table;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use leasehold_core::LockBackend;
use libtest_mimic::{Arguments, Failed, Trial};

use crate::contract::TestService;
pub use case::{Case, Requirement};
pub(crate) use case::{body, requirement};
pub use document::document;
pub use plan::is_nightly;
use plan::{PlannedCase, plan};
pub use record::{
    BehaviourRecorder, CaseOutcome, CaseRun, RECORD_DIR_VAR, directory, read, record_behaviours,
};
pub use seed::{SEED_VAR, SeededRng};
pub use table::{BehaviourTable, TableError};

/// A case that takes longer than this is printed with its time. On a quiet machine no case takes half of it.
const SLOW_CASE_THRESHOLD: Duration = Duration::from_secs(60);

/// How many cases run at once on each core, unless the arguments say how many in all: cases mostly wait.
const CASES_PER_CORE: usize = 10;

/// The same for the memory backend. Its cases use no server, so more can run at once.
const CASES_PER_CORE_IN_MEMORY: usize = 100;

/// The longest that a case may take.
const CASE_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs the cases that the arguments ask for, over the backend of the test services that `make_service` makes, and answers for the process. The
/// backend that is given is only asked what it is and what it declares; it need not reach anything.
pub fn main<F>(backend: &dyn LockBackend, make_service: fn() -> F) -> ExitCode
where
    F: Future<Output = Arc<dyn TestService>> + 'static,
{
    let service = backend.name();
    let planned = plan(service, backend.capabilities(), is_nightly());
    let mut arguments = Arguments::from_args();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let per_core = if service == "memory" { CASES_PER_CORE_IN_MEMORY } else { CASES_PER_CORE };
    arguments.test_threads.get_or_insert(cores * per_core);
    let count = planned.len() as u64;
    let not_run: Vec<CaseRun> =
        planned.iter().filter(|p| p.skip_reason().is_some()).map(|p| p.run.clone()).collect();
    let trials = planned.into_iter().map(|planned| trial(planned, make_service)).collect();
    let conclusion = libtest_mimic::run(&arguments, trials);
    if arguments.list {
        return ExitCode::SUCCESS;
    }
    let libtest_mimic::Conclusion { num_filtered_out, num_passed, num_failed, num_ignored, .. } = conclusion;
    let everything = arguments.filter.is_none() && arguments.skip.is_empty();
    if everything && !arguments.ignored && !arguments.include_ignored {
        not_run.iter().for_each(CaseRun::write);
    }
    println!("conformance of {service}: {num_passed} passed, {num_failed} failed, {num_ignored} not run");
    if num_filtered_out + num_passed + num_failed + num_ignored != count {
        println!("{count} cases were planned: some have no verdict");
        return ExitCode::FAILURE;
    }
    conclusion.exit_code()
}

fn trial<F>(planned: PlannedCase, make_service: fn() -> F) -> Trial
where
    F: Future<Output = Arc<dyn TestService>> + 'static,
{
    let name = planned.run.case.clone();
    let skip_reason = planned.skip_reason().map(|reason| format!("not run: {reason}"));
    let trial = Trial::test(name, move || run(planned, make_service));
    match skip_reason {
        Some(reason) => trial.with_kind(reason).with_ignored_flag(true),
        None => trial,
    }
}

/// A failure is a panic, which the caller catches.
fn run<F: Future<Output = Arc<dyn TestService>>>(
    planned: PlannedCase,
    make_service: fn() -> F,
) -> Result<(), Failed> {
    let PlannedCase { run, body } = planned;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let start = Instant::now();
    let timed = async { tokio::time::timeout(CASE_TIMEOUT, body(make_service().await)).await };
    let ended = catch_unwind(AssertUnwindSafe(|| runtime.block_on(timed)));
    let outcome = if matches!(ended, Ok(Ok(()))) { CaseOutcome::Passed } else { CaseOutcome::Failed };
    if start.elapsed() > SLOW_CASE_THRESHOLD {
        eprintln!("{} took {:?}", run.case, start.elapsed());
    }
    CaseRun { outcome, ..run.clone() }.write();
    match ended {
        Ok(ended) => {
            ended.map_err(|_| Failed::from(format!("{} has not ended within {CASE_TIMEOUT:?}", run.case)))
        }
        Err(panic) => resume_unwind(panic),
    }
}
