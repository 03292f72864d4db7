//! Concurrent register writes, which share commits.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use leasehold_core::backend::{
    AttemptIds, BackendError, HeldEntry, LockBackend, RegisterWrite, RegisterWriteOutcome, Session,
};
use leasehold_fixtures::contract::{enqueue, lock, register, session_options};
use leasehold_sqlite::SqliteBackend;
use leasehold_testkit::TEST_TIMEOUT;
use tokio::task::coop::unconstrained;

use crate::fixture::TestDir;

const REGISTERS: usize = 100;

async fn open_session(dir: &TestDir) -> Arc<dyn Session> {
    let options = session_options(Duration::from_hours(1), TEST_TIMEOUT);
    SqliteBackend::new(dir.file()).unwrap().open_session(options).await.unwrap()
}

/// Writes each of the registers, provided that it is absent. The first poll begins all writes.
async fn create_all(
    session: &dyn Session,
    indexes: impl Iterator<Item = usize>,
) -> Vec<Result<RegisterWriteOutcome, BackendError>> {
    let create = async |index: usize| {
        let write = RegisterWrite { value: index.to_string().into(), if_version: Some(0), if_held: None };
        session.write(&register(&index.to_string()), write).await
    };
    unconstrained(join_all(indexes.map(create))).await
}

#[tokio::test]
async fn concurrent_writes_share_commits() {
    let dir = TestDir::new();
    let session = open_session(&dir).await;
    let admin = dir.admin();
    admin.execute_batch("PRAGMA wal_checkpoint(TRUNCATE); BEGIN IMMEDIATE").unwrap();

    // The file stays locked until all writes have begun.
    let unlock = async { admin.execute_batch("COMMIT").unwrap() };
    let (outcomes, ()) = join(create_all(&*session, 0..REGISTERS), unlock).await;

    // Each commit logs at least two pages: the revision's and the register's.
    let logged_pages: u32 = admin.query_row("PRAGMA wal_checkpoint", [], |row| row.get(1)).unwrap();
    assert!(outcomes.iter().all(Result::is_ok));
    assert!((logged_pages as usize) < REGISTERS * 2, "{logged_pages} pages");
}

#[tokio::test]
async fn each_write_of_a_batch_has_its_own_condition_and_version() {
    let dir = TestDir::new();
    let session = open_session(&dir).await;
    create_all(&*session, (0..REGISTERS).step_by(3)).await;

    let outcomes = create_all(&*session, 0..REGISTERS).await;

    let mut versions = HashSet::new();
    for (index, outcome) in outcomes.into_iter().enumerate() {
        let stored = session.read(&register(&index.to_string())).await.unwrap().unwrap();
        let expected = match index % 3 {
            0 => RegisterWriteOutcome::VersionDiffers,
            _ => RegisterWriteOutcome::Written { version: stored.version },
        };
        assert_eq!(outcome.unwrap(), expected);
        assert_eq!(stored.value, index.to_string());
        assert!(versions.insert(stored.version));
    }
}

#[tokio::test]
async fn a_guarded_write_does_not_overtake_a_batched_one() {
    let dir = TestDir::new();
    let session = open_session(&dir).await;
    let last = register(&(REGISTERS - 1).to_string());
    let queue = session.queue(&lock("a"));
    let attempt = enqueue(&*queue, &AttemptIds::new().unwrap()).await;
    let entry = queue.entry(attempt).await.unwrap().unwrap();
    let if_held =
        Some(HeldEntry { queue: lock("a"), attempt: entry.attempt, order: entry.order, mode: entry.mode });
    let guarded = RegisterWrite { value: "guarded".into(), if_version: Some(0), if_held };

    let others = create_all(&*session, 0..REGISTERS);
    let (_, outcome) = join(others, session.write(&last, guarded)).await;

    assert_eq!(outcome.unwrap(), RegisterWriteOutcome::VersionDiffers);
}

#[tokio::test]
async fn a_write_that_fails_its_batch_does_not_fail_the_others() {
    let dir = TestDir::new();
    let session = open_session(&dir).await;
    let refuse = "CREATE TRIGGER refuse BEFORE INSERT ON registers WHEN NEW.path LIKE '%/50'
        BEGIN SELECT RAISE(ABORT, 'refused'); END";
    dir.admin().execute_batch(refuse).unwrap();

    let outcomes = create_all(&*session, 0..REGISTERS).await;

    for (index, outcome) in outcomes.into_iter().enumerate() {
        let is_written = matches!(outcome, Ok(RegisterWriteOutcome::Written { .. }));
        assert_eq!(is_written, index != 50, "{index}: {outcome:?}");
    }
}
