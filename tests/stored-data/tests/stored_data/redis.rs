//! Redis's sample is an RDB file. Its entries are written by scripts, so they are pinned here too.

use std::fs;
use std::path::Path;

use leasehold_core::backend::EnqueueStatus;
use leasehold_fixtures::contract::{lock, register, session_options, try_enqueue};
use leasehold_fixtures::servers::{RedisClient, RedisReply, RedisServer, ServerOptions};
use leasehold_redis::RedisScheme;
use leasehold_stored_data::contents::HOUR;
use leasehold_stored_data::{backend_at, check_records, check_tokens, sample_dirs};
use leasehold_testkit::TEST_TIMEOUT;

async fn restore(dump: &Path) -> RedisServer {
    let server = RedisServer::start(ServerOptions::default()).await;
    server.kill().await;

    // A server with an append-only file ignores `dump.rdb`, but that file may start with a dump.
    let data = server.dir().join("data");
    fs::remove_dir_all(&data).unwrap();
    fs::create_dir(&data).unwrap();
    fs::copy(dump, data.join("appendonly.aof")).unwrap();

    server.restart().await;
    server
}

#[tokio::test]
async fn samples_open() {
    for dir in sample_dirs("redis") {
        let server = restore(&dir.join("dump.rdb")).await;
        let backend = backend_at(RedisScheme, &format!("redis://{}", server.endpoint()));

        check_tokens(&backend).await;
        check_records(&backend).await;
    }
}

#[tokio::test]
async fn keys_and_entries_keep_their_stored_format() {
    const HOLDER: &str = "00000000000000ab0000000000000001";
    const WITHDRAWN: &str = "00000000000000ab0000000000000002";
    let server = RedisServer::start(ServerOptions::default()).await;
    let backend = backend_at(RedisScheme, &format!("redis://{}", server.endpoint()));
    let session = backend.open_session(session_options(HOUR, TEST_TIMEOUT)).await.unwrap();
    let queue = session.queue(&lock("a"));
    let key = |name: &str| format!("{{leasehold}}:{name}");

    let order = try_enqueue(&*queue, HOLDER.parse().unwrap()).await.unwrap();
    queue.withdraw(WITHDRAWN.parse().unwrap(), EnqueueStatus::Unknown).await.unwrap();

    let id = server.command(&["ZRANGE", &key("sessions"), "0", "-1"]).await.texts().remove(0);
    let names = ["entries", "index", "register:!format", "seq", &format!("session:{id}"), "sessions"];
    assert_eq!(server.keys("*").await, names.map(key));

    for (field, value) in [
        (HOLDER.to_owned(), format!("{order:016} {order:016} {id} x locks/a")),
        (format!("={HOLDER}"), "value".to_owned()),
        (format!("!{WITHDRAWN}"), id.clone()),
        (format!(".{id}"), String::new()),
    ] {
        let stored = server.command(&["HGET", &key("entries"), &field]).await;
        assert_eq!(stored, RedisReply::Value(value.into()), "{field}");
    }

    let index = [
        format!("!{id}/"),
        format!("!{id}/e/locks/a/{HOLDER}"),
        format!("!{id}/t/{WITHDRAWN}"),
        format!("locks/a/{order:016}/{HOLDER}"),
    ];
    assert_eq!(server.command(&["ZRANGE", &key("index"), "0", "-1"]).await.texts(), index);
}

/// The samples only use database 0, whose keys have no number.
#[tokio::test]
async fn keys_in_other_databases_keep_their_stored_format() {
    let server = RedisServer::start(ServerOptions::default()).await;
    let backend = backend_at(RedisScheme, &format!("redis://{}/12", server.endpoint()));

    let _session = backend.open_session(session_options(HOUR, TEST_TIMEOUT)).await.unwrap();

    let mut client = RedisClient::connect(&server.endpoint()).await.unwrap();
    client.command(&["SELECT", "12"]).await.unwrap();
    let markers = client.command(&["KEYS", "*!format"]).await.unwrap();
    assert_eq!(markers.texts(), ["{leasehold}@12:register:!format"]);
}

/// A process leaves this tombstone if it stops before the Redis replicas confirm its deletion.
#[tokio::test]
async fn an_unconfirmed_deletion_keeps_its_stored_format() {
    const TOMBSTONE: &str = "{leasehold}:register:registers/a";
    let server = RedisServer::start(ServerOptions::default()).await;
    let backend = backend_at(RedisScheme, &format!("redis://{}", server.endpoint()));
    let session = backend.open_session(session_options(HOUR, TEST_TIMEOUT)).await.unwrap();
    server.command(&["HSET", TOMBSTONE, "unconfirmed", "0000000000000007"]).await;
    server.command(&["ZADD", "{leasehold}:registers", "0", "registers/a"]).await;

    let stored = session.read(&register("a")).await.unwrap();

    assert_eq!(stored, None);
    let left = server.keys("*:register*").await;
    assert_eq!(left, ["{leasehold}:register:!format"], "the read removes the tombstone");
}
