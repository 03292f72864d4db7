//! Checks that the hold, its error, the status and the alert agree on why a lock was lost.

use std::fs;

use leasehold_core::backend::Clock;
use leasehold_core::config::Secret;
use leasehold_core::observability::{Alert, Alerts};
use leasehold_core::{CoordinatorBuilder, ErrorKind, Held, Loss, LossCause, LossReason};
use tokio::sync::watch;

use super::helpers::{PASSWORD, access, assert_short_error, builder};
use crate::contract::Access;
use crate::fixture::{BlockableDriver, Fixture, soon, wait_until};
use crate::hooks::HookedBackend;

/// Returns the loss of a lock after `fault`, and checks that all reports agree.
async fn lose(fixture: &Fixture, builder: CoordinatorBuilder, fault: impl AsyncFnOnce(Held)) -> Loss {
    let (alert, mut alerted) = watch::channel(None::<Loss>);
    let alerts = Alerts::new(move |raised| {
        if let Alert::SessionLost { loss, .. } = raised {
            alert.send_modify(|first| *first = first.take().or(Some(loss)));
        }
    });

    let coordinator = fixture.connect(builder.alerts(alerts)).await;
    let name = crate::fixture::new_attempt().to_string();
    let guard = soon("the holder locks", coordinator.mutex(name).lock()).await.expect("locked");

    fault(guard.held()).await;
    let loss = soon("the loss is reported", guard.lost()).await;
    let error = assert_short_error(guard.release().await, &[ErrorKind::Lost]);
    assert_eq!((error.loss(), error.detail()), (Some(&loss), &*loss.to_string()));
    assert!(error.remedy().is_some_and(|remedy| error.detail().ends_with(remedy)), "{error}");

    let mut status = coordinator.status();
    let status =
        soon("the status", status.wait_for(|status| status.last_loss.is_some())).await.expect("open");
    let alerted = soon("the alert", alerted.wait_for(Option::is_some)).await.expect("open").clone();
    assert_eq!((status.last_loss.as_ref(), alerted.as_ref()), (Some(&loss), Some(&loss)));
    loss
}

/// Checks the cause and returns the loss, retrying `lose` if a busy machine paused the process.
async fn assert_cause(fixture: &Fixture, cause: LossCause, lose: impl AsyncFn() -> Loss) -> Loss {
    let mut loss = lose().await;
    for _ in 0..3 {
        if loss.cause() == Some(LossCause::Paused) {
            fixture.service.heal().await;
            loss = lose().await;
        }
    }
    assert_eq!((loss.reason(), loss.cause()), (LossReason::DeadlinePassed, Some(cause)), "{loss}");
    loss
}

/// Blocks the driver of a holder until the deadline, and returns the loss.
async fn lose_by_blocking(fixture: &Fixture, builder: CoordinatorBuilder) -> Loss {
    let driver = BlockableDriver::start();
    let block = async |held: Held| {
        let _blocked = driver.block().await;
        wait_until("the deadline passes", async || !held.is_held()).await;
    };
    lose(fixture, builder.runtime(driver.handle()), block).await
}

pub(super) async fn lock_loss_is_attributed_to_a_process_pause(fixture: Fixture) {
    let fixture = fixture.with_expiry();
    // With this clock, the timer's tasks stop with the driver, as in a paused process.
    let backend = HookedBackend::new(fixture.service.backend(), Clock::tokio());

    let loss = lose_by_blocking(&fixture, fixture.builder_with(backend)).await;

    assert_eq!(loss.cause(), Some(LossCause::Paused), "{loss}");
    assert!(loss.to_string().starts_with("this process did not run for"), "{loss}");
}

pub(super) async fn lock_loss_is_attributed_to_a_blocked_driver(fixture: Fixture) {
    let fixture = fixture.with_expiry();

    let lose = async || lose_by_blocking(&fixture, fixture.builder()).await;
    let loss = assert_cause(&fixture, LossCause::DriverBlocked, lose).await;

    assert!(loss.to_string().starts_with("leasehold's driver did not run for"), "{loss}");
}

pub(super) async fn lock_loss_is_attributed_to_an_unresponsive_service(fixture: Fixture) {
    let fixture = fixture.with_expiry();
    let silence = async |_| fixture.service.cut_replies().await;
    let lose = async || lose(&fixture, fixture.builder(), silence).await;
    let loss = assert_cause(&fixture, LossCause::NoAnswer, lose).await;
    let endpoint = fixture.service.backend().endpoint();
    assert!(loss.to_string().starts_with(&format!("no answer from {endpoint} for")), "{loss}");
}

pub(super) async fn lock_loss_is_attributed_to_a_refused_connection(fixture: Fixture) {
    let fixture = fixture.with_expiry();
    let lose = async || lose(&fixture, fixture.builder(), async |_| fixture.service.cut().await).await;
    let loss = assert_cause(&fixture, LossCause::ConnectionRefused, lose).await;
    assert!(loss.to_string().contains(&fixture.service.address()), "{loss}");
}

pub(super) async fn lock_loss_is_attributed_to_an_authentication_failure(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let directory = tempfile::tempdir().expect("a directory");
    let service = &fixture.service;
    let file = directory.path().join("password");
    service.require_password(&fixture.namespace, PASSWORD).await;
    fs::write(&file, PASSWORD).expect("the file is written");

    let lose = async || {
        let login =
            access(&fixture).with_login(Access::USER, Secret::from_file(&file).expect("the file is read"));
        let next = fs::read_to_string(&file).expect("the file is read") + "x";
        let change = async |_| {
            service.change_password(&next).await;
            service.cut().await;
            service.heal().await;
        };

        let loss = lose(&fixture, builder(&fixture, login), change).await;
        fs::write(&file, next).expect("the file is written");
        loss
    };
    assert_cause(&fixture, LossCause::LoginRefused, lose).await;
}

pub(super) async fn lock_loss_is_attributed_to_session_expiry(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let guard = coordinator.mutex("one").lock().await.expect("locked");
    fixture.expire_and_wait_for_new_session(&coordinator).await;
    let of_session = coordinator.status().borrow().last_loss.clone().expect("a loss");
    assert_eq!(of_session, LossReason::SessionEnded);
    // The removal of the entry can arrive before the end of the session.
    let of_hold = soon("the loss is reported", guard.lost()).await;
    assert!(of_hold == of_session || of_hold == LossReason::EntryRemoved, "{of_hold}");
    assert!(of_hold.remedy().is_some_and(|remedy| remedy.contains("session")), "{of_hold}");
}
