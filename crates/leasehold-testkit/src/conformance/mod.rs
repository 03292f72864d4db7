//! Runs all the conformance suites from a single test file.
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
//! The runner accepts the usual `cargo test` arguments: filters, followed by options such as
//! `--exact`, `--skip` and `--list`. Each case is named `<suite>::<group>::<case>` and gets its own
//! test service. The last line of output shows how many cases passed, failed or were not run.
//!
//! # Skipped cases
//!
//! A skipped case never counts as passed. It is listed as ignored, with one of these reasons:
//!
//! * The case belongs to the [mutex suite](crate::mutex), which also tests other recipes, and
//!   doesn't apply to the recipe being tested.
//! * The combination of case and recipe was left out to save time. Each mutex case runs with the
//!   mutex and at most *one* other recipe, chosen in rotation. Set `LEASEHOLD_NIGHTLY=1` to run
//!   every combination.
//! * You passed a [`Limitation`] to [`main_except`], for example because your backend polls for
//!   changes. Limitations can skip cases in the [`operators`](crate::operators) and
//!   [`costs`](crate::costs) suites only, and never a case that tests a safety guarantee.
//! * The case is in one of those two suites and needs something that a
//!   [`MemoryTestService`](crate::contract::MemoryTestService) doesn't have, such as a network or
//!   passwords. The service reports this when the case starts.
//! * The case needs a fast server, so it runs only with `LEASEHOLD_NIGHTLY=1`.
//! * The test file calls [`main_ignored`], so its cases run only with `LEASEHOLD_NIGHTLY=1`.
//!
//! Passing `--include-ignored` selects the same cases as `LEASEHOLD_NIGHTLY=1`. Cases that don't
//! apply are skipped either way.
//!
//! # Other clients' layouts
//!
//! A *layout* is the format in which another client, such as Curator, stores its locks. If your
//! backend [supports](leasehold_core::backend::Capabilities::client_layouts) any such layouts,
//! setting `LEASEHOLD_NIGHTLY=1` also runs the mutex cases in each of them. Without that variable,
//! those runs are not even listed. Each layout gets its own column in the [`BehaviourTable`], with
//! a name like `zookeeper in curator`. These columns don't have to cover every behaviour.
//!
//! # Randomised cases
//!
//! A randomised case prints its seed. To reuse that seed in another run, pass it in
//! `LEASEHOLD_SEED`.
//!
//! # The record
//!
//! Whenever a case runs, it appends a line to a file in `target/conformance`. The line records the
//! backend, the outcome, and which contract clauses and behaviours were tested. Set
//! `LEASEHOLD_RECORD` to use a different directory. Tests outside the suites can [add
//! lines](record_behaviours) too.
//!
//! [`BehaviourTable`] turns the recorded results into a table of behaviours and backends. It flags
//! any behaviour that wasn't tested on a backend, unless a reason was given for skipping it.
//!
//! # Behaviours
//!
//! Applications can rely on the following behaviours, which the cases cite by number. Where no case
//! is listed, the behaviour is verified by tests outside the suites.
//!
#![doc = include_str!("behaviours.md")]

mod case;
mod document;
mod foreign_layout;
mod limitation;
#[doc(hidden)]
pub mod lines;
mod plan;
mod profile;
mod record;
mod skip_reasons;
mod table;

use std::collections::HashSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use leasehold_core::backend::LockBackend;
use libtest_mimic::{Arguments, Completion, Failed, Trial};

use crate::contract::TestService;
use crate::test_timeout::take_last_wait;
pub(crate) use case::{Case, body};
#[doc(hidden)]
pub use document::document;
pub use limitation::Limitation;
#[doc(hidden)]
pub use plan::Sample;
pub use plan::is_nightly;
use plan::{PlannedCase, declared_reason, plan, skip_limited_cases};
#[doc(hidden)]
pub use profile::Profile;
pub use record::{
    BehaviourRecorder, CaseOutcome, CaseRun, RECORD_DIR_VAR, directory, read, record_behaviours,
};
#[doc(hidden)]
pub use skip_reasons::SkipReasons;
pub use table::BehaviourTable;

/// Cases slower than this are reported with their duration. On an idle machine, no case takes even
/// half as long.
const SLOW_CASE_THRESHOLD: Duration = Duration::from_secs(60);

/// The number of concurrent cases per core, unless `--test-threads` is set. Cases mostly wait.
const CASES_PER_CORE: usize = 10;

/// The number of concurrent cases per core with [`Sample::Everything`], which needs no servers.
/// With more cases, a busy machine starves the renewals on the single driver thread.
const CASES_PER_CORE_IN_MEMORY: usize = 25;

const CASE_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs the cases selected on the command line and returns the process exit code.
///
/// Each case runs on a new test service created by `make_service`. `backend` is only used for its
/// name and capabilities, so it doesn't need a reachable server.
pub fn main<F>(backend: &dyn LockBackend, make_service: fn() -> F) -> ExitCode
where
    F: Future<Output = Arc<dyn TestService>> + 'static,
{
    main_except(backend, make_service, &[])
}

/// Like [`main_except`], but treats every case as if it were marked `#[ignore = reason]`.
///
/// # Panics
/// Panics under the same conditions as [`main_except`].
pub fn main_ignored<F>(
    backend: &dyn LockBackend,
    make_service: fn() -> F,
    limitations: &[Limitation],
    reason: &str,
) -> ExitCode
where
    F: Future<Output = Arc<dyn TestService>> + 'static,
{
    Profile::default().main_ignored(backend, make_service, limitations, reason)
}

/// Like [`main`], but skips the cases that a backend with these `limitations` can't pass.
///
/// # Panics
/// Panics if a [`Limitation::Other`] refers to an unknown or mandatory case.
pub fn main_except<F>(
    backend: &dyn LockBackend,
    make_service: fn() -> F,
    limitations: &[Limitation],
) -> ExitCode
where
    F: Future<Output = Arc<dyn TestService>> + 'static,
{
    Profile::default().main(backend, make_service, limitations)
}

impl Profile {
    /// Like [`main_except`], but with this profile.
    pub fn main<F>(
        self,
        backend: &dyn LockBackend,
        make_service: fn() -> F,
        limitations: &[Limitation],
    ) -> ExitCode
    where
        F: Future<Output = Arc<dyn TestService>> + 'static,
    {
        run_selected(self, backend, make_service, limitations, None)
    }

    /// Like [`main_ignored`], but with this profile.
    pub fn main_ignored<F>(
        self,
        backend: &dyn LockBackend,
        make_service: fn() -> F,
        limitations: &[Limitation],
        reason: &str,
    ) -> ExitCode
    where
        F: Future<Output = Arc<dyn TestService>> + 'static,
    {
        run_selected(self, backend, make_service, limitations, Some(reason))
    }
}

/// Splits the leading filters from the other arguments, because libtest-mimic only accepts one.
fn command_line() -> (Vec<String>, Arguments) {
    let mut words: Vec<String> = std::env::args().collect();
    let first_option = words.iter().position(|word| word.starts_with('-')).unwrap_or(words.len());
    let mut filters: Vec<String> = words.drain(1..first_option).collect();
    let mut arguments = Arguments::from_iter(words);
    filters.extend(arguments.filter.take());
    (filters, arguments)
}

fn run_selected<F>(
    profile: Profile,
    backend: &dyn LockBackend,
    make_service: fn() -> F,
    limitations: &[Limitation],
    ignore_reason: Option<&str>,
) -> ExitCode
where
    F: Future<Output = Arc<dyn TestService>> + 'static,
{
    let service = backend.name();
    let (filters, mut arguments) = command_line();
    let everything = is_nightly() || arguments.ignored || arguments.include_ignored;

    let mut planned = plan(service, backend.capabilities(), profile, everything);
    skip_limited_cases(&mut planned, limitations);

    let matches =
        |name: &str, filter: &str| if arguments.exact { name == filter } else { name.contains(filter) };
    planned.retain(|case| filters.is_empty() || filters.iter().any(|filter| matches(&case.run.case, filter)));

    let ignore_reason = ignore_reason.filter(|_| !is_nightly());
    let usual = plan(service, backend.capabilities(), profile, is_nightly()).into_iter();
    let usual: HashSet<String> =
        usual.filter(|case| case.skip_reason().is_none()).map(|case| case.run.case).collect();

    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let per_core =
        if profile.sample == Sample::Everything { CASES_PER_CORE_IN_MEMORY } else { CASES_PER_CORE };
    arguments.test_threads.get_or_insert(cores * per_core);

    let count = planned.len() as u64;
    let not_run: Vec<CaseRun> =
        planned.iter().filter(|p| p.skip_reason().is_some()).map(|p| p.run.clone()).collect();

    let trials = planned.into_iter().map(|planned| {
        let name = planned.run.case.clone();
        if let Some(reason) = planned.skip_reason().or(ignore_reason.filter(|_| !everything)) {
            let trial = Trial::ignorable_test(name, || Ok(Completion::ignored()));
            return trial.with_kind(format!("not run: {reason}")).with_ignored_flag(true);
        }

        let is_ignored = ignore_reason.is_some() || !usual.contains(&name);
        Trial::ignorable_test(name, move || run(planned, make_service)).with_ignored_flag(is_ignored)
    });

    let conclusion = libtest_mimic::run(&arguments, trials.collect());
    if arguments.list {
        return ExitCode::SUCCESS;
    }

    let libtest_mimic::Conclusion { num_filtered_out, num_passed, num_failed, num_ignored, .. } = conclusion;
    if filters.is_empty() && num_filtered_out == 0 && num_ignored < count {
        not_run.iter().for_each(CaseRun::write);
    }

    println!("conformance of {service}: {num_passed} passed, {num_failed} failed, {num_ignored} not run");
    if num_filtered_out + num_passed + num_failed + num_ignored != count {
        println!("{count} cases were planned, but some have no result");
        return ExitCode::FAILURE;
    }
    conclusion.exit_code()
}

/// Runs a case, unless its test service gives a reason to skip it, and records the outcome. The
/// caller catches the panic of a failed case.
fn run<F: Future<Output = Arc<dyn TestService>>>(
    planned: PlannedCase,
    make_service: fn() -> F,
) -> Result<Completion, Failed> {
    let PlannedCase { run, body } = planned;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let start = Instant::now();
    let timed = async {
        let service = make_service().await;
        if let Some(reason) = declared_reason(&run, service.skip_reasons()) {
            return Ok(CaseOutcome::NotRun(reason.to_owned()));
        }
        tokio::time::timeout(CASE_TIMEOUT, body(service)).await.map(|()| CaseOutcome::Passed)
    };
    let ended = catch_unwind(AssertUnwindSafe(|| runtime.block_on(timed)));
    let outcome = if let Ok(Ok(outcome)) = &ended { outcome.clone() } else { CaseOutcome::Failed };
    if start.elapsed() > SLOW_CASE_THRESHOLD {
        eprintln!("{} took {:?}", run.case, start.elapsed());
    }
    CaseRun { outcome, ..run.clone() }.write();

    let last_wait = take_last_wait().unwrap_or_else(|| "the test service".to_owned());
    match ended {
        Ok(Ok(CaseOutcome::NotRun(reason))) => Ok(Completion::ignored_with(reason)),
        Ok(Ok(_)) => Ok(Completion::Completed),
        Ok(Err(_)) => {
            Err(format!("timed out after {CASE_TIMEOUT:?}, having last waited for: {last_wait}").into())
        }
        Err(panic) => resume_unwind(panic),
    }
}
