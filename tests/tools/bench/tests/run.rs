//! Minimal runs that check that every peer is measured, without judging the times.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The output of a short run, in a fresh directory.
struct RunOutput {
    page: String,
    dir: PathBuf,
}

impl RunOutput {
    fn by(service: &str) -> Self {
        let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(service);
        let _ = std::fs::remove_dir_all(&dir);
        let sizes = ["--contenders", "2,3", "--locks", "20", "--held", "5", "--members", "4", "--kills", "1"];
        let page = run(service, &dir, &sizes);
        Self { page, dir }
    }

    /// Returns the row that starts with `cells`. A cell may also contain a version.
    fn row(&self, cells: &[&str]) -> Option<Vec<String>> {
        let matches = |own: &str, cell: &str| {
            own.strip_prefix(cell).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
        };
        self.page.lines().find_map(|line| {
            let row: Vec<String> =
                line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect();
            let begins =
                cells.iter().enumerate().all(|(at, cell)| row.get(at).is_some_and(|own| matches(own, cell)));
            begins.then_some(row)
        })
    }

    /// Asserts that the page shows the variants of leasehold and the `others`.
    fn assert_shows(&self, others: &[&str]) {
        for peer in ["leasehold", "leasehold, one process"].iter().chain(others) {
            for clients in ["2", "3"] {
                assert!(
                    self.row(&[clients, peer]).is_some(),
                    "{clients} of {peer} did not contend: {}",
                    self.page
                );
            }
        }
        let is_floor = |name: &&str| self.row(&["20", name]).is_some();
        assert!(["the floor", "the same two scripts, bare"].iter().any(is_floor), "{}", self.page);
        let takeovers = self.page.split("###").find(|section| section.contains("kill -9")).unwrap();
        let restarts = self.page.split("###").find(|section| section.contains("a restart")).unwrap();
        // One variant of each library runs these workloads.
        for library in ["leasehold"].iter().chain(others).filter(|peer| !peer.contains(',')) {
            let is_at_once = |line: &str| line.starts_with("| 20 ") && line.contains(library);
            assert!(self.page.lines().any(is_at_once), "20 locks of {library} at once: {}", self.page);
            assert!(takeovers.contains(library), "{library} took over no lock: {takeovers}");
            assert!(restarts.contains(library), "{library} was not restarted: {restarts}");
        }
        assert!(self.row(&["leasehold, guard dropped"]).is_some(), "{}", self.page);
        let held = self.page.lines().filter(|line| line.starts_with("| 5 ")).count();
        assert!(held >= 2, "5 locks held by a session each, and by one: {}", self.page);
        assert!(self.row(&["4", "leasehold"]).is_some(), "a group of 4: {}", self.page);
        assert!(!self.page.contains("is missing"), "{}", self.page);
    }

    /// Asserts that a run on loopback adds two variants of leasehold, and the `others`.
    fn assert_loopback_adds(&self, service: &str, others: &[&str]) {
        let extent = ["--loopback", "--contenders", "2", "--locks", "none", "--kills", "0"];
        let page = run(service, &self.dir, &extent);
        let (network, loopback) = page.split_once("## Loopback").unwrap();
        for peer in ["leasehold, on this runtime", "leasehold, one cohort"].iter().chain(others) {
            assert!(loopback.contains(peer) && !network.contains(peer), "{peer}: {page}");
        }
    }
}

fn run(service: &str, dir: &Path, extent: &[&str]) -> String {
    let run = Command::new(env!("CARGO_BIN_EXE_leasehold-bench"))
        .args(["run", service, "--repetitions", "1", "--rounds", "20"])
        .args(["--seconds", "0.3", "--contentions", "1", "--warm", "100", "--ttl", "6"])
        .args(extent)
        .arg("--results")
        .arg(dir)
        .output()
        .unwrap();
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    let page = std::fs::read_to_string(dir.join(format!("{service}.md"))).unwrap();
    assert_eq!(String::from_utf8_lossy(&run.stdout).trim(), page.trim());
    page
}

#[test]
#[ignore = "needs foreign clients"]
fn redis_run_measures_every_peer() {
    let written = RunOutput::by("redis");
    written.assert_shows(&["SingleKeyLock", "rslock", "redis-py"]);
    written.assert_loopback_adds("redis", &["two empty scripts"]);

    // Redis counts the renewals as requests too, but they are seconds apart and miss most turns.
    let dir = written.dir.join("turns");
    run("redis", &dir, &["--repetitions", "9", "--contenders", "none", "--locks", "none", "--kills", "0"]);
    let samples = std::fs::read_to_string(dir.join("redis.jsonl")).unwrap();
    let turns = samples.lines().filter(|line| line.contains(r#""work":"alone","who":"leasehold","#));
    let exact = turns.filter(|line| line.contains(r#"["requests",2.0]"#)).count();
    assert!(exact >= 5, "a lock and its unlock take two requests: {samples}");
}

#[test]
#[ignore = "needs foreign clients"]
fn etcd_run_measures_every_peer() {
    let written = RunOutput::by("etcd");
    written.assert_shows(&["etcd's lock call", "Go's concurrency.Mutex"]);
    // The floor with leasehold's conditions must read as many ranges as leasehold.
    for peer in ["leasehold", "the floor, with leasehold's conditions"] {
        let ranges: f64 = written.row(&[peer]).unwrap()[6].parse().unwrap();
        assert_eq!(ranges.floor(), 4.0, "{}", written.page);
    }
    assert!(written.row(&["2", "the floor"]).is_some() && written.row(&["3", "the floor"]).is_none());
    assert!(std::fs::read_to_string(written.dir.join("etcd.svg")).unwrap().contains("concurrency.Mutex"));
    written.assert_loopback_adds("etcd", &[]);
}

/// Also checks that a partial run replaces only its own results.
#[test]
#[ignore = "needs foreign clients"]
fn zookeeper_run_measures_every_peer() {
    let written = RunOutput::by("zookeeper");
    written.assert_shows(&["zookeeper-client", "zookeeper-client, release awaited", "Curator", "kazoo"]);
    assert!(written.row(&["4", "Curator"]).is_some(), "{}", written.page);
    let first = written.row(&["3", "zookeeper-client"]);
    let part = ["--contenders", "2", "--only", "zookeeper-client", "--locks", "none", "--kills", "0"];
    let page = run("zookeeper", &written.dir, &part);
    let again = RunOutput { page, ..written };
    again.assert_shows(&["zookeeper-client"]);
    assert_eq!(again.row(&["3", "zookeeper-client"]), first);
    assert_eq!(again.page.matches("run zookeeper --").count(), 2, "two runs: {}", again.page);
    again.assert_loopback_adds("zookeeper", &[]);
}

#[test]
fn postgres_run_measures_every_peer() {
    let written = RunOutput::by("postgres");
    written.assert_shows(&["pg_advisory_lock"]);
    // Two requests each. Only the advisory lock writes nothing.
    for (peer, commits) in [("the floor", 2.0), ("leasehold", 2.0), ("pg_advisory_lock", 0.0)] {
        let row = written.row(&[peer]).unwrap();
        let counts = [&row[3], &row[4]].map(|count| count.parse::<f64>().unwrap().floor());
        assert_eq!(counts, [2.0, commits], "{}", written.page);
    }
    assert!(written.row(&["unfenced transaction"]).unwrap()[2].starts_with("1.00"), "{}", written.page);
    assert!(written.row(&["fenced transaction"]).is_some(), "{}", written.page);
    written.assert_loopback_adds("postgres", &[]);
}

#[test]
fn sqlite_run_measures_every_peer() {
    let written = RunOutput::by("sqlite");
    assert!(
        written.row(&["the floor"]).is_some() && written.row(&["3", "leasehold"]).is_some(),
        "{}",
        written.page
    );
    for title in ["uncontended", "kill -9", "From a release"] {
        let section = written.page.split("###").find(|section| section.contains(title)).unwrap();
        assert!(section.contains("leasehold") && section.contains("a file lock"), "{section}");
    }
}

#[test]
#[ignore = "needs kube-apiserver and client-go"]
fn kubernetes_run_measures_client_go() {
    let written = RunOutput::by("kubernetes");
    assert!(written.row(&["3", "leasehold"]).is_some(), "{}", written.page);
    for title in ["kill -9", "From a release"] {
        let section = written.page.split("###").find(|section| section.contains(title)).unwrap();
        assert!(section.contains("leasehold") && section.contains("client-go"), "{section}");
    }
}

#[test]
fn invalid_arguments_are_reported() {
    for arguments in [
        &["run"][..],
        &["run", "consul"],
        &["run", "redis", "--rounds", "0"],
        &["run", "redis", "--contenders", "a"],
        &["run", "redis", "--locks", "0"],
    ] {
        let run = Command::new(env!("CARGO_BIN_EXE_leasehold-bench")).args(arguments).output().unwrap();
        assert_eq!(run.status.code(), Some(2), "{arguments:?}");
        assert!(!run.stderr.is_empty());
    }
}
