//! A job for every minute, on two machines with wall clocks 30 seconds apart.
//!
//! No kill falls between the end of a job and its record. `scheduling.rs` tests that window.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use leasehold_fixtures::process::Worker;
use leasehold_fixtures::servers::{
    ClockOffset, EtcdServer, PostgresServer, RedisServer, ServerOptions, WallClock, ZooKeeperServer,
};
use tokio::process::Command;
use tokio::time::sleep;

use crate::fixture::{BINARY, wait_for_exit_code, wait_until_exited};

const OCCURRENCES: u64 = 200;

const CRON_LINE: &str = r#"exec "$0" once job --occurrence "$(($(date +%s) / 60))" "$@" 2>&1"#;

struct Machine<'a> {
    url: &'a str,
    directory: &'a Path,
    clock: WallClock,
}

impl Machine<'_> {
    fn start(&self, ttl: &str, job: &str) -> Worker {
        let mut command = Command::new("sh");
        command.args(["-c", CRON_LINE, BINARY, "--ttl", ttl, "--", "sh", "-c", job]);
        command.env("LEASEHOLD_URL", self.url).envs(self.clock.env()).current_dir(self.directory);
        Worker::spawn(command)
    }

    fn start_job(&self) -> Worker {
        self.start("10s", "echo $LEASEHOLD_OCCURRENCE >> completed")
    }

    /// Starts a job that stops half-way.
    fn start_victim(&self) -> Worker {
        self.start("2s", "echo half $$; sleep 600")
    }

    async fn run_job(&self) {
        assert_eq!(wait_for_exit_code(&mut self.start_job()).await, Some(0));
    }
}

async fn check_each_occurrence_completes_once(url: &str) {
    let directory = tempfile::tempdir().unwrap();
    let [early, late] =
        &[(); 2].map(|()| Machine { url, directory: directory.path(), clock: WallClock::start() });

    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let set_clocks = |minute: u64, second: u64| {
        let offset = Duration::from_secs(minute * 60 + second) - now();
        early.clock.set(ClockOffset::Forward(offset));
        late.clock.set(ClockOffset::Forward(offset - Duration::from_secs(30)));
    };

    let first = now().as_secs() / 60 + 60;
    let mut expected: Vec<_> = (first..first + OCCURRENCES).collect();
    for (index, minute) in (first..first + OCCURRENCES).enumerate() {
        // In the first half of a minute, the late machine asks for the previous occurrence.
        if index % 2 == 1 {
            set_clocks(minute, 0);
            early.run_job().await;
            late.run_job().await;
        }

        set_clocks(minute, 30);
        let (victim, survivor) = if index % 40 < 20 { (early, late) } else { (late, early) };
        match index % 20 {
            // Killed half-way, while the other machine waits.
            4 => {
                let mut runner = victim.start_victim();
                let job = runner.expect("half ").await.parse().unwrap();
                let mut waiter = survivor.start_job();
                waiter.expect(&format!("leasehold: occurrence \"{minute}\" of \"job\" is running")).await;
                runner.kill().await;
                wait_until_exited(job).await;
                assert_eq!(wait_for_exit_code(&mut waiter).await, Some(0));
            }
            // Killed half-way. The late machine runs this occurrence after the next is complete.
            8 => {
                let mut runner = victim.start_victim();
                runner.expect("half ").await;
                runner.kill().await;
                expected.swap(index, index + 1);
                continue;
            }
            // Killed at varying moments of the start, before (12) and after (13) the completion.
            12 | 13 => {
                let mut caller = victim.start_victim();
                sleep(Duration::from_millis((minute - first) / 8)).await;
                caller.kill().await;
            }
            _ => {}
        }

        tokio::join!(victim.run_job(), survivor.run_job());
    }

    // The oldest record has survived all later records.
    set_clocks(first, 30);
    late.run_job().await;
    let completed = fs::read_to_string(directory.path().join("completed")).unwrap();
    assert_eq!(completed.lines().map(|line| line.parse().unwrap()).collect::<Vec<u64>>(), expected);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for the regular CI checks"]
async fn each_occurrence_completes_once_on_etcd() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    check_each_occurrence_completes_once(&format!("etcd://{}/cron", server.endpoint())).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for the regular CI checks"]
async fn each_occurrence_completes_once_on_zookeeper() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    check_each_occurrence_completes_once(&format!("zookeeper://{}/cron?tick=500ms", server.endpoint())).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for the regular CI checks"]
async fn each_occurrence_completes_once_on_redis() {
    let server = RedisServer::start(ServerOptions::default()).await;
    check_each_occurrence_completes_once(&format!("redis://{}/cron", server.endpoint())).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for the regular CI checks"]
async fn each_occurrence_completes_once_on_postgres() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    check_each_occurrence_completes_once(&server.url("cron")).await;
}
