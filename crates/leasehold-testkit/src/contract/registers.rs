//! Cases for registers: versions, conditional writes and waits.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use leasehold_core::backend::{BackendErrorKind, KeyPath, RegisterWrite, RegisterWriteOutcome, Session};
use leasehold_core::register::VersionedValue;
use tokio::time::{sleep, timeout};

use super::queue_client::*;

pub(super) async fn read(session: &Arc<dyn Session>, register: &KeyPath) -> Option<VersionedValue> {
    soon("a read finishes", session.read(register)).await.expect("the read succeeds")
}

pub(super) async fn read_unconfirmed(
    session: &Arc<dyn Session>,
    register: &KeyPath,
) -> Option<VersionedValue> {
    soon("an unconfirmed read finishes", session.read_unconfirmed(register)).await.expect("the read succeeds")
}

pub(super) async fn put(
    session: &Arc<dyn Session>,
    register: &KeyPath,
    new: RegisterWrite,
) -> RegisterWriteOutcome {
    soon("a write finishes", session.write(register, new)).await.expect("the write succeeds")
}

/// Asserts that the write is applied, and returns the new version.
pub(super) async fn apply(session: &Arc<dyn Session>, register: &KeyPath, new: RegisterWrite) -> u64 {
    match put(session, register, new).await {
        RegisterWriteOutcome::Written { version } => version,
        other => panic!("refused although all conditions hold: {other:?}"),
    }
}

pub(super) async fn a_register_starts_absent_and_writes_increase_its_version(fixture: Fixture) {
    let session = fixture.session().await;
    let other = fixture.session().await;
    let register = fixture.register("r");

    assert_eq!(read(&session, &register).await, None);
    assert_eq!(put(&session, &register, write("early", Some(7))).await, RegisterWriteOutcome::VersionDiffers);
    assert_eq!(read(&session, &register).await, None, "nothing was written");

    let mut last = 0;
    let every_byte: Vec<u8> = (0..=255).collect();
    for value in [Bytes::from_static(b"first"), Bytes::new(), every_byte.into(), Bytes::from_static(b"first")]
    {
        let version = apply(&session, &register, write(value.clone(), Some(last))).await;
        assert!(version > last, "{version} after {last}");

        for stale in [last, 0, version + 1, u64::MAX] {
            let refused = put(&session, &register, write("stale", Some(stale))).await;
            assert_eq!(refused, RegisterWriteOutcome::VersionDiffers);
        }

        for session in [&session, &other] {
            let found = read(session, &register).await;
            assert_eq!(found, Some(VersionedValue { value: value.clone(), version }));
        }
        last = version;
    }

    assert!(apply(&other, &register, write("whatever is there", None)).await > last);
}

pub(super) async fn concurrent_conditional_writes_do_not_lose_updates(fixture: Fixture) {
    const EACH: usize = 6;
    let sessions = join_all((0..4).map(|_| fixture.session())).await;
    let register = fixture.register("r");

    join_all(sessions.iter().map(async |session| {
        for _ in 0..EACH {
            loop {
                let seen = read(session, &register).await;
                let (value, version) = seen.map_or((Bytes::new(), 0), |seen| (seen.value, seen.version));
                let new = write([&value[..], b"+"].concat(), Some(version));

                // Let the other sessions read in between, even if the backend never yields.
                tokio::task::yield_now().await;
                if let RegisterWriteOutcome::Written { .. } = put(session, &register, new).await {
                    break;
                }
            }
        }
    }))
    .await;

    let value = read(&sessions[0], &register).await.expect("the register exists").value;
    assert_eq!(value.len(), EACH * sessions.len(), "no update is lost");
}

/// Waits until the register's version differs from `seen`, and returns the new version.
pub(super) async fn wait_for_new_version(session: &Arc<dyn Session>, register: &KeyPath, seen: u64) -> u64 {
    soon("the register changes", async {
        loop {
            session.register_changed(register, seen).await.expect("the wait succeeds");
            let version = read(session, register).await.map_or(0, |read| read.version);
            if version != seen {
                return version;
            }
        }
    })
    .await
}

pub(super) async fn register_changed_reports_each_version(fixture: Fixture) {
    let session = fixture.session().await;
    let other = fixture.session().await;
    let register = fixture.register("r");
    let neighbour = fixture.register("r2");

    let mut seen = 0;
    for round in 0..40_u32 {
        let pause = std::time::Duration::from_micros(u64::from(round % 10) * 200);
        let (version, written) = futures::join!(wait_for_new_version(&session, &register, seen), async {
            sleep(pause).await;
            apply(&other, &register, write("value", None)).await
        });
        assert_eq!(version, written);
        seen = version;
    }

    assert_eq!(
        wait_for_new_version(&session, &register, 0).await,
        seen,
        "an earlier change is reported immediately"
    );

    let quiet = timeout(QUIET_PERIOD, wait_for_new_version(&session, &register, seen));
    let (unmoved, _) = futures::join!(quiet, apply(&other, &neighbour, write("another register", None)));
    assert!(unmoved.is_err(), "nothing has changed");
}

pub(super) async fn register_changed_survives_a_disconnect(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let session = fixture.session().await;
    let other = fixture.direct_session().await;

    for seen_before in [false, true] {
        let register = fixture.register(&format!("r {seen_before}"));
        let seen = if seen_before { apply(&other, &register, write("before", None)).await } else { 0 };

        let wait = soon("the waiter survives the disconnect", session.register_changed(&register, seen));
        let (waited, ()) = futures::join!(wait, async {
            sleep(QUIET_PERIOD / 5).await;
            fixture.service.cut().await;
            apply(&other, &register, write("meanwhile", None)).await;
            sleep(QUIET_PERIOD / 5).await;
            fixture.service.heal().await;
        });
        waited.expect("the wait succeeds");

        let value = retry_transient("the read succeeds", async || session.read(&register).await).await;
        assert_eq!(value.map(|read| read.value), Some("meanwhile".into()));
    }
}

pub(super) async fn a_register_outlives_its_session(fixture: Fixture) {
    let session = fixture.session().await;
    let other = fixture.session().await;
    let register = fixture.register("a/b 锁");
    let version = apply(&session, &register, write("kept", None)).await;
    session.close().await;
    sleep(QUIET_PERIOD).await;
    assert_eq!(read(&other, &register).await, Some(VersionedValue { value: "kept".into(), version }));
    assert_fails(session.write(&register, write("late", None)).await, BackendErrorKind::SessionLost);
}
