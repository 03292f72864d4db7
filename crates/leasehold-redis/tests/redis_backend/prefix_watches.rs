//! Polling the registers under a prefix.

use std::sync::Arc;

use leasehold_core::backend::{LockBackend, Session};
use leasehold_fixtures::reports::{Reports, assert_polls_are_cheap, changes_under};
use leasehold_redis::{RedisBackend, RedisConfig};
use leasehold_testkit::TEST_TIMEOUT;
use leasehold_testkit::proxy::Proxy;

use crate::fixture::*;

/// Opens a session and a read-only connection. Only the former can run scripts.
async fn open_both(endpoint: &str) -> [Arc<dyn Session>; 2] {
    let backend = RedisBackend::new(RedisConfig::new(endpoint)).unwrap();
    let options = || session_options(LONG_TTL, TEST_TIMEOUT);
    [backend.open_session(options()).await.unwrap(), backend.open_read_only(options()).await.unwrap()]
}

async fn follow(session: &Arc<dyn Session>, count: usize) -> Reports {
    let mut reports = Reports::under(session, "a");
    assert_eq!(reports.next().await.unwrap().len(), count);
    reports
}

#[tokio::test]
async fn a_poll_only_downloads_what_has_changed() {
    let server = server().await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let [writer, _] = open_both(&server.endpoint()).await;
    let [watcher, _] = open_both(&proxy.endpoint()).await;

    assert_polls_are_cheap(&*writer, &watcher, &proxy).await;
}

#[tokio::test]
async fn writes_evictions_and_foreign_keys_are_noticed_without_reading_the_others() {
    for kind_of_watcher in 0..2 {
        let server = server().await;
        let sessions = open_both(&server.endpoint()).await;
        for name in ["a-evicted", "a-foreign", "a-unchanged", "a-written"] {
            written(sessions[0].write(&register(name), write("old")).await);
        }
        let mut reports = follow(&sessions[kind_of_watcher], 4).await;

        written(sessions[0].write(&register("a-written"), write("new")).await);
        assert_eq!(reports.next_change().await.unwrap(), ["a-written=new"]);

        server.command(&["DEL", &key("register:registers/a-evicted")]).await;
        assert_eq!(reports.next_change().await.unwrap(), ["-a-evicted"]);

        server.command(&["SET", &key("register:registers/a-foreign"), "text"]).await;
        assert_eq!(reports.next_change().await.unwrap(), ["a-foreign!Corrupt"]);
    }
}

#[tokio::test]
async fn a_reconnection_ends_the_call_even_if_another_request_notices_it() {
    for kind_of_watcher in 0..2 {
        let server = server().await;
        let watcher = open_both(&server.endpoint()).await[kind_of_watcher].clone();
        let following = watcher.clone();
        let mut reports = Reports::of(|mut report| async move {
            // A poll that meets the broken connection fails, which starts over too.
            let _ = following.follow_registers(changes_under("a"), &mut report).await;
            Ok(())
        });
        assert_eq!(reports.next().await.unwrap(), [""; 0]);

        server.command(&["CLIENT", "KILL", "TYPE", "normal"]).await;
        retry_transient(async || watcher.read(&register("a")).await).await;

        assert_eq!(reports.next_change().await, None);
    }
}
