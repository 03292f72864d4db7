//! The `replicas` option, which makes grants, writes and renewals wait for Redis replicas.

use std::time::Duration;

use leasehold::redis::SingleKeyClient;
use leasehold::{Coordinator, Error, ErrorKind};
use leasehold_core::backend::{BackendErrorKind, Clock, KeyKind, LockBackend, SessionOptions, Severity};
use leasehold_fixtures::servers::{RedisCluster, RedisSentinels, RedisServer, ServerOptions};
use leasehold_fixtures::{spawn_lock, until, until_queued};
use leasehold_redis::{RedisBackend, RedisConfig};
use leasehold_testkit::is_busy;
use leasehold_testkit::proxy::Proxy;

use crate::access::PERMISSIONS;
use crate::fixture::*;

/// Options for operations that must fail. The timeout is long enough for a busy machine.
const SHORT_TIMEOUT: &str = "replicas=1&ttl=60s&request_timeout=2s";

/// Options with which `WAIT` never times out during a test.
const LONG_TIMEOUT: &str = "replicas=1&ttl=60s&request_timeout=10m";

/// The TTL of a holder that must renew during a test, but never lose its lock.
const RENEWED_TTL: Duration = Duration::from_secs(30);

/// A primary with a Redis replica.
struct Pair {
    primary: RedisServer,
    replica: RedisServer,
}

impl Pair {
    async fn start() -> Self {
        let primary = server_with(&["--repl-diskless-sync-delay", "0"]).await;
        let replica = replica_of(&primary).await;
        primary.command(&["SET", "replicated", "?"]).await;
        until(async || !replica.keys("replicated").await.is_empty()).await;
        Self { primary, replica }
    }

    async fn connect(&self, options: &str) -> Coordinator {
        connect(&self.primary.endpoint(), options).await
    }

    /// Stops the replication. The Redis replica keeps its data, and can be promoted.
    async fn cut(&self) {
        self.replica.command(&["CONFIG", "SET", "masterauth", "wrong"]).await;
        self.primary.command(&["CLIENT", "KILL", "TYPE", "replica"]).await;
    }

    async fn heal(&self) {
        self.replica.command(&["CONFIG", "SET", "masterauth", ""]).await;
    }

    /// Returns the ids of the primary's connections that are blocked in `WAIT`.
    async fn blocked_clients(&self) -> Vec<String> {
        let clients = self.primary.command(&["CLIENT", "LIST"]).await.text();
        let blocked = clients.lines().filter(|client| client.contains(" flags=b "));
        blocked.map(|client| client.split(' ').next().unwrap().to_owned()).collect()
    }

    async fn until_blocked(&self) {
        until(async || !self.blocked_clients().await.is_empty()).await;
    }
}

async fn connect(endpoint: &str, options: &str) -> Coordinator {
    leasehold::connect(&format!("redis://{endpoint}?{options}")).await.unwrap()
}

async fn connect_single_key(endpoint: &str, options: &str) -> SingleKeyClient {
    SingleKeyClient::from_url(format!("redis://{endpoint}?{options}")).unwrap().connect().await.unwrap()
}

/// Returns the time at which a session expires on `server`.
async fn expiry_at(server: &RedisServer, session: &str) -> String {
    server.command(&["ZSCORE", &key("sessions"), session]).await.text()
}

#[track_caller]
fn assert_unconfirmed<T>(outcome: Result<T, Error>, kind: ErrorKind) {
    let error = outcome.map(drop).unwrap_err();
    assert_eq!(error.kind(), kind, "{error}");
    assert!(error.to_string().contains("replicas"), "{error}");
}

#[tokio::test]
async fn acknowledged_grants_and_writes_survive_a_failover() {
    let pair = Pair::start().await;
    let coordinator = pair.connect(LONG_TIMEOUT).await;
    pair.cut().await;
    let locking = spawn_lock(coordinator.mutex("a"));
    let register = coordinator.register("r");
    let writing = tokio::spawn(async move { register.write("v").await });
    pair.until_blocked().await;
    assert!(!locking.is_finished() && !writing.is_finished());
    pair.heal().await;
    let _guard = soon(locking).await.unwrap().unwrap();
    soon(writing).await.unwrap().unwrap();
    pair.primary.kill().await;
    pair.replica.command(&["REPLICAOF", "NO", "ONE"]).await;
    let next = connect(&pair.replica.endpoint(), "ttl=60s").await;
    assert!(is_busy(next.mutex("a").try_lock().await), "the lock has two holders");
    assert_eq!(next.register("r").read().await.unwrap().unwrap().value, "v");
}

#[tokio::test]
#[ignore = "needs a machine that is not overloaded"]
async fn a_write_and_its_replication_wait_have_separate_timeouts() {
    let pair = Pair::start().await;
    let proxy = Proxy::start(&pair.primary.endpoint()).await;
    let register = connect(&proxy.endpoint(), "replicas=1&ttl=10m&request_timeout=8s").await.register("r");
    register.write("loads the scripts").await.unwrap();
    proxy.delay(Duration::from_millis(2100));
    register.write("v").await.unwrap();
}

/// A Redis replica answers `WAIT` with an error of its own.
#[tokio::test]
async fn a_job_that_finishes_during_a_planned_failover_is_recorded() {
    let pair = Pair::start().await;
    let coordinator = pair.connect("replicas=1&ttl=60s&request_timeout=30s").await;
    let says = async |section, words| pair.primary.command(&["INFO", section]).await.text().contains(words);
    let once = coordinator.once("billing");

    let killed = tokio::sync::Notify::new();
    let job = once.run(async |_| {
        pair.primary.command(&["FAILOVER"]).await;
        until(async || says("replication", "master_link_status:up").await).await;
        pair.primary.command(&["CLIENT", "KILL", "TYPE", "normal"]).await;
        killed.notify_one();
        Ok::<_, Error>("done")
    });

    let failback = async {
        // Killing the connections would also disconnect these commands.
        soon(killed.notified()).await;
        until(async || {
            let stats = pair.primary.command(&["INFO", "commandstats"]).await;
            stats
                .text()
                .lines()
                .any(|line| line.starts_with("cmdstat_wait:") && !line.ends_with("failed_calls=0"))
        })
        .await;
        pair.replica.command(&["FAILOVER"]).await;
    };

    tokio::join!(job, failback).0.unwrap().unwrap();
    assert_eq!(once.completion().await.unwrap().unwrap().result(), "done");
}

#[tokio::test]
async fn try_lock_fails_without_replicas_and_leaves_no_entries() {
    let server = server().await;
    let coordinator = connect(&server.endpoint(), SHORT_TIMEOUT).await;
    let keys = SingleKeyClient::from_url(format!("redis://{}?{SHORT_TIMEOUT}", server.endpoint())).unwrap();
    let mutex = coordinator.mutex("a");
    let other = coordinator.mutex("b");
    let key = keys.connect().await.unwrap().lock("key");
    let semaphore = coordinator.semaphore("s", 2);
    let shared = coordinator.rw_lock("rw");

    tokio::join!(
        async { assert_unconfirmed(mutex.try_lock().await, ErrorKind::Unavailable) },
        async {
            assert_unconfirmed(other.try_lock_for(Duration::from_secs(3)).await, ErrorKind::Unavailable)
        },
        async { assert_unconfirmed(semaphore.try_acquire().await, ErrorKind::Unavailable) },
        async { assert_unconfirmed(shared.try_read().await, ErrorKind::Unavailable) },
        async { assert_unconfirmed(key.ttl(LONG_TTL).try_lock().await, ErrorKind::Unavailable) },
    );

    // Only the session's own member stays.
    until(async || server.command(&["ZCARD", &crate::fixture::key("index")]).await.text() == "1").await;
    until(async || server.keys("key").await.is_empty()).await;
}

#[tokio::test]
async fn a_client_that_accepts_data_loss_still_waits_for_replicas() {
    let server = server_with(&["--appendonly", "no"]).await;
    let options = format!("{SHORT_TIMEOUT}&accept_data_loss=true");
    let mutex = connect(&server.endpoint(), &options).await.mutex("a");
    let key = connect_single_key(&server.endpoint(), &options).await.lock("key");

    let (from_mutex, from_key) = tokio::join!(mutex.try_lock(), key.try_lock());

    assert_unconfirmed(from_mutex, ErrorKind::Unavailable);
    assert_unconfirmed(from_key, ErrorKind::Unavailable);
}

#[tokio::test]
async fn a_waiter_keeps_its_place_during_a_replica_outage() {
    let pair = Pair::start().await;
    let holder = pair.connect(LONG_TIMEOUT).await;
    let waiter = pair.connect(SHORT_TIMEOUT).await;
    let guard = holder.mutex("a").lock().await.unwrap();
    let first = spawn_lock(waiter.mutex("a"));
    until_queued(&holder, "a", 2).await;
    let second = spawn_lock(holder.mutex("a"));
    until_queued(&holder, "a", 3).await;
    pair.cut().await;
    let waits = pair.primary.command_calls("wait").await;
    guard.release().await.unwrap();
    until(async || first.is_finished() || pair.primary.command_calls("wait").await >= waits + 2).await;
    assert!(!first.is_finished(), "no replica has the handoff");
    pair.heal().await;
    soon(first).await.unwrap().unwrap().release().await.unwrap();
    soon(second).await.unwrap().unwrap().release().await.unwrap();
}

/// The holder's session expires at a primary that is cut off, but lives on at the successor.
#[tokio::test]
async fn a_handoff_on_a_replaced_primary_does_not_grant_the_lock() {
    let pair = Pair::start().await;
    let route = Proxy::start(&pair.primary.endpoint()).await;
    let holder = pair.connect(LONG_TIMEOUT).await;
    let resolver = resolving_to([route.endpoint(), pair.replica.endpoint()]);
    let config = RedisConfig::new("redis.test:6379").resolver(resolver).replicas(1);
    let waiter = coordinator_over(config, LONG_TTL).await;

    let _guard = holder.mutex("a").lock().await.unwrap();
    let waiting = spawn_lock(waiter.mutex("a"));
    until_queued(&holder, "a", 2).await;
    holder.register("replicated").write("?").await.unwrap();

    pair.replica.command(&["REPLICAOF", "NO", "ONE"]).await;
    let _spare = replica_of(&pair.replica).await;
    pair.primary.command(&["DEL", &key(&format!("session:{}", session_of(&holder).unwrap()))]).await;
    until_queued(&waiter, "a", 1).await;
    pair.until_blocked().await;

    route.cut();
    soon(waiter.mutex("b").lock()).await.unwrap().release().await.unwrap();
    until_queued(&waiter, "a", 2).await;
    assert!(!waiting.is_finished(), "the lock has two holders");
}

#[tokio::test]
async fn an_unconfirmed_write_is_never_reported_as_done() {
    let pair = Pair::start().await;
    let with_long_timeout = pair.connect(LONG_TIMEOUT).await;
    let coordinator = pair.connect(SHORT_TIMEOUT).await;
    with_long_timeout.register("old").write("v").await.unwrap();
    with_long_timeout.counter("c").add(1).await.unwrap();
    pair.cut().await;
    let register = coordinator.register("r");
    let counter = coordinator.counter("c");
    tokio::join!(async { assert_unconfirmed(register.write("v").await, ErrorKind::Indeterminate) }, async {
        assert_unconfirmed(counter.add(1).await, ErrorKind::Indeterminate)
    },);
    let other = open_over(RedisConfig::new(pair.primary.endpoint()).replicas(1), LONG_TTL).await;
    assert_fails(other.read(&crate::fixture::register("r")).await, BackendErrorKind::Unavailable, "replicas");
    assert_eq!(coordinator.register("old").read().await.unwrap().unwrap().value, "v");
    pair.heal().await;
    assert_eq!(soon(with_long_timeout.counter("c").read()).await.unwrap(), 2, "the write was applied once");
}

#[tokio::test]
async fn an_unconfirmed_deletion_is_never_reported_as_done() {
    let pair = Pair::start().await;
    let session = open_over(RedisConfig::new(pair.primary.endpoint()).replicas(1), LONG_TTL).await;
    let plain = open_over(RedisConfig::new(pair.primary.endpoint()).accept_data_loss(true), LONG_TTL).await;
    let confirmed = written(plain.write(&register("a"), write("v")).await);
    let unconfirmed = written(plain.write(&register("r"), write("v")).await);

    soon(retry_transient(async || session.delete(&register("a"), confirmed).await)).await;
    let replicated = pair.replica.command(&["HEXISTS", &key("register:registers/a"), "value"]).await;
    assert_eq!(replicated.text(), "0");

    pair.cut().await;
    let path = register("r");
    for _ in ["first", "repeated"] {
        assert_fails(session.delete(&path, unconfirmed).await, BackendErrorKind::Indeterminate, "replicas");
    }
    assert_fails(session.read(&path).await, BackendErrorKind::Unavailable, "replicas");
    assert_eq!(session.registers(KeyKind::Register, "", "", 10).await.unwrap(), [register("r")]);

    pair.heal().await;
    assert_eq!(soon(retry_transient(async || session.read(&path).await)).await, None);
    assert_eq!(pair.primary.keys("*:register*").await, [key("register:!format")], "no tombstone is left");
}

#[tokio::test]
async fn a_blocked_grant_does_not_delay_renewals_or_releases() {
    let pair = Pair::start().await;
    let coordinator = pair.connect(&format!("replicas=1&ttl={RENEWED_TTL:?}&request_timeout=10m")).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    pair.cut().await;
    let waiting = spawn_lock(coordinator.mutex("b"));
    pair.until_blocked().await;
    let session = session_of(&coordinator).unwrap();
    let grant = pair.blocked_clients().await.remove(0);
    let before = expiry_at(&pair.primary, &session).await;
    until(async || expiry_at(&pair.primary, &session).await != before).await;
    soon(guard.release()).await.unwrap();
    assert!(!waiting.is_finished());
    assert!(pair.blocked_clients().await.contains(&grant), "the first WAIT still blocks");
}

#[tokio::test]
async fn a_blocked_renewal_does_not_delay_requests_or_releases() {
    let pair = Pair::start().await;
    let keys = connect_single_key(&pair.primary.endpoint(), LONG_TIMEOUT).await;
    let guard = keys.lock("key").ttl(RENEWED_TTL).lock().await.unwrap();
    pair.cut().await;
    pair.until_blocked().await;

    assert!(is_busy(soon(keys.lock("key").try_lock()).await));
    assert!(!pair.blocked_clients().await.is_empty(), "the renewal is still waiting");
    soon(guard.release()).await.unwrap();

    assert_eq!(pair.primary.keys("key").await, [""; 0]);
}

#[tokio::test]
async fn a_session_on_a_replaced_primary_is_lost_before_the_next_grant() {
    let pair = Pair::start().await;
    let holder = pair.connect(&format!("replicas=1&ttl={TTL:?}")).await;
    let guard = soon(holder.mutex("a").lock()).await.unwrap();

    pair.replica.command(&["REPLICAOF", "NO", "ONE"]).await;
    let next = connect(&pair.replica.endpoint(), "ttl=60s").await;
    let _next_guard = soon(next.mutex("a").lock()).await.unwrap();

    assert!(!guard.held().is_held(), "the lock has two holders");
}

#[tokio::test]
async fn a_single_key_on_a_replaced_primary_is_lost_before_the_next_grant() {
    let pair = Pair::start().await;
    let holder = connect_single_key(&pair.primary.endpoint(), LONG_TIMEOUT).await;
    let guard = soon(holder.lock("key").ttl(TTL).lock()).await.unwrap();

    pair.replica.command(&["REPLICAOF", "NO", "ONE"]).await;
    let next = connect_single_key(&pair.replica.endpoint(), "request_timeout=10m").await;
    let _next_guard = soon(next.lock("key").lock()).await.unwrap();

    assert!(!guard.held().is_held(), "the lock has two holders");
}

/// The old primary still answers, so the missing confirmation is the only reason to leave it.
#[tokio::test]
async fn an_unconfirmed_renewal_moves_the_holder_to_the_new_primary() {
    let pair = Pair::start().await;
    let _spare = replica_of(&pair.replica).await;
    let resolver = resolving_to([pair.primary.endpoint(), pair.replica.endpoint()]);
    let config = RedisConfig::new("redis.test:6379").resolver(resolver).replicas(1);
    let backend = RedisBackend::new(config).unwrap();
    let (clock, clock_handle) = Clock::manual();
    let options = SessionOptions { clock, ..options(RENEWED_TTL) };
    let session = soon(retry_transient(|| backend.open_session(options.clone()))).await;
    // Opening a session does not wait for Redis replicas, because the session holds nothing yet.
    until(async || !pair.replica.keys(&key("sessions")).await.is_empty()).await;

    pair.replica.command(&["REPLICAOF", "NO", "ONE"]).await;
    let first_deadline = deadline_of(&*session);
    let first_expiry = expiry_at(&pair.replica, &session.id()).await;
    clock_handle.advance(Duration::from_secs(1));
    until(async || deadline_of(&*session) > first_deadline).await;

    assert_ne!(expiry_at(&pair.replica, &session.id()).await, first_expiry);
}

#[tokio::test]
async fn concurrent_grants_share_wait_commands() {
    const LOCKS: usize = 200;
    let pair = Pair::start().await;
    let coordinator = pair.connect(LONG_TIMEOUT).await;
    coordinator.mutex("loads the scripts").lock().await.unwrap().release().await.unwrap();
    pair.replica.pause();
    let waits = pair.primary.command_calls("wait").await;
    let locking: Vec<_> =
        (0..LOCKS).map(|number| spawn_lock(coordinator.mutex(number.to_string()))).collect();
    until(async || {
        pair.primary.command(&["HLEN", &key("entries")]).await.text() == (2 * LOCKS + 1).to_string()
    })
    .await;
    pair.replica.resume();
    for lock in locking {
        drop(soon(lock).await.unwrap().unwrap());
    }
    let waits = pair.primary.command_calls("wait").await - waits;
    assert!(waits <= 20, "{waits} waits for {LOCKS} grants");
}

#[tokio::test]
async fn a_full_server_still_confirms_a_handoff() {
    let pair = Pair::start().await;
    let coordinator = pair.connect(LONG_TIMEOUT).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    let waiting = spawn_lock(coordinator.mutex("a"));
    until_queued(&coordinator, "a", 2).await;
    pair.primary.command(&["CONFIG", "SET", "maxmemory", "1"]).await;
    guard.release().await.unwrap();
    drop(soon(waiting).await.unwrap().unwrap());
}

#[tokio::test]
async fn a_single_key_lock_is_granted_only_once_replicated() {
    let pair = Pair::start().await;
    let lock = connect_single_key(&pair.primary.endpoint(), LONG_TIMEOUT).await.lock("key");
    pair.cut().await;
    let locking = tokio::spawn(async move { lock.lock().await });
    pair.until_blocked().await;
    assert!(!locking.is_finished());
    pair.heal().await;
    let _guard = soon(locking).await.unwrap().unwrap();
    assert_eq!(pair.replica.keys("key").await, ["key"]);
}

#[tokio::test]
async fn grants_wait_for_replicas_after_a_sentinel_failover() {
    let sentinels = RedisSentinels::start(ServerOptions::default()).await;
    let config = RedisConfig::sentinel(RedisSentinels::NAME, sentinels.endpoints()).replicas(1);
    let coordinator = coordinator_over(config, Duration::from_secs(60)).await;
    let guard = soon(coordinator.mutex("a").lock()).await.unwrap();
    sentinels.primary().await.kill().await;
    let primary = sentinels.primary().await;
    drop(soon(coordinator.mutex("b").lock()).await.unwrap());
    assert!(primary.command_calls("wait").await >= 2, "one WAIT for the probe, and one for the grant");
    assert!(guard.held().is_held());
}

#[tokio::test]
async fn grants_wait_for_the_replicas_of_the_slot_owner() {
    let cluster = RedisCluster::start(ServerOptions::default(), 3).await;
    let url = |options| format!("redis+cluster://{}?{options}", cluster.endpoints().join(","));
    let coordinator = leasehold::connect(&url(LONG_TIMEOUT)).await.unwrap();
    drop(soon(coordinator.mutex("a").lock()).await.unwrap());
    soon(coordinator.register("r").write("v")).await.unwrap();
    let coordinator = leasehold::connect(&url("replicas=2&request_timeout=2s")).await.unwrap();
    assert_unconfirmed(coordinator.mutex("b").try_lock().await, ErrorKind::Unavailable);
}

#[tokio::test]
async fn connecting_fails_if_the_wait_command_is_unavailable() {
    let renamed = server_with(&["--rename-command", "WAIT", ""]).await;
    let config = RedisConfig::new(renamed.endpoint());
    assert_fails(
        try_open(config.clone().replicas(1)).await,
        BackendErrorKind::Unsupported,
        "replicas option",
    );
    try_open(config).await.unwrap().close().await;

    let server = server().await;
    server
        .command(&[&["ACL", "SETUSER", "app", "on", ">secret"], &PERMISSIONS[..], &["-wait"]].concat())
        .await;
    let config = RedisConfig::new(server.endpoint()).user("app", "secret").replicas(1);
    assert_fails(try_open(config.clone()).await, BackendErrorKind::PermissionDenied, "+wait");
    assert_eq!(server.keys("*").await, [""; 0]);
    server.command(&["ACL", "SETUSER", "app", "+wait"]).await;
    try_open(config).await.unwrap().close().await;
}

#[tokio::test]
async fn an_invalid_replica_count_is_rejected() {
    for value in ["", "-1", "1.5", "all", "true", "4294967296"] {
        let error = leasehold::builder(format!("redis://a?replicas={value}")).map(drop).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{value}");
        assert!(error.to_string().contains("replicas"), "{error}");
    }
}

#[tokio::test]
async fn the_server_report_compares_required_and_connected_replicas() {
    let pair = Pair::start().await;
    for (options, expected) in [
        ("accept_data_loss=true", Some(Severity::Warning)),
        ("replicas=1", None),
        ("replicas=2", Some(Severity::Problem)),
    ] {
        let reports = pair.connect(options).await.server_reports().await.unwrap();
        assert_eq!(reports[0].findings.first().map(|finding| finding.severity), expected, "{reports:?}");
    }
}

/// Makes the primary refuse new connections, while the existing ones keep working.
async fn refuse_new_connections(server: &RedisServer) {
    server.command(&["ACL", "SETUSER", "app", "resetpass", ">rotated"]).await;
}

/// Creates a user, and returns the endpoint with its credentials.
async fn add_user(server: &RedisServer) -> String {
    server.command(&["ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all"]).await;
    format!("app:secret@{}", server.endpoint())
}

#[tokio::test]
async fn a_single_key_is_renewed_while_the_server_refuses_new_connections() {
    let pair = Pair::start().await;
    let keys = connect_single_key(&add_user(&pair.primary).await, LONG_TIMEOUT).await;
    let guard = keys.lock("key").ttl(RENEWED_TTL).lock().await.unwrap();
    let expiry = async || pair.primary.command(&["PEXPIRETIME", "key"]).await.text();
    let first_expiry = expiry().await;

    refuse_new_connections(&pair.primary).await;
    until(async || expiry().await != first_expiry).await;

    assert!(guard.held().is_held(), "{}", guard.held().lost().await);
}

#[tokio::test]
async fn a_short_replica_outage_keeps_the_lock_while_the_server_refuses_new_connections() {
    let pair = Pair::start().await;
    let options = format!("replicas=1&ttl={RENEWED_TTL:?}");
    let coordinator = connect(&add_user(&pair.primary).await, &options).await;
    let guard = soon(coordinator.mutex("a").lock()).await.unwrap();
    let session = session_of(&coordinator).unwrap();
    refuse_new_connections(&pair.primary).await;

    // The outage lasts for a single `WAIT`.
    pair.replica.pause();
    pair.until_blocked().await;
    until(async || pair.blocked_clients().await.is_empty()).await;
    pair.replica.resume();

    // A renewal that was already on its way doesn't prove anything.
    for _ in 0..2 {
        let before = expiry_at(&pair.primary, &session).await;
        until(async || !guard.held().is_held() || expiry_at(&pair.primary, &session).await != before).await;
    }
    assert!(guard.held().is_held(), "{}", guard.held().lost().await);
}
