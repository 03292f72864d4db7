//! Cases for watching a register.

use leasehold_core::ErrorKind;
use leasehold_core::register::VersionedValue;

use crate::fixture::{Fixture, TEST_TIMEOUT, assert_pending, joined, soon, spawn, write_after_outage};

pub(super) async fn watch_continues_across_cuts_restarts_and_lost_sessions(fixture: Fixture) {
    let fixture = fixture.with_cuts();
    let node = fixture.node().await;
    let other = fixture.direct_node().await;
    let register = node.register("one");
    let theirs = other.register("one");

    let mut watch = register.watch().expect("a valid name");
    assert_eq!(soon("the current value", watch.next()).await.expect("goes on").expect("read"), None);
    assert_pending("nothing has changed", watch.next()).await;
    assert_pending("nothing has changed", register.changed(0)).await;

    for disturb in ["nothing", "a cut", "a restart", "a lost session"] {
        let before = theirs.read().await.expect("read").map_or(0, |seen| seen.version);
        let changed = spawn({
            let register = register.clone();
            async move { register.changed(before).await }
        });

        match disturb {
            "a cut" => fixture.service.cut().await,
            "a restart" => fixture.service.restart().await,
            "a lost session" => fixture.expire(&node).await,
            _ => {}
        }
        let version = write_after_outage("written", &theirs, disturb).await;
        fixture.service.heal().await;

        let expected = VersionedValue { value: disturb.into(), version };
        let changed = joined("the change is reported", changed).await.expect("the wait goes on");
        assert_eq!(changed.expect("written").value, disturb);
        soon("the stream delivers the new value", async {
            while watch.next().await.expect("goes on").expect("read").as_ref() != Some(&expected) {}
        })
        .await;
    }

    soon("the coordinator is shut down", node.shutdown(TEST_TIMEOUT)).await.expect("nothing is held");
    let error =
        soon("the shutdown is reported", watch.next()).await.expect("an error first").expect_err("closed");
    assert_eq!(error.kind(), ErrorKind::Closed, "{error}");
    assert!(soon("the end", watch.next()).await.is_none());
}
