//! `leasehold run` with a name that is used as several kinds of lock.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};

use crate::cron::database;
use crate::fixture::{
    BINARY, check, output, spawn_cli, spawn_holder, status, wait_for_exit_code, wait_until_queued,
};
use crate::job::start_redis;

/// The options for each way to hold a name, with the recipe that stores it.
const KINDS: [(&str, &str); 4] = [
    ("--quiet", "mutex"),
    ("--permits=1/2", "semaphore"),
    ("--shared", "rw-lock"),
    ("--exclusive", "rw-lock"),
];

/// Returns `true` if two commands with these options may run together.
fn can_share(first: &str, second: &str) -> bool {
    first == second && matches!(first, "--shared" | "--permits=1/2")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_is_one_lock_for_every_pair_of_kinds() {
    let (_directory, url) = &database();

    for (held, held_recipe) in KINDS {
        let name = &format!("held{held}");
        let (holder, _) = spawn_holder(url, name, &[held]).await;

        for (wanted, recipe) in KINDS {
            let expected = if can_share(held, wanted) { 0 } else { 75 };
            let printed = check(url, &format!("run {name} {wanted} --no-wait -- printf ran"), expected).await;

            match (expected, wanted) {
                (0, _) => assert_eq!(printed, "ran"),
                (_, "--quiet") => assert_eq!(printed, ""),
                _ => assert!(printed.contains(&format!("pid {}", holder.pid().unwrap())), "{printed}"),
            }
            if recipe != held_recipe {
                check(url, &format!("who {name} --recipe {recipe}"), 1).await;
            }
        }
    }
}

/// Checks that a command of each kind waits for the others. If two overlap, `mkdir` fails.
pub(crate) async fn check_kinds_take_turns(url: &str) {
    let directory = tempfile::tempdir().unwrap();
    let script = format!("mkdir {0} && sleep 0.3 && rmdir {0}", directory.path().join("inside").display());

    let runs = ["--quiet", "--permits=1/2", "--exclusive"]
        .map(async |kind| output(url, &["run", "kinds", kind, "--", "sh", "-c", &script]).await);

    for ended in join_all(runs).await {
        assert!(ended.status.success(), "{ended:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_waits_for_another_kind_until_its_timeout() {
    let (_directory, url) = &database();
    let (holder, _) = spawn_holder(url, "a", &["--permits=1/2"]).await;
    let mut waiters = ["--quiet", "--shared"].map(|kind| spawn_cli(url, &["run", "a", kind, "--", "true"]));

    let error = check(url, "run a --exclusive --wait 3s -- true", 75).await;
    assert!(error.contains("was not acquired within 3s"), "{error}");
    holder.terminate();

    for waiter in &mut waiters {
        assert_eq!(wait_for_exit_code(waiter).await, Some(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_finds_another_kind_held_does_not_get_in_its_way() {
    let (_directory, url) = &database();
    let (_reader, _) = spawn_holder(url, "a", &["--shared"]).await;

    let refused = async {
        for options in ["--no-wait", "--wait 1s", "--permits=1/2 --wait 1s"] {
            check(url, &format!("run a {options} -- true"), 75).await;
        }
    };
    let reading = async {
        loop {
            check(url, "run a --shared --no-wait -- true", 0).await;
        }
    };

    tokio::select! {
        () = refused => {}
        () = reading => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_that_do_not_wait_never_overlap() {
    let (directory, url) = &database();

    for round in 0..5 {
        let inside = directory.path().join(format!("inside-{round}"));
        let script = format!("mkdir {0} && sleep 0.3 && rmdir {0}", inside.display());
        let runs = ["--quiet", "--permits=1/2", "--exclusive"]
            .map(async |kind| output(url, &["run", "a", kind, "--no-wait", "--", "sh", "-c", &script]).await);

        for ended in join_all(runs).await {
            assert!(matches!(ended.status.code(), Some(0 | 75)), "{ended:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nested_command_does_not_wait_for_one_that_shares_its_enclosing_hold() {
    let (_directory, url) = &database();

    for outer in ["--shared", "--permits=1/2"] {
        let name = &format!("in{outer}");
        let nested = |inner| format!("run {name} {outer} -- {BINARY} run {name} {inner} -- true");
        check(url, &nested("--quiet"), 0).await;
        let (_sharer, _) = spawn_holder(url, name, &[outer]).await;

        for (inner, _) in KINDS {
            // There is room for another reader, but both permits are taken.
            let expected = if (outer, inner) == ("--shared", "--shared") { 0 } else { 75 };
            let printed = check(url, &nested(inner), expected).await;

            let is_silent = expected == 0 || inner == "--quiet";
            assert_eq!(printed.contains("could deadlock"), !is_silent, "{outer} {inner}: {printed}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_enclosing_run_and_its_waiters_do_not_count() {
    let (_directory, url) = &database();
    let script =
        format!("echo in; read line; {BINARY} run between -- {BINARY} run a --shared -- echo nested");
    let mut outer = spawn_cli(url, &["run", "a", "--", "sh", "-c", &script]);
    outer.expect("in").await;
    let mut waiter = spawn_cli(url, &["run", "a", "--", "true"]);
    wait_until_queued(url, "a", 2).await;

    outer.request("", "nested").await;

    assert_eq!(wait_for_exit_code(&mut outer).await, Some(0));
    assert_eq!(wait_for_exit_code(&mut waiter).await, Some(0));
    check(url, &format!("run a --exclusive -- {BINARY} run a -- true"), 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_in_the_same_job_counts_unless_it_encloses_the_command() {
    let (_directory, url) = &database();
    let reader = format!("{BINARY} run a --shared -- sh -c 'echo in; exec sleep 600'");
    let script =
        format!("{reader} & read line; {BINARY} run a --no-wait -- true; echo status $?; kill $!; wait");
    let mut job = spawn_cli(url, &["run", "outer", "--", "sh", "-c", &script]);
    job.expect("in").await;

    assert_eq!(job.request("", "status ").await, "75");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_holder_stops_counting_once_it_expires() {
    let (_server, url) = &start_redis().await;
    let (mut reader, _) = spawn_holder(url, "a", &["--shared", "--ttl", "2s", "--on-lost", "warn"]).await;

    reader.kill().await;

    assert_eq!(status(url, &["run", "a", "--", "true"]).await, Some(0));
}

/// Relays a connection, but closes it at each request about a read/write lock until the outage that
/// the first one starts is over.
async fn relay(mut client: TcpStream, server: String, outage_ends: Arc<OnceLock<Instant>>) {
    let mut server = TcpStream::connect(server).await.unwrap();
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();

    let requests = async {
        let mut buffer = [0; 16384];
        while let Ok(length @ 1..) = from_client.read(&mut buffer).await {
            let is_check = String::from_utf8_lossy(&buffer[..length]).contains("rw-locks/");
            if is_check
                && Instant::now() < *outage_ends.get_or_init(|| Instant::now() + Duration::from_secs(8))
            {
                return;
            }
            let _ = to_server.write_all(&buffer[..length]).await;
        }
    };
    tokio::select! {
        () = requests => {}
        _ = copy(&mut from_server, &mut to_client) => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_may_wait_outlasts_an_outage_during_the_check() {
    let (server, _) = start_redis().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("redis://{}/jobs", listener.local_addr().unwrap());
    let outage_ends = Arc::new(OnceLock::new());
    let relaying = async {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, server.endpoint(), outage_ends.clone()));
        }
    };

    tokio::select! {
        () = relaying => panic!("the relay has stopped"),
        _ = check(&url, "run a --wait 10m --ttl 1h -- true", 0) => {}
    }

    assert!(outage_ends.get().is_some());
}
