//! `leasehold run` with a name that is used as both a plain lock and a read/write lock.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use leasehold_testkit::soon;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};

use crate::cron::database;
use crate::fixture::{BINARY, check, spawn_cli, spawn_holder, status, wait_for_exit_code, wait_until_queued};
use crate::job::start_redis;

#[tokio::test(flavor = "multi_thread")]
async fn the_other_kind_is_refused_before_the_command_starts() {
    let (_directory, url) = &database();

    for (name, held, refused, recipe) in [
        ("a", &[][..], "--shared", "rw-lock"),
        ("b", &[], "--exclusive --min-hold 1h", "rw-lock"),
        ("c", &["--shared"], "--no-wait", "mutex"),
        ("d", &["--exclusive"], "--quiet", "mutex"),
    ] {
        let (holder, _) = spawn_holder(url, name, held).await;

        let error = check(url, &format!("run {name} {refused} -- echo started"), 75).await;

        assert!(error.contains("don't exclude each other") && !error.contains("started"), "{error}");
        assert!(error.contains(&format!("pid {}", holder.pid().unwrap())), "{error}");
        check(url, &format!("who {name} --recipe {recipe}"), 1).await;
        check(url, &format!("run {name} --permits 1/2 -- true"), 0).await;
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
    let script = format!("{reader} & read line; {BINARY} run a -- true; echo status $?; kill $!; wait");
    let mut job = spawn_cli(url, &["run", "outer", "--", "sh", "-c", &script]);
    job.expect("in").await;

    assert_eq!(job.request("", "status ").await, "75");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_holder_stops_counting_once_it_expires() {
    let (_server, url) = &start_redis().await;
    let (mut reader, _) = spawn_holder(url, "a", &["--shared", "--ttl", "2s", "--on-lost", "warn"]).await;

    reader.kill().await;

    soon(async { while status(url, &["run", "a", "--", "true"]).await != Some(0) {} }).await;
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
