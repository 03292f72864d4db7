//! Redis Sentinel: failovers with and without data loss, and sentinels with wrong information.

use std::assert_matches;
use std::time::Duration;

use leasehold_core::backend::{AttemptIds, BackendErrorKind, KeyKind, LockBackend, SessionOptions};
use leasehold_core::config::Resolver;
use leasehold_core::{Coordinator, ErrorKind, LossReason, MutexGuard};
use leasehold_fixtures::servers::{
    RedisClient, RedisReply, RedisSentinels, RedisServer, Sentinel, Server, ServerOptions,
};
use leasehold_fixtures::{long_timeout_builder, until};
use leasehold_redis::{RedisBackend, RedisConfig};
use leasehold_testkit::proxy::Proxy;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::*;

/// A TTL longer than a failover in these tests.
const FAILOVER_TTL: Duration = Duration::from_secs(15);

/// Returns a configuration that doesn't wait for Redis replicas.
fn config(sentinels: &RedisSentinels) -> RedisConfig {
    RedisConfig::sentinel(RedisSentinels::NAME, sentinels.endpoints()).accept_data_loss(true)
}

fn url(sentinels: &RedisSentinels, options: &str) -> String {
    let hosts = sentinels.endpoints().join(",");
    format!("redis+sentinel://{hosts}/{}?accept_data_loss=true&{options}", RedisSentinels::NAME)
}

async fn connect(sentinels: &RedisSentinels) -> Coordinator {
    coordinator_over(config(sentinels), FAILOVER_TTL).await
}

/// Waits until the Redis replicas have caught up with the primary.
async fn wait_for_replication(primary: &RedisServer) {
    let mut client = RedisClient::connect(&primary.endpoint()).await.unwrap();
    client.command(&["SET", "replicated", "?"]).await.unwrap();
    let replicas = client.command(&["WAIT", "2", "5000"]).await.unwrap().text();
    assert_eq!(replicas, "2", "both replicas follow");
}

/// Flushes the Redis replicas to simulate the worst replication lag.
async fn flush_replicas(sentinels: &RedisSentinels, primary: &RedisServer) {
    for replica in sentinels.servers().iter().filter(|server| server.endpoint() != primary.endpoint()) {
        replica.command(&["CONFIG", "SET", "replica-read-only", "no"]).await;
        replica.command(&["FLUSHALL"]).await;
    }
}

/// Kills the primary and waits for its successor.
async fn fail_over<'a>(sentinels: &'a RedisSentinels, primary: &RedisServer) -> &'a RedisServer {
    let before = primary.endpoint();
    primary.kill().await;
    let after = sentinels.primary().await;
    assert_ne!(after.endpoint(), before);
    after
}

#[tokio::test]
async fn a_lossless_failover_preserves_the_holder_and_queue_order() {
    const WAITERS: usize = 4;
    let sentinels = RedisSentinels::start(ServerOptions::default()).await;
    let url = url(&sentinels, "ttl=15s");
    let guard = leasehold::connect(&url).await.unwrap().mutex("a").lock().await.unwrap();
    let observer = open_over(config(&sentinels), FAILOVER_TTL).await;
    let waiters =
        QueuedWaiters::behind_a_holder(WAITERS, &*observer, async || connect(&sentinels).await).await;
    let writer = connect(&sentinels).await;

    let primary = sentinels.primary().await;
    wait_for_replication(primary).await;
    fail_over(&sentinels, primary).await;
    assert!(guard.held().is_held(), "the lock should survive a failover");
    waiters.release_and_assert_order(guard).await;

    // The old primary restarts and briefly considers itself primary. No client uses it.
    primary.restart().await;
    soon(writer.register("r").write("v")).await.unwrap();
    let now = sentinels.primary().await;
    assert_eq!(now.keys("*:register:registers/r").await.len(), 1);
    assert_eq!(primary.keys("*:register:registers/r").await.len(), 0);
}

#[tokio::test]
async fn register_listings_and_watches_survive_a_failover() {
    let sentinels = RedisSentinels::start(ServerOptions::default()).await;
    let session = open_over(config(&sentinels), LONG_TTL).await;
    let waiter = open_over(config(&sentinels), LONG_TTL).await;
    let deleted = register("deleted");
    let kept = register("kept");
    let version = written(session.write(&deleted, write("v")).await);
    session.delete(&deleted, version).await.unwrap();
    let version = written(session.write(&kept, write("v")).await);
    let waiting = tokio::spawn(async move { waiter.register_changed(&register("kept"), version).await });
    let primary = sentinels.primary().await;
    wait_for_replication(primary).await;
    fail_over(&sentinels, primary).await;
    let listed = soon(retry_transient(async || session.registers(KeyKind::Register, "", "", 10).await)).await;
    assert_eq!(listed, [register("kept")]);
    soon(retry_transient(async || session.delete(&kept, version).await)).await;
    soon(waiting).await.unwrap().unwrap();
}

/// A planned failover: the old primary keeps running and reports itself as a Redis replica.
#[tokio::test]
async fn handoff_works_after_a_planned_failover() {
    let sentinels = RedisSentinels::start(ServerOptions::default()).await;
    let first = connect(&sentinels).await;
    let second = connect(&sentinels).await;
    let guard = first.mutex("a").lock().await.unwrap();
    let waiting = tokio::spawn(async move { second.mutex("a").lock().await });
    let before = sentinels.primary().await;
    wait_for_replication(before).await;

    // The sentinel refuses until it has seen the replica in a good state.
    until(async || {
        let mut sentinel = RedisClient::connect(&sentinels.endpoints()[0]).await.unwrap();
        let reply = sentinel.command(&["SENTINEL", "FAILOVER", RedisSentinels::NAME]).await.unwrap();
        !matches!(reply, RedisReply::Error(_))
    })
    .await;
    until(async || sentinels.primary().await.endpoint() != before.endpoint()).await;

    let token = guard.fencing_token();
    soon(release(guard)).await;
    assert!(soon(waiting).await.unwrap().unwrap().fencing_token() > token);
}

/// The old primary freezes during a release, and confirms the release after the session has moved
/// to the new primary. The new primary still has the entry.
#[tokio::test]
async fn a_release_confirmed_only_by_the_old_primary_frees_the_lock() {
    // Long enough for the sentinels to repeat a split vote.
    const TTL: Duration = Duration::from_secs(36);
    let sentinels = RedisSentinels::start(ServerOptions::default()).await;
    let old = sentinels.primary().await;
    let backend = RedisBackend::new(config(&sentinels)).unwrap();
    let holder = long_timeout_builder(backend).ttl(TTL).request_timeout(TTL).connect().await.unwrap();

    let session = session_of(&holder);
    let guard = holder.mutex("a").lock().await.unwrap();
    wait_for_replication(old).await;

    old.pause();
    tokio::join!(release(guard), async {
        // Only the new primary can reply to this read.
        let register = holder.register("r");
        until(async || matches!(timeout(Duration::from_secs(1), register.read()).await, Ok(Ok(_)))).await;
        old.resume();
    });
    until(async || sentinels.primary().await.endpoint() != old.endpoint()).await;

    soon(connect(&sentinels).await.mutex("a").lock()).await.unwrap().release().await.unwrap();
    soon(holder.mutex("a").lock()).await.unwrap().release().await.unwrap();
    assert_eq!(session_of(&holder), session, "the session survives");
}

/// Releases the guard. Without a primary, the outcome is `Unknown` and the release completes later.
async fn release(guard: MutexGuard) {
    if let Err(error) = guard.release().await {
        assert_eq!(error.kind(), ErrorKind::Indeterminate, "{error:?}");
    }
}

#[tokio::test]
async fn a_waiter_takes_over_after_a_failover_with_total_data_loss() {
    let sentinels = RedisSentinels::start(ServerOptions::default()).await;
    let first = connect(&sentinels).await;
    let second = connect(&sentinels).await;
    let guard = first.mutex("a").lock().await.unwrap();
    let session = first.status().borrow().session.clone();
    let waiting = tokio::spawn(async move { second.mutex("a").lock().await });

    let primary = sentinels.primary().await;
    wait_for_replication(primary).await;
    flush_replicas(&sentinels, primary).await;
    let failed_at = Instant::now();
    fail_over(&sentinels, primary).await;

    // The new primary has neither the session nor its entry. If the holder reconnects first, its
    // renewal reports that the session is gone. If the waiter does, its new entry reveals the
    // removal.
    let lost = soon(guard.lost()).await.reason();
    assert_matches!(lost, LossReason::SessionEnded | LossReason::EntryRemoved);
    let next = soon(waiting).await.unwrap().unwrap();
    assert!(failed_at.elapsed() < FAILOVER_TTL, "the server reports the loss before the deadline");
    assert!(next.fencing_token() > guard.fencing_token(), "the clock keeps tokens increasing");
    assert!(!guard.held().is_held(), "the loss is permanent");
    assert_eq!(guard.release().await.unwrap_err().kind(), ErrorKind::Lost);

    soon(next.release()).await.unwrap();
    soon(first.mutex("a").lock()).await.unwrap().release().await.unwrap();
    assert_ne!(first.status().borrow().session, session, "the session did not come back");
}

/// The only documented case in which tokens decrease, and how to fix it.
#[tokio::test]
async fn bumping_the_epoch_restores_token_order_after_a_lossy_failover() {
    let sentinels = RedisSentinels::start(ServerOptions::default()).await;
    let before = connect(&sentinels).await;
    before.mutex("a").lock().await.unwrap().release().await.unwrap();
    let primary = sentinels.primary().await;

    // Simulate a primary with a clock an hour ahead.
    for counter in primary.keys("*:seq").await {
        let number: u64 = primary.command(&["GET", &counter]).await.text().parse().unwrap();
        primary.command(&["SET", &counter, &format!("{:016}", number + 3_600_000_000)]).await;
    }
    let guard = before.mutex("a").lock().await.unwrap();

    wait_for_replication(primary).await;
    flush_replicas(&sentinels, primary).await;
    fail_over(&sentinels, primary).await;
    soon(guard.lost()).await;

    let after = connect(&sentinels).await;
    let fallen = soon(after.mutex("a").lock()).await.unwrap();
    assert!(fallen.fencing_token() < guard.fencing_token(), "the token decreases, as documented");
    fallen.release().await.unwrap();

    let url = url(&sentinels, "epoch=1");
    let raised = leasehold::connect(&url).await.unwrap().mutex("a").lock().await.unwrap();
    assert!(raised.fencing_token() > guard.fencing_token());
}

/// A failover can undo a confirmed write. A waiter is still notified of the next write.
#[tokio::test]
async fn a_failover_can_roll_back_a_register() {
    let sentinels = RedisSentinels::start(ServerOptions::default()).await;
    let session = open_over(config(&sentinels), FAILOVER_TTL).await;
    written(session.write(&register("r"), write("old")).await);
    let primary = sentinels.primary().await;
    wait_for_replication(primary).await;

    let key = primary.keys("*:register:registers/*").await.remove(0);
    let old = primary.command(&["HGETALL", &key]).await.texts();
    let seen = written(session.write(&register("r"), write("new")).await);
    wait_for_replication(primary).await;

    // As if the second write had not arrived.
    for replica in sentinels.servers().iter().filter(|server| server.endpoint() != primary.endpoint()) {
        replica.command(&["CONFIG", "SET", "replica-read-only", "no"]).await;
        replica.command(&[&["HSET".to_owned(), key.clone()], &old[..]].concat()).await;
    }

    fail_over(&sentinels, primary).await;
    let read = soon(retry_transient(async || session.read(&register("r")).await)).await.unwrap();
    assert_eq!(read.value, "old", "the failover undid the write");
    assert!(read.version < seen);

    let waiting = tokio::spawn({
        let session = session.clone();
        async move { session.register_changed(&register("r"), seen).await }
    });
    sleep(Duration::from_millis(300)).await;
    assert!(written(session.write(&register("r"), write("newest")).await) > seen);
    soon(waiting).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_noreplicas_error_triggers_primary_rediscovery() {
    let sentinels = RedisSentinels::start(ServerOptions::default()).await;
    let session = open_over(config(&sentinels), FAILOVER_TTL).await;
    let queue = session.queue(&lock("a"));
    let ids = AttemptIds::new().unwrap();
    let primary = sentinels.primary().await;
    primary.command(&["CONFIG", "SET", "min-replicas-to-write", "3"]).await;
    let connections = primary.command_calls("info").await;
    for _ in 0..3 {
        // `Unavailable` means that the request was certainly not applied.
        assert_fails(try_enqueue(&*queue, ids.next()).await, BackendErrorKind::Unavailable, "NOREPLICAS");
    }
    assert!(
        primary.command_calls("info").await >= connections + 2,
        "the sentinels are asked again each time"
    );
    primary.command(&["CONFIG", "SET", "min-replicas-to-write", "0"]).await;
    soon(enqueue(&*queue, &ids)).await;
}

/// Starts a sentinel that replies to every request with the address `points_to`.
pub(crate) async fn fake_sentinel(points_to: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let (host, port) = points_to.rsplit_once(':').unwrap();
    let answer = format!("*2\r\n${}\r\n{host}\r\n${}\r\n{port}\r\n", host.len(), port.len());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            if stream.read(&mut [0; 1024]).await.is_ok_and(|read| read > 0) {
                let _ = stream.write_all(answer.as_bytes()).await;
            }
        }
    });
    endpoint
}

#[tokio::test]
async fn a_replica_advertised_as_the_primary_is_rejected() {
    let primary = server().await;
    let endpoint = primary.endpoint();
    let (host, port) = endpoint.split_once(':').unwrap();
    let replica = server_with(&["--replicaof", host, port]).await;
    let opened = try_open(RedisConfig::sentinel("m", [fake_sentinel(&replica.endpoint()).await])).await;
    // The error is transient, because a Redis replica may be promoted.
    let error = assert_fails(opened, BackendErrorKind::Unavailable, "a replica");
    assert!(error.to_string().contains(&replica.endpoint()), "{error}");
    let right = RedisConfig::sentinel("m", [fake_sentinel(&endpoint).await]).accept_data_loss(true);
    try_open(right).await.unwrap().close().await;
    let reached = Proxy::start(&endpoint).await;
    let behind = RedisConfig::sentinel("m", [fake_sentinel("10.9.8.7:6379").await]).accept_data_loss(true);
    try_open(behind.map_address("10.9.8.7:6379", reached.endpoint())).await.unwrap().close().await;
    assert!(reached.connections() > 0);
}

#[tokio::test]
async fn unresponsive_or_unreachable_sentinels_are_skipped() {
    let primary = server().await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent_endpoint = silent.local_addr().unwrap().to_string();
    let sentinels = [silent_endpoint.clone(), "127.0.0.1:1".into(), fake_sentinel(&primary.endpoint()).await];
    try_open(RedisConfig::sentinel("m", sentinels).accept_data_loss(true)).await.unwrap().close().await;
    let opened = try_open(RedisConfig::sentinel("m", ["127.0.0.1:1", &silent_endpoint])).await;
    assert_fails(opened, BackendErrorKind::Unavailable, "127.0.0.1:1");
}

#[tokio::test]
async fn a_wrong_sentinel_password_or_master_name_is_reported() {
    let primary = server().await;
    let endpoint = primary.endpoint();
    let (host, port) = endpoint.split_once(':').unwrap();
    let options = ServerOptions::default()
        .config_line(format!("sentinel monitor mymaster {host} {port} 1"))
        .config_line("requirepass pass");
    let sentinel: Server<Sentinel> = Server::start(options).await;
    let config = |name: &str| RedisConfig::sentinel(name, [sentinel.endpoint()]).accept_data_loss(true);

    for wrong in [config("mymaster"), config("mymaster").sentinel_password("hunter2")] {
        let opened = try_open(wrong).await;
        let error = assert_fails(opened, BackendErrorKind::Unauthenticated, &sentinel.endpoint());
        assert!(!error.to_string().contains("hunter2"), "{error}");
    }

    let opened = try_open(config("other").sentinel_password("pass")).await;
    assert_fails(opened, BackendErrorKind::InvalidConfig, "\"other\"");

    try_open(config("mymaster").sentinel_password("pass")).await.unwrap().close().await;
    try_open(config("mymaster").sentinel_user("default", "pass")).await.unwrap().close().await;

    let options = "sentinel_password=pass&accept_data_loss=true";
    let url = format!("redis+sentinel://{}/mymaster/team/prod?{options}", sentinel.endpoint());
    let coordinator = leasehold::connect(&url).await.unwrap();
    coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();
    assert!(primary.keys("{team/prod}:*").await.iter().any(|key| key.ends_with(":seq")));

    let backend = RedisBackend::new(config("mymaster").sentinel_password("pass")).unwrap();
    let reports = backend.server_reports(Duration::from_secs(2)).await.unwrap();
    assert_eq!(reports.iter().map(|report| &report.endpoint).collect::<Vec<_>>(), [&endpoint]);
}

#[tokio::test]
async fn a_session_without_a_primary_becomes_suspect_then_expires() {
    let sentinels = RedisSentinels::start(ServerOptions::default()).await;
    let session = open_over(config(&sentinels), Duration::from_secs(3)).await;
    for server in sentinels.servers() {
        server.kill().await;
    }
    until_suspect(&*session).await;
    assert_eq!(soon(session.liveness().lost()).await, LossReason::DeadlinePassed);
}

/// The announced address is unreachable, as behind NAT.
#[tokio::test]
async fn the_connect_error_identifies_the_unreachable_primary() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let announced = silent.local_addr().unwrap().to_string();
    let config = RedisConfig::sentinel("main", [fake_sentinel(&announced).await]);
    let options = SessionOptions { connect_timeout: Duration::from_secs(3), ..options(TTL) };
    let opened = RedisBackend::new(config).unwrap().open_session(options).await;
    assert_fails(opened, BackendErrorKind::Unavailable, &format!("Redis at {announced} did not answer"));
}

#[tokio::test]
async fn replica_hostnames_are_resolved_ahead_of_a_failover() {
    // The servers resolve this form of 127.0.0.1, and leasehold takes it for a name.
    const NAME: &str = "127.1";
    let port_of = |server: &RedisServer| server.endpoint().rsplit(':').next().unwrap().to_owned();
    let primary = RedisServer::start(ServerOptions::default()).await;
    let replica = RedisServer::start(ServerOptions::default().arg("--replica-announce-ip").arg(NAME)).await;
    replica.command(&["REPLICAOF", "127.0.0.1", &port_of(&primary)]).await;
    until(async || primary.command(&["INFO", "replication"]).await.text().contains(NAME)).await;

    let options = ServerOptions::default()
        .config_line("sentinel resolve-hostnames yes")
        .config_line("sentinel announce-hostnames yes")
        .config_line(format!("sentinel monitor main {NAME} {} 1", port_of(&primary)));
    let sentinel = Server::<Sentinel>::start(options).await;
    until(async || sentinel.command(&["INFO", "sentinel"]).await.text().contains("slaves=1")).await;

    let (asked, mut ports) = tokio::sync::mpsc::unbounded_channel();
    let resolver = Resolver::new(move |host| {
        let _ = asked.send(host.port().to_string());
        async move { Ok(vec![([127, 0, 0, 1], host.port()).into()]) }
    });
    let config =
        RedisConfig::sentinel("main", [sentinel.endpoint()]).resolver(resolver).accept_data_loss(true);
    let _coordinator = coordinator_over(config, FAILOVER_TTL).await;
    soon(async { while ports.recv().await.unwrap() != port_of(&replica) {} }).await;
}
