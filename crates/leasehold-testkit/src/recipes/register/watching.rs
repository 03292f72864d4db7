//! Cases for watching a register.

use leasehold_core::ErrorKind;
use leasehold_core::register::VersionedValue;

use crate::fixture::{Fixture, TEST_TIMEOUT, assert_pending, joined, soon, spawn, write_after_outage};

pub(super) async fn watch_survives_disconnects_restarts_and_session_expiry(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;
    let register = coordinator.register("one");
    let theirs = other.register("one");

    let mut watch = register.watch().expect("a valid name");
    assert_eq!(soon("the current value", watch.next()).await.expect("still open").expect("read"), None);
    assert_pending("nothing has changed", watch.next()).await;
    assert_pending("nothing has changed", register.changed(0)).await;

    for fault in ["nothing", "a cut", "a restart", "a lost session"] {
        let before = theirs.read().await.expect("read").map_or(0, |seen| seen.version);
        let changed = spawn({
            let register = register.clone();
            async move { register.changed(before).await }
        });

        match fault {
            "a cut" => fixture.service.cut().await,
            "a restart" => fixture.service.restart().await,
            "a lost session" => fixture.expire(&coordinator).await,
            _ => {}
        }
        let version = write_after_outage("written", &theirs, fault).await;
        fixture.service.heal().await;

        let expected = VersionedValue { value: fault.into(), version };
        let changed = joined("the change is reported", changed).await.expect("the waiter succeeds");
        assert_eq!(changed.expect("written").value, fault);
        soon("the stream delivers the new value", async {
            while watch.next().await.expect("still open").expect("read").as_ref() != Some(&expected) {}
        })
        .await;
    }

    soon("the coordinator is shut down", coordinator.shutdown(TEST_TIMEOUT)).await.expect("nothing is held");
    let error =
        soon("the shutdown is reported", watch.next()).await.expect("an error first").expect_err("closed");
    assert_eq!(error.kind(), ErrorKind::Closed, "{error}");
    assert!(soon("the end", watch.next()).await.is_none());
}
