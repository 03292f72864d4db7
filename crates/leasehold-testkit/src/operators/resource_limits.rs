//! A service that is full for a while.

use leasehold_core::backend::{DeleteOutcome, KeyKind};
use leasehold_core::{Error, ErrorKind};

use super::helpers::{BusyLock, PASSWORD, access, assert_new_coordinator_locks, assert_short_error, builder};
use crate::contract::Access;
use crate::fixture::{
    Fixture, Release, SHORT_TIMEOUT, assert_pending, release_when_granted, soon, spawn, write_raw,
};

pub(super) async fn holders_and_waiters_survive_full_storage(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let holder = fixture.coordinator().await;
    let waiter = fixture.coordinator().await;
    let expired = fixture.coordinator().await;
    let busy = BusyLock::new("busy", &holder, &waiter).await;

    let cleaner = fixture.direct_session().await;
    for kind in KeyKind::REGISTERS {
        write_raw(&cleaner, &fixture.path_of(kind, "old"), b"value").await;
    }

    fixture.service.set_storage_full(true).await;
    // This coordinator needs a new session, which the service may refuse too.
    fixture.expire(&expired).await;
    let mut waiting = [(&waiter, "a"), (&expired, "b")].map(|(coordinator, name)| {
        let mutex = coordinator.mutex(name);
        spawn(async move { mutex.lock().await })
    });

    tokio::join!(
        busy.assert_kept(&fixture),
        assert_unavailable(&fixture, async || waiter.mutex("c").try_lock_for(SHORT_TIMEOUT).await),
        assert_unavailable(&fixture, async || fixture
            .builder()
            .connect_timeout(SHORT_TIMEOUT)
            .connect()
            .await),
    );

    for waiting in &mut waiting {
        assert_pending("the service is full", waiting).await;
    }
    busy.hand_over().await;

    // Deleting data is how you fix a full service.
    for kind in KeyKind::REGISTERS {
        let register = fixture.path_of(kind, "old");
        assert_eq!(
            cleaner.registers(kind, "", "", 2).await.expect("listed"),
            std::slice::from_ref(&register)
        );
        let version = cleaner.read(&register).await.expect("read").expect("the register exists").version;
        assert_eq!(cleaner.delete(&register, version).await.expect("deleted"), DeleteOutcome::Deleted);
    }

    fixture.service.set_storage_full(false).await;
    for waiting in waiting {
        release_when_granted("the service has space again", waiting).await;
    }
    assert_new_coordinator_locks(&fixture, fixture.builder()).await;
}

pub(super) async fn waiters_survive_hitting_the_connection_limit(fixture: Fixture) {
    // A limit may not apply to administrators.
    fixture.service.require_password(&fixture.namespace, PASSWORD).await;
    let builder = || builder(&fixture, access(&fixture).with_login(Access::USER, PASSWORD));
    let holder = fixture.connect(builder()).await;
    let waiter = fixture.connect(builder()).await;
    let guard = soon("the holder locks", holder.mutex("busy").lock()).await.expect("the holder locks");
    fixture.service.set_connections_full(true).await;
    // The waiter may need another connection for notifications.
    let mut waiting = spawn(async move { waiter.mutex("busy").lock().await });
    assert_unavailable(&fixture, async || builder().connect_timeout(SHORT_TIMEOUT).connect().await).await;
    assert_pending("the lock is held", &mut waiting).await;
    guard.expect_released().await;
    fixture.service.set_connections_full(false).await;
    release_when_granted("the service accepts connections again", waiting).await;
    assert_new_coordinator_locks(&fixture, builder()).await;
}

/// Asserts that `call` fails with `Unavailable` and a remedy. Repeats the call, because a slow
/// server may not state the cause in time.
async fn assert_unavailable<T>(fixture: &Fixture, call: impl AsyncFn() -> Result<T, Error>) {
    let needs_remedy = !fixture.service.is_simulated();
    soon("an error has a remedy", async {
        while assert_short_error(call().await, &[ErrorKind::Unavailable]).remedy().is_none() && needs_remedy {
            tokio::time::sleep(SHORT_TIMEOUT).await;
        }
    })
    .await;
}
