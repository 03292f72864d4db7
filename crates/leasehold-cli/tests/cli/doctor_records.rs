//! The warning in `leasehold doctor` about records that never expire.

use futures_util::{StreamExt, stream};
use leasehold::etcd::{EtcdBackend, EtcdConfig};
use leasehold_core::backend::{KeyKind, LockBackend};
use leasehold_fixtures::contract::{path, session_options, write};
use leasehold_fixtures::servers::{EtcdServer, ServerOptions};

use crate::doctor::{count, run_doctor};
use crate::fixture::{TEST_TIMEOUT, check};

const RECORD: &str = "at=1&took=2&expires=never&by=00000000000000070000000000000001&host=h\n";

#[tokio::test(flavor = "multi_thread")]
async fn warns_about_a_job_with_more_than_10_000_permanent_records() {
    let server = EtcdServer::start(ServerOptions::default()).await;
    let url = &format!("etcd://{}?request_timeout=30s", server.endpoint());
    let backend = EtcdBackend::new(EtcdConfig::new([server.endpoint()])).unwrap();
    let session = &backend.open_session(session_options(10 * TEST_TIMEOUT, TEST_TIMEOUT)).await.unwrap();

    // Running the job this often would take ten times as many requests.
    let store = |number| async move {
        let record = path(KeyKind::Once, &format!("sync%2Feu/{number}"));
        session.write(&record, write(RECORD)).await.unwrap();
    };
    stream::iter(0..10_000).for_each_concurrent(64, store).await;

    let (findings, _) = run_doctor(url, &[]).await;
    assert_eq!(count(&findings, "records", "ok", "no job"), 1, "{findings:?}");

    check(url, "once sync/eu --occurrence last -- true", 0).await;

    let (findings, status) = run_doctor(url, &[]).await;
    assert_eq!(count(&findings, "records", "warning", "\"sync/eu\" has about 10001"), 1, "{findings:?}");
    assert_eq!(status, Some(0));
}
