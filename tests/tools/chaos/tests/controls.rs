//! Tests that the harness can fail: the checker must detect a missing fence, the leak monitor must
//! detect leaking workers, and the last check must detect a blocked lock.

use std::path::{Path, PathBuf};
use std::time::Duration;

use leasehold_chaos::run::run;
use leasehold_chaos::scenario::{CommonOptions, Scenario};
use leasehold_chaos::service::ServiceKind;
use leasehold_chaos::worker::Recipe;
use leasehold_history::{ViolationKind, parse_lines};

/// Long enough for about ten pauses, each with holders that never check `is_held`.
const TIME: Duration = Duration::from_secs(75);

fn common(fenced: bool) -> CommonOptions {
    let worker = PathBuf::from(env!("CARGO_BIN_EXE_leasehold-chaos-worker"));
    assert!(Path::new(env!("CARGO_BIN_EXE_leasehold-chaos-resource")).exists());
    CommonOptions {
        time: TIME,
        recipes: vec![Recipe::Mutex, Recipe::Election],
        fenced,
        leaks: false,
        dir: PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("chaos-controls"),
        previous: None,
        programs: worker.parent().expect("a program is in a directory").to_owned(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn pauses_corrupt_an_unfenced_resource() {
    let options = common(false).options(ServiceKind::Etcd, Scenario::Faults, "pause", 7).unwrap();
    let verdict = run(&options).await.unwrap();
    let broken = verdict.report.violations.iter().map(|violation| violation.kind);
    let broken: Vec<ViolationKind> = broken
        .filter(|kind| matches!(kind, ViolationKind::TokenRegressed | ViolationKind::LostUpdate))
        .collect();
    assert!(!broken.is_empty(), "the missing fence was not detected\n{verdict}");
    assert!(!verdict.is_sound() && verdict.report.stale_rejections == 0, "{verdict}");
    let said = verdict.to_string();
    assert!(
        said.contains("ci/chaos.sh --service etcd --fault pause --seed 7") && said.ends_with(" --no-fence"),
        "the verdict shows the command to repeat the run: {said}"
    );
    let history = std::fs::read_to_string(options.dir.join("w0.jsonl")).unwrap();
    assert!(!parse_lines("w0", &history).unwrap().is_empty(), "the histories are kept");
    let page = std::fs::read_to_string(options.dir.join("page.html")).unwrap();
    assert!(page.contains("<svg") && page.contains("paused"), "the page has a timeline");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes; runs nightly as the control for the endurance runs"]
async fn worker_leaks_are_detected() {
    // A sample is taken every ten seconds, and there have to be some in each quarter.
    let common = CommonOptions { leaks: true, time: TIME * 2, ..common(true) };
    let options = common.options(ServiceKind::Redis, Scenario::Endurance, "all", 7).unwrap();
    let verdict = run(&options).await.unwrap();
    for grown in ["keys has grown", "memory of process 0, KB has grown", "memory of process 3, KB has grown"]
    {
        assert!(verdict.problems.iter().any(|problem| problem.starts_with(grown)), "{grown}?\n{verdict}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes a minute; runs nightly as the control for the last check of each run"]
async fn stuck_lock_is_reported_with_the_blocking_entry() {
    let common = CommonOptions { leaks: true, time: Duration::ZERO, ..common(true) };
    let options = common.options(ServiceKind::Redis, Scenario::Faults, "pause", 7).unwrap();
    let verdict = run(&options).await.unwrap();
    let blocked: Vec<_> = verdict.problems.iter().filter(|it| it.contains("could not acquire")).collect();
    let names_both = |it: &&String| it.contains(" mutex-0 ") && it.contains("the first entry is");
    assert!(!blocked.is_empty() && blocked.iter().all(names_both), "{verdict}");
}
