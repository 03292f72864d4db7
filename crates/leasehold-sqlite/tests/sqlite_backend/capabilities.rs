//! The capabilities that the core requires of every `Store`.

use std::time::Duration;

use leasehold_core::backend::{BackendErrorKind, LockBackend, store};
use leasehold_fixtures::contract::{kind, session_options};
use leasehold_sqlite::{SqliteBackend, SqliteStore};
use leasehold_testkit::TEST_TIMEOUT;
use leasehold_testkit::hooks::HookedBackend;

#[tokio::test]
async fn a_store_with_stale_reads_is_rejected_before_it_connects() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("locks.db");
    let backend = SqliteBackend::new(&file).unwrap();

    let mut capabilities = backend.capabilities();
    capabilities.fresh_reads = false;
    let stale = HookedBackend::new(backend.clone(), capabilities);

    let options = session_options(Duration::from_secs(60), TEST_TIMEOUT);
    let connect = |session| SqliteStore::connect(&file, &options, session);
    let opened = store::open_session(&stale, &options, SqliteStore::FORMAT, connect).await;

    assert_eq!(kind(opened), BackendErrorKind::Unsupported);
    assert!(!file.exists());
}
