//! Servers that can forget acknowledged writes, and the `accept_data_loss` option.

use leasehold::redis::SingleKeyClient;
use leasehold::{Error, ErrorKind};
use leasehold_core::backend::BackendErrorKind;
use leasehold_fixtures::servers::{RedisCluster, RedisServer, ServerOptions};
use leasehold_fixtures::until;
use leasehold_redis::RedisConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::access::PERMISSIONS;
use crate::fixture::*;
use crate::sentinel::fake_sentinel;

const APPEND_ONLY_FIX: &str = "CONFIG SET appendonly yes";
const REPLICAS_FIX: &str = "replicas=1 and run two replicas";

async fn server_without_append_only_file() -> RedisServer {
    server_with(&["--appendonly", "no"]).await
}

async fn until_info_contains(server: &RedisServer, words: &str) {
    until(async || server.command(&["INFO"]).await.text().contains(words)).await;
}

/// Connects both kinds of client, and returns their results.
async fn connect_both(url: &str) -> [Result<(), Error>; 2] {
    let coordinator = leasehold::connect(url).await;
    let keys = SingleKeyClient::from_url(url).unwrap().connect().await;
    [coordinator.map(drop), keys.map(drop)]
}

async fn assert_accepted(url: &str) {
    for connected in connect_both(url).await {
        connected.unwrap_or_else(|error| panic!("{url}: {error}"));
    }
}

/// Asserts that `url` is rejected with exactly these `fixes`, unless the client accepts data loss
/// or is read-only.
async fn assert_rejected(url: &str, fixes: &[&str]) {
    for connected in connect_both(url).await {
        let error = connected.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{error}");

        let remedy = error.remedy().unwrap();
        for fix in [APPEND_ONLY_FIX, REPLICAS_FIX] {
            assert_eq!(remedy.contains(fix), fixes.contains(&fix), "{error}");
        }
        assert!(remedy.contains("accept_data_loss=true"), "{error}");
    }

    let separator = if url.contains('?') { '&' } else { '?' };
    for option in ["accept_data_loss=true", "read_only=true"] {
        assert_accepted(&format!("{url}{separator}{option}")).await;
    }
}

#[tokio::test]
async fn a_server_without_an_append_only_file_is_rejected() {
    let server = server_without_append_only_file().await;

    for options in ["", "?accept_eviction=true"] {
        assert_rejected(&format!("redis://{}{options}", server.endpoint()), &[APPEND_ONLY_FIX]).await;
    }
}

#[tokio::test]
async fn the_check_needs_no_extra_permissions_and_writes_nothing() {
    let server = server_without_append_only_file().await;
    server.command(&[&["ACL", "SETUSER", "app", "on", ">secret"], &PERMISSIONS[..]].concat()).await;
    let config = RedisConfig::new(server.endpoint()).user("app", "secret");

    assert_fails(try_open(config.clone()).await, BackendErrorKind::InvalidConfig, "append-only");
    assert_eq!(server.keys("*").await, [""; 0]);

    server.command(&["CONFIG", "SET", "appendonly", "yes"]).await;
    try_open(config).await.unwrap().close().await;
}

#[tokio::test]
async fn a_server_that_refuses_config_gets_advice_that_can_be_followed() {
    let managed = ["--appendonly", "no", "--rename-command", "CONFIG", "", "--repl-diskless-sync-delay", "0"];
    let primary = server_with(&managed).await;
    let url = format!("redis://{}", primary.endpoint());
    let last_resort = async || {
        let error = leasehold::connect(&url).await.unwrap_err();
        let (first, last) = error.remedy().unwrap().split_once("only if the service has no").unwrap();
        assert!(first.contains("administrator") && !first.contains("accept_data_loss"), "{error}");
        last.to_owned()
    };

    let alone = last_resort().await;
    assert!(alone.contains("accept_data_loss=true") && !alone.contains("replicas"), "{alone}");

    let _replica = replica_of(&primary).await;
    until_info_contains(&primary, "state=online").await;

    let replicated = last_resort().await;
    assert!(
        replicated.contains("accept_data_loss=true") && replicated.contains("replicas=1"),
        "{replicated}"
    );
    assert_accepted(&format!("{url}?accept_data_loss=true&replicas=1")).await;
}

#[tokio::test]
async fn a_primary_with_a_replica_needs_both_an_append_only_file_and_the_replicas_option() {
    let primary = server_with(&["--appendonly", "no", "--repl-diskless-sync-delay", "0"]).await;
    let _replica = replica_of(&primary).await;
    until_info_contains(&primary, "state=online").await;
    let url = format!("redis://{}", primary.endpoint());
    let waiting_url = format!("{url}?replicas=1");

    assert_rejected(&url, &[APPEND_ONLY_FIX, REPLICAS_FIX]).await;
    assert_rejected(&waiting_url, &[APPEND_ONLY_FIX]).await;

    primary.command(&["CONFIG", "SET", "appendonly", "yes"]).await;
    assert_rejected(&url, &[REPLICAS_FIX]).await;
    assert_accepted(&waiting_url).await;
}

#[tokio::test]
async fn sentinel_needs_the_replicas_option_even_while_no_replica_is_connected() {
    let primary = server().await;
    let url = format!("redis+sentinel://{}/m", fake_sentinel(&primary.endpoint()).await);

    assert_rejected(&url, &[REPLICAS_FIX]).await;
    assert_accepted(&format!("{url}?replicas=1")).await;
}

#[tokio::test]
async fn a_backup_in_progress_does_not_count_as_a_replica() {
    // The delay keeps the backup from finishing.
    let server = server_with(&["--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "3600"]).await;

    // This is how `redis-cli --rdb` downloads a snapshot.
    let mut backup = TcpStream::connect(server.endpoint()).await.unwrap();
    backup.write_all(b"REPLCONF capa eof\r\n").await.unwrap();
    backup.read_exact(&mut [0; b"+OK\r\n".len()]).await.unwrap();
    backup.write_all(b"SYNC\r\n").await.unwrap();
    until_info_contains(&server, "connected_slaves:1").await;

    assert_accepted(&format!("redis://{}", server.endpoint())).await;
}

#[tokio::test]
async fn a_replica_that_announces_no_port_counts_as_a_replica() {
    let primary = server_with(&["--repl-diskless-sync-delay", "0"]).await;
    let endpoint = primary.endpoint();
    let (host, port) = endpoint.split_once(':').unwrap();

    // A replica that doesn't listen for TCP connections has no port to announce.
    let replica = server().await;
    let script = ["CONFIG SET port 0", &format!("REPLICAOF {host} {port}"), ""].join("\r\n");
    let mut connection = TcpStream::connect(replica.endpoint()).await.unwrap();
    connection.write_all(script.as_bytes()).await.unwrap();
    until_info_contains(&primary, "port=0,state=online").await;

    assert_rejected(&format!("redis://{endpoint}"), &[REPLICAS_FIX]).await;
    assert_accepted(&format!("redis://{endpoint}?replicas=1")).await;
}

#[tokio::test]
async fn a_cluster_is_judged_by_the_primary_of_the_namespace() {
    // Only the first primary has a Redis replica.
    let cluster = RedisCluster::start(ServerOptions::default(), 1).await;
    let replicated = "b";
    let volatile = "c";
    let sound = "a";
    for (node, namespace) in cluster.nodes().iter().zip([replicated, volatile, sound]) {
        assert_eq!(cluster.primary_of(namespace).await.endpoint(), node.endpoint());
    }
    cluster.primary_of(volatile).await.command(&["CONFIG", "SET", "appendonly", "no"]).await;
    let seed = cluster.primary_of(sound).await.endpoint();
    let connect = async |path: &str| leasehold::connect(&format!("redis+cluster://{seed}/{path}")).await;

    for (namespace, fix) in [(replicated, REPLICAS_FIX), (volatile, APPEND_ONLY_FIX)] {
        let error = connect(namespace).await.unwrap_err();
        assert!(error.remedy().unwrap().contains(fix), "{error}");
        connect(&format!("{namespace}?accept_data_loss=true")).await.unwrap();
    }
    connect(sound).await.unwrap();
}

/// The server was fixed with `CONFIG SET`, but restarts without that setting.
#[tokio::test]
async fn a_reopened_session_is_rejected_until_the_server_is_fixed() {
    let server = server_without_append_only_file().await;
    server.command(&["CONFIG", "SET", "appendonly", "yes"]).await;
    let coordinator = new_coordinator(&server.endpoint(), TTL).await;
    let mutex = coordinator.mutex("a");
    let guard = soon(mutex.lock()).await.unwrap();

    server.kill().await;
    server.restart().await;
    soon(guard.lost()).await;

    let error = soon(mutex.lock()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{error}");
    assert!(error.remedy().unwrap().contains(APPEND_ONLY_FIX), "{error}");

    server.command(&["CONFIG", "SET", "appendonly", "yes"]).await;
    until(async || mutex.try_lock().await.is_ok()).await;
}

/// Redis reports `aof_enabled:0` while it replays its append-only file.
#[tokio::test]
async fn a_server_that_is_loading_its_data_is_waited_for() {
    // The delay applies to each command in the file, so the replay would take minutes.
    let server = server_with(&["--key-load-delay", "200"]).await;
    server.command(&["EVAL", "for _ = 1, 500000 do redis.call('INCR', 'n') end return 0", "0"]).await;
    let coordinator = new_coordinator(&server.endpoint(), TTL).await;
    let mutex = coordinator.mutex("a");
    let guard = soon(mutex.lock()).await.unwrap();

    server.kill().await;
    server.respawn().await;
    soon(guard.lost()).await;
    let waiting = tokio::spawn(async move { mutex.lock().await.map(drop) });

    until(async || {
        let error = try_open(RedisConfig::new(server.endpoint())).await.map(drop).unwrap_err();
        assert_eq!(error.kind(), BackendErrorKind::Unavailable, "{error}");
        error.to_string().contains("is starting up")
    })
    .await;

    server.command(&["CONFIG", "SET", "key-load-delay", "0"]).await;
    soon(waiting).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_holder_keeps_its_lock_when_it_reconnects_to_a_server_that_has_gained_a_replica() {
    let primary = server().await;
    let coordinator = new_coordinator(&primary.endpoint(), LONG_TTL).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();

    let _replica = replica_of(&primary).await;
    until_info_contains(&primary, "connected_slaves:1").await;
    primary.command(&["CLIENT", "KILL", "TYPE", "normal"]).await;

    soon(coordinator.mutex("b").lock()).await.unwrap().release().await.unwrap();
    assert!(guard.is_held());
}
