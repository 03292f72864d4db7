//! Three processes of `leasehold cron`, through kills, pauses and a restart of the server.

use std::collections::BTreeMap;
use std::fs;
use std::iter::successors;
use std::path::Path;
use std::time::{Duration, SystemTime};

use humantime::parse_rfc3339;
use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{EtcdServer, ServerOptions, ZooKeeperServer};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use crate::fixture::{BINARY, wait_for_exit_code};

const OCCURRENCES: usize = 300;
const PERIOD: Duration = Duration::from_millis(400);
const TTL: Duration = Duration::from_secs(3);

/// How many more occurrences pass before each fault.
const FAULT_EVERY: usize = 30;

const CRON_LINE: &str =
    r#"exec "$0" cron job --every 400ms --ttl 3s --backoff 0s --catch-up 5 --quiet -- sh -c "$1" 2>> notes"#;

/// Works for 100 ms, or for longer than the TTL if the file `slow` exists.
const JOB: &str = r#"
    log() { echo "$1 $LEASEHOLD_DUE $LEASEHOLD_TOKEN $REPLICA $$" >> runs; }
    log start
    if rm slow 2> /dev/null; then log slow; sleep 6; else sleep 0.1; fi
    log end"#;

#[derive(Debug, Clone)]
struct Line {
    event: String,
    due: SystemTime,
    token: String,
    replica: usize,
    pid: u32,
}

fn read_runs(directory: &Path) -> Vec<Line> {
    let parse = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [event, due, token, replica, pid] => Line {
            event: event.to_owned(),
            due: parse_rfc3339(due).unwrap(),
            token: token.to_owned(),
            replica: replica.parse().unwrap(),
            pid: pid.parse().unwrap(),
        },
        _ => panic!("a malformed line: {line}"),
    };

    // A read can see a part of the line that a job is appending.
    let log = fs::read_to_string(directory.join("runs")).unwrap_or_default();
    let complete_lines = log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    complete_lines.map(parse).collect()
}

fn start_replica(url: &str, directory: &Path, number: usize) -> Worker {
    let mut command = Command::new("sh");
    command.args(["-c", CRON_LINE, BINARY, JOB]).current_dir(directory);
    command.env("LEASEHOLD_URL", url).env("REPLICA", number.to_string());
    Worker::spawn(command)
}

/// Waits until the log has `count` lines of this event, and returns the last of them.
async fn wait_for(directory: &Path, event: &str, count: usize) -> Line {
    let deadline = Instant::now() + Duration::from_secs(90);
    loop {
        if let Some(line) = read_runs(directory).into_iter().filter(|line| line.event == event).nth(count - 1)
        {
            return line;
        }
        assert!(Instant::now() < deadline, "no progress: {:?}", fs::read_to_string(directory.join("notes")));
        sleep(Duration::from_millis(20)).await;
    }
}

async fn check_cluster(url: &str, restart_server: impl AsyncFn()) {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let mut replicas = [0, 1, 2].map(|number| start_replica(url, directory, number));

    // Each fault hits the middle of a run.
    let faults = OCCURRENCES / FAULT_EVERY;
    for fault in 1..=faults {
        wait_for(directory, "end", fault * FAULT_EVERY).await;
        fs::write(directory.join("slow"), "").unwrap();
        let victim = wait_for(directory, "slow", fault).await;

        let replica = &mut replicas[victim.replica];
        if fault % 5 == 0 {
            restart_server().await;
        } else if fault % 2 == 0 {
            replica.pause();
            sleep(TTL * 5 / 2).await;
            replica.resume();
        } else {
            replica.kill().await;
            *replica = start_replica(url, directory, victim.replica);
        }
    }

    wait_for(directory, "end", OCCURRENCES + FAULT_EVERY).await;
    for replica in &mut replicas {
        replica.terminate();
        assert_eq!(wait_for_exit_code(replica).await, Some(0));
    }

    let runs = read_runs(directory);
    assert_no_overlap(&runs);
    assert_accounted_for(&runs, &fs::read_to_string(directory.join("notes")).unwrap(), faults);
}

/// Asserts that no job writes after a later start, not even the job of a paused process.
fn assert_no_overlap(runs: &[Line]) {
    let mut latest = &runs[0];
    for line in runs {
        if line.event == "start" {
            assert!(line.token >= latest.token, "{line:?} starts after {latest:?}");
            latest = line;
        } else {
            assert_eq!(line.pid, latest.pid, "{line:?} overlaps {latest:?}");
        }
    }
}

/// Asserts that every occurrence finished or was skipped, and that any repeats were caused by a
/// fault.
fn assert_accounted_for(runs: &[Line], notes: &str, faults: usize) {
    let parse_range = |note: &str| {
        let (first, last) = match note.split_once("skipped the due time ") {
            Some((_, only)) => (only, only),
            None => note.split_once("skipped the due times from ")?.1.split_once(" to ")?,
        };
        Some(parse_rfc3339(first).unwrap()..=parse_rfc3339(last).unwrap())
    };
    let skips: Vec<_> = notes.lines().filter_map(parse_range).collect();

    let mut ends = BTreeMap::<_, usize>::new();
    for line in runs.iter().filter(|line| line.event == "end") {
        *ends.entry(line.due).or_default() += 1;
    }
    let repetitions: usize = ends.values().map(|count| count - 1).sum();
    assert!(
        ends.len() >= OCCURRENCES && repetitions <= faults,
        "{} ended, {repetitions} repeated",
        ends.len()
    );

    let last = *ends.last_key_value().unwrap().0;
    for due in successors(Some(runs[0].due), |due| Some(*due + PERIOD)).take_while(|due| *due <= last) {
        let is_skipped = skips.iter().any(|range| range.contains(&due));
        assert!(ends.contains_key(&due) || is_skipped, "{due:?} is lost; the notes: {notes}");
    }
    println!("{} occurrences ended, {repetitions} twice; {} ranges were skipped", ends.len(), skips.len());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes"]
async fn scheduled_runs_finish_or_are_logged_as_skipped_despite_faults_on_etcd() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    check_cluster(&format!("etcd://{}/cron", server.endpoint()), async || server.restart().await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes"]
async fn scheduled_runs_finish_or_are_logged_as_skipped_despite_faults_on_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let url = format!("zookeeper://{}/cron?tick=500ms", server.endpoint());
    check_cluster(&url, async || server.restart().await).await;
}
