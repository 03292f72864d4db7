//! Polling the registers under a prefix.

use std::sync::Arc;

use leasehold_core::backend::{LockBackend, Session};
use leasehold_fixtures::contract::{register, session_options, write, written};
use leasehold_fixtures::reports::{Reports, assert_polls_are_cheap};
use leasehold_testkit::TEST_TIMEOUT;
use leasehold_testkit::proxy::Proxy;

use crate::fixture::*;
use crate::service::connect;

async fn open(endpoint: &str) -> Arc<dyn Session> {
    connect(endpoint).open_session(session_options(LONG_TTL, TEST_TIMEOUT)).await.unwrap()
}

#[tokio::test]
async fn a_poll_only_downloads_what_has_changed() {
    for is_read_only in [false, true] {
        let server = server_with(&[]).await;
        let proxy = Proxy::start(&server.endpoint()).await;
        let writer = open(&server.endpoint()).await;
        let watcher = if is_read_only {
            connect(&proxy.endpoint()).open_read_only(session_options(LONG_TTL, TEST_TIMEOUT)).await.unwrap()
        } else {
            open(&proxy.endpoint()).await
        };

        assert_polls_are_cheap(&*writer, &watcher, &proxy).await;
    }
}

#[tokio::test]
async fn a_restored_row_is_noticed_by_its_write_or_its_path() {
    let server = server_with(&[]).await;
    let session = open(&server.endpoint()).await;
    written(session.write(&register("a"), write("old")).await);
    let mut reports = Reports::under(&session, "a");
    assert_eq!(reports.next().await.unwrap(), ["a=old"]);
    let admin = Admin::of(&server).await;

    admin
        .run("UPDATE leasehold.registers SET value = 'new', last_write = 'other' WHERE path LIKE '%/a'")
        .await;
    assert_eq!(reports.next_change().await.unwrap(), ["a=new"]);

    admin.run("UPDATE leasehold.registers SET path = path || '2' WHERE path LIKE '%/a'").await;
    assert_eq!(reports.next_change().await.unwrap(), ["-a", "a2=new"]);
}
