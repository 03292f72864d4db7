//! Connections that are refused for security reasons or during an outage.

use leasehold_core::ErrorKind::{PermissionDenied, Unauthenticated};

use super::helpers::{PASSWORD, access, assert_short_error, builder};
use crate::contract::Access;
use crate::fixture::{Fixture, TEST_TIMEOUT, acquire_and_release, assert_pending, granted, soon, spawn};

pub(super) async fn connect_fails_fast_on_auth_errors(fixture: Fixture) {
    fixture.service.require_password(&fixture.namespace, PASSWORD).await;
    let login = |user, password: &str| access(&fixture).with_login(user, password);
    let owner = fixture.connect(builder(&fixture, login(Access::USER, PASSWORD))).await;
    // A service may treat a client with bad credentials as a user without permissions.
    let bad_credentials = &[Unauthenticated, PermissionDenied][..];
    for (access, kinds) in [
        (login(Access::USER, "wrong-hunter2"), bad_credentials),
        (login("unknown", PASSWORD), bad_credentials),
        (access(&fixture), bad_credentials),
        (login(Access::GUEST, PASSWORD), &[PermissionDenied]),
    ] {
        // A backend that retries until the connect timeout exceeds the limit of `soon`.
        let connect = builder(&fixture, access).connect_timeout(TEST_TIMEOUT * 2).connect();
        let error = assert_short_error(soon("the connection is refused", connect).await, kinds);
        assert!(!error.is_retryable(), "{error}");
    }
    acquire_and_release("the authorised user locks", owner.mutex("free").lock()).await;
}

pub(super) async fn connect_keeps_retrying_during_an_outage(fixture: Fixture) {
    fixture.service.cut().await;
    let mut connecting = spawn(fixture.builder().connect());
    assert_pending("the service is unreachable", &mut connecting).await;
    fixture.service.heal().await;
    let coordinator = granted("the service is reachable", connecting).await;
    acquire_and_release("the coordinator locks", coordinator.mutex("free").lock()).await;
}
