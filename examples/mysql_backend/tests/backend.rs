//! Tests for what the conformance suite can't check from the outside.

mod server;

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use leasehold::backend::{
    AttemptIds, BackendError, BackendErrorKind, Clock, EnqueueOutcome, EnqueueStatus, HeldEntry, KeyKind,
    KeyPath, Mode, Namespace, NewEntry, RegisterWrite, RegisterWriteOutcome, Scheme, ServiceUrl, Session,
    SessionOptions,
};
use leasehold_mysql_example::MySqlScheme;
use leasehold_testkit::proxy::Proxy;
use mysql_async::prelude::Queryable;
use tokio::time::{sleep, timeout};

use crate::server::Server;

const MINUTE: Duration = Duration::from_secs(60);
const SHORT_TTL: Duration = Duration::from_secs(24);

#[tokio::test]
async fn the_demo_runs() {
    let server = Server::start().await;
    let demo = env!("CARGO_BIN_EXE_leasehold-mysql-example");

    let status = Command::new(demo).arg(url(&server.address())).status().unwrap();
    assert!(status.success());
}

#[tokio::test]
async fn a_non_durable_read_only_or_non_innodb_server_is_rejected() {
    let server = Server::start().await;
    open_session(&server).await.unwrap().close().await;

    let mistakes = [
        ("SET GLOBAL innodb_flush_log_at_trx_commit = 2;", "innodb_flush_log_at_trx_commit"),
        ("SET GLOBAL read_only = 1;", "read_only"),
        ("ALTER TABLE lh_sequence ENGINE = MyISAM;", "InnoDB"),
    ];
    for (sql, cause) in mistakes {
        server.restart(sql).await;

        let Err(error) = open_session(&server).await else { panic!("connected despite {sql}") };
        assert_eq!(error.kind(), BackendErrorKind::InvalidConfig, "{error}");
        assert!(error.message().contains(cause), "{error}");
    }
}

#[tokio::test]
async fn a_global_sql_select_limit_does_not_truncate_the_entry_list() {
    let server = Server::start().await;
    server.restart("SET GLOBAL sql_select_limit = 1, sql_safe_updates = 1;").await;
    let session = open_session(&server).await.unwrap();

    let queue = session.queue(&acquire(&*session).await.queue);
    let attempt = AttemptIds::new().unwrap().next();
    let waiter = NewEntry { attempt, mode: Mode::Exclusive, value: "".into(), only_if_free: false };
    queue.enqueue(waiter).await.unwrap();

    assert_eq!(queue.entries().await.unwrap().len(), 2);
}

/// Forces the interleaving that the suite's races only hit by chance.
#[tokio::test]
async fn a_guarded_write_sees_an_eviction_that_commits_while_it_waits() {
    let server = Server::start().await;
    let session = open_session(&server).await.unwrap();
    let held = acquire(&*session).await;

    let mut evictor = server.connect().await.unwrap();
    let evict = "START TRANSACTION; UPDATE lh_sequence SET revision = revision + 1; DELETE FROM lh_entries";
    evictor.query_drop(evict).await.unwrap();

    let register = KeyPath::new(&namespace(), KeyKind::Register, "total").unwrap();
    let write = RegisterWrite { value: "stale".into(), if_version: None, if_held: Some(held) };
    let writer = tokio::spawn(async move { session.write(&register, write).await });

    let blocked = async {
        let sql = "SHOW GLOBAL STATUS WHERE variable_name = 'Innodb_row_lock_current_waits' AND value > 0";
        while evictor.query::<mysql_async::Row, _>(sql).await.unwrap().is_empty() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(MINUTE, blocked).await.expect("the write should wait for the eviction");
    evictor.query_drop("COMMIT").await.unwrap();

    assert_eq!(writer.await.unwrap().unwrap(), RegisterWriteOutcome::NotHeld);
}

#[tokio::test]
async fn a_transaction_error_after_the_result_row_is_not_ignored() {
    let server = Server::start().await;
    let session = open_session(&server).await.unwrap();
    let held = acquire(&*session).await;

    let sql = "CREATE TRIGGER refuse BEFORE DELETE ON lh_entries FOR EACH ROW SIGNAL SQLSTATE 'HY000'";
    server.execute(sql).await;

    let queue = session.queue(&held.queue);
    queue.withdraw(held.attempt, EnqueueStatus::Confirmed).await.unwrap_err();
    assert!(queue.entry(held.attempt).await.unwrap().is_some());
}

#[tokio::test]
async fn a_session_survives_slow_renewals() {
    assert_session_survives(|proxy| proxy.delay(SHORT_TTL / 10)).await;
}

#[tokio::test]
async fn a_session_survives_a_connection_that_stops_responding() {
    assert_session_survives(Proxy::drop_replies).await;
}

#[tokio::test]
async fn a_renewal_corrects_the_expiry_time_after_the_clock_steps_back() {
    let server = Server::start().await;
    let _session = open_session_at(&server.address(), SHORT_TTL).await.unwrap();
    let mut admin = server.connect().await.unwrap();

    let far_future = i64::MAX / 2;
    admin.query_drop(format!("UPDATE lh_sessions SET expires_at = {far_future}")).await.unwrap();

    let corrected = async {
        let sql = format!("SELECT id FROM lh_sessions WHERE expires_at < {far_future}");
        while admin.query::<mysql_async::Row, _>(&sql).await.unwrap().is_empty() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(MINUTE, corrected).await.expect("the session's locks would outlive a crash");
}

async fn assert_session_survives(fault: impl FnOnce(&Proxy)) {
    let server = Server::start().await;
    let proxy = Proxy::start(&server.address()).await;
    let session = open_session_at(&proxy.endpoint(), SHORT_TTL).await.unwrap();

    fault(&proxy);

    let lost = timeout(SHORT_TTL * 3 / 2, session.liveness().lost()).await;
    assert!(lost.is_err(), "the session was lost: {lost:?}");
}

fn url(address: &str) -> String {
    format!("mysql://root@{address}/locks")
}

fn namespace() -> Namespace {
    Namespace::parse("test").unwrap()
}

async fn open_session(server: &Server) -> Result<Arc<dyn Session>, BackendError> {
    open_session_at(&server.address(), MINUTE).await
}

async fn open_session_at(address: &str, ttl: Duration) -> Result<Arc<dyn Session>, BackendError> {
    let mut url = ServiceUrl::parse(&url(address))?;
    let backend = MySqlScheme.backend(&mut url)?;

    let options = SessionOptions {
        namespace: namespace(),
        ttl,
        connect_timeout: MINUTE,
        request_timeout: MINUTE,
        clock: Clock::system(),
        include_children: false,
    };
    backend.open_session(options).await
}

async fn acquire(session: &dyn Session) -> HeldEntry {
    let queue = KeyPath::new(&namespace(), KeyKind::Mutex, "report").unwrap();
    let attempt = AttemptIds::new().unwrap().next();
    let mode = Mode::Exclusive;

    let entry = NewEntry { attempt, mode, value: "".into(), only_if_free: true };
    let outcome = session.queue(&queue).enqueue(entry).await.unwrap();
    let EnqueueOutcome::Placed { order, contenders } = outcome else { panic!("the lock is busy") };
    assert!(contenders.is_some(), "an uncontended lock should only take one round trip");

    HeldEntry { queue, attempt, order, mode }
}
