//! Tests for changing a held entry while other clients write to it.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::EntryPatch;
use crate::client::held_guard::HeldGuard;
use crate::client::key_handle::KeyHandle;
use crate::contract::backend_error::BackendErrorKind;
use crate::contract::contenders::Mode;
use crate::contract::key_path::KeyKind;
use crate::contract::loss::LossReason;
use crate::contract::queue::Entry;
use crate::contract::recipe::Recipe;
use crate::engine::acquisition::AcquireOptions;
use crate::engine::entry_value::EntryValue;
use crate::engine::fake_backend::{FakeBackend, UpdateFault, set_raw_value};
use crate::engine::held::HoldLimits;
use crate::error::{Error, ErrorKind};
use crate::rules::FifoRule;
use crate::util::acquire_timeout::AcquireTimeout;

async fn hold(fake: &FakeBackend, mode: Mode, limits: HoldLimits) -> HeldGuard {
    let key = KeyHandle::new(fake.coordinator().await, KeyKind::Mutex, "one");
    let options =
        AcquireOptions { limits, ..AcquireOptions::new("lock", &FifoRule, mode, AcquireTimeout::Never) };
    key.acquire(options).await.unwrap()
}

async fn held(fake: &FakeBackend) -> HeldGuard {
    hold(fake, Mode::Exclusive, HoldLimits::default()).await
}

async fn set_payload(guard: &HeldGuard, payload: impl Into<Bytes>) -> Result<(), Error> {
    guard.change("set_value", EntryPatch { payload: Some(payload.into()), ..EntryPatch::default() }).await
}

fn edit_value(change: impl FnOnce(&mut EntryValue) + Send + 'static) -> Box<dyn FnOnce(&mut Entry) + Send> {
    Box::new(|entry| {
        let mut value = EntryValue::decode(&entry.value).unwrap();
        change(&mut value);
        entry.value = value.encode();
    })
}

fn request_release() -> Box<dyn FnOnce(&mut Entry) + Send> {
    edit_value(|value| value.release_requested_by = Some("somebody".into()))
}

fn stored_value(fake: &FakeBackend) -> EntryValue {
    EntryValue::decode(&fake.first_entry().unwrap().value).unwrap()
}

/// Waits until all tasks are idle. With time paused, a sleep doesn't complete before then.
async fn run_until_idle() {
    tokio::time::sleep(Duration::from_secs(2)).await;
}

#[tokio::test(start_paused = true)]
async fn payload_update_preserves_a_concurrent_release_request() {
    let fake = FakeBackend::new();
    let guard = held(&fake).await;
    fake.script([UpdateFault::ForeignWriteFirst(request_release())]);
    set_payload(&guard, "a").await.unwrap();
    assert_eq!(
        (&stored_value(&fake).payload[..], stored_value(&fake).release_requested_by.as_deref()),
        (&b"a"[..], Some("somebody"))
    );
    assert_eq!(guard.held().asked_to_release().await, "somebody");
    set_payload(&guard, "b").await.unwrap();
    assert_eq!(
        (&stored_value(&fake).payload[..], stored_value(&fake).release_requested_by.as_deref()),
        (&b"b"[..], Some("somebody"))
    );
    assert!(guard.held().is_held());
}

#[tokio::test(start_paused = true)]
async fn entry_change_with_a_lost_reply_is_applied_once() {
    let fake = FakeBackend::new();
    let guard = held(&fake).await;

    let before = fake.first_entry().unwrap().version;
    fake.script([UpdateFault::LoseReply]);
    set_payload(&guard, "a").await.unwrap();
    assert_eq!(
        (&stored_value(&fake).payload[..], fake.first_entry().unwrap().version),
        (&b"a"[..], before + 1)
    );

    // A release request follows, so the entry differs from the written value.
    fake.script([UpdateFault::LoseReplyThen(request_release())]);
    set_payload(&guard, "b").await.unwrap();
    assert_eq!(
        (&stored_value(&fake).payload[..], stored_value(&fake).release_requested_by.as_deref()),
        (&b"b"[..], Some("somebody"))
    );

    fake.script([UpdateFault::LoseReply]);
    let shared = EntryPatch { mode: Some(Mode::Shared), payload: Some("c".into()), claims: None };
    guard.change("downgrade", shared).await.unwrap();
    assert_eq!(
        (fake.first_entry().unwrap().mode, &stored_value(&fake).payload[..]),
        (Mode::Shared, &b"c"[..])
    );

    fake.script([UpdateFault::LoseReplyThen(edit_value(|value| value.payload = "not the holder's".into()))]);
    let exclusive = EntryPatch { mode: Some(Mode::Exclusive), ..EntryPatch::default() };
    guard.change("upgrade", exclusive).await.unwrap();
    assert_eq!(fake.first_entry().unwrap().mode, Mode::Exclusive);

    run_until_idle().await;
    assert!(guard.held().is_held());
    guard.release().await.unwrap();
    assert_eq!(fake.first_entry(), None);
}

#[tokio::test(start_paused = true)]
async fn entry_change_is_retried_only_after_transient_errors() {
    let fake = FakeBackend::new();
    let guard = held(&fake).await;
    let transient = [BackendErrorKind::Unavailable, BackendErrorKind::Indeterminate].map(UpdateFault::Fail);
    fake.script(transient);
    set_payload(&guard, "a").await.unwrap();
    assert_eq!(&stored_value(&fake).payload[..], b"a");
    for kind in [BackendErrorKind::TooLarge, BackendErrorKind::PermissionDenied] {
        fake.script([UpdateFault::Fail(kind)]);
        let error = set_payload(&guard, "b").await.unwrap_err();
        assert!(matches!(error.kind(), ErrorKind::TooLarge | ErrorKind::PermissionDenied), "{error}");
        assert_eq!(error.to_string(), "set_value \"one\" on fake: as the script says");
        assert!(guard.held().is_held() && stored_value(&fake).payload == "a");
    }
    set_payload(&guard, "c").await.unwrap();
    assert_eq!(&stored_value(&fake).payload[..], b"c");
}

#[tokio::test(start_paused = true)]
async fn change_after_force_release_returns_lost() {
    for found_by_change in [false, true] {
        let fake = FakeBackend::new();
        let guard = held(&fake).await;
        let broken = edit_value(|value| value.force_released_by = Some("somebody".into()));
        if found_by_change {
            fake.script([UpdateFault::ForeignWriteFirst(broken)]);
        } else {
            fake.write(broken);
            assert_eq!(guard.held().lost().await, LossReason::ForceReleased);
        }
        let error = set_payload(&guard, "a").await.unwrap_err();
        assert_eq!((error.kind(), error.loss_reason()), (ErrorKind::Lost, Some(LossReason::ForceReleased)));
        assert!(!guard.held().is_held());
        run_until_idle().await;
        assert_eq!(fake.first_entry(), None, "the holder withdraws its entry");
        assert!(guard.release().await.unwrap_err().loss_reason().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn max_hold_ends_the_hold_during_a_stalled_change() {
    let fake = FakeBackend::new();
    let limits = HoldLimits { min: Duration::ZERO, max: Some(Duration::from_secs(7)) };
    let guard = hold(&fake, Mode::Exclusive, limits).await;
    fake.script([UpdateFault::Stall]);
    let start = Instant::now();
    let (first, second) = tokio::join!(set_payload(&guard, "a"), set_payload(&guard, "b"));
    assert!(start.elapsed() <= Duration::from_millis(7_002), "{:?}", start.elapsed());
    for error in [first.unwrap_err(), second.unwrap_err()] {
        assert_eq!(error.loss_reason(), Some(LossReason::MaxHoldPassed), "{error}");
    }
    run_until_idle().await;
    assert_eq!(fake.first_entry(), None);
}

#[tokio::test(start_paused = true)]
async fn release_succeeds_while_an_entry_change_is_pending() {
    let fake = FakeBackend::new();
    let guard = held(&fake).await;
    fake.script([UpdateFault::Fail(BackendErrorKind::Unavailable)]);
    {
        let change = set_payload(&guard, "a");
        tokio::pin!(change);
        assert!(futures_util::poll!(change.as_mut()).is_pending());
    }
    guard.release().await.unwrap();
    assert_eq!(fake.first_entry(), None);
}

/// The release must get a reply even if the task first sees the hold end for another reason.
#[tokio::test(start_paused = true)]
async fn release_succeeds_while_an_entry_change_is_stalled() {
    let fake = FakeBackend::new();
    let limits = HoldLimits { min: Duration::ZERO, max: Some(Duration::from_secs(7)) };
    let guard = hold(&fake, Mode::Exclusive, limits).await;
    fake.script([UpdateFault::Stall]);
    {
        let change = set_payload(&guard, "a");
        tokio::pin!(change);
        assert!(futures_util::poll!(change.as_mut()).is_pending());
    }
    let held = guard.held().clone();
    guard.release().await.unwrap();
    assert_eq!((held.lost().await.reason(), fake.first_entry()), (LossReason::Released, None));
}

#[tokio::test(start_paused = true)]
async fn lock_is_lost_if_another_client_changes_the_entry_mode() {
    let permits = |count, marked| Mode::Permits { count, limit: 5, marked };
    for (mode, written, lost) in [
        (Mode::Exclusive, Mode::Shared, true),
        (Mode::Shared, Mode::Exclusive, true),
        (permits(2, false), permits(1, false), true),
        (permits(2, false), permits(2, true), false),
    ] {
        let fake = FakeBackend::new();
        let guard = hold(&fake, mode, HoldLimits::default()).await;
        fake.write(move |entry| entry.mode = written);
        run_until_idle().await;

        assert_eq!(!guard.held().is_held(), lost, "{mode} turned into {written}");
        if lost {
            assert_eq!(guard.held().lost().await, LossReason::EntryRemoved);
            assert_eq!(fake.first_entry(), None, "the modified entry is withdrawn");
        } else {
            set_payload(&guard, "a").await.unwrap();
            assert_eq!(fake.first_entry().unwrap().mode, written, "a change keeps the mode");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn holder_survives_a_foreign_value_and_can_overwrite_it() {
    let fake = FakeBackend::new();
    let guard = held(&fake).await;
    fake.write(set_raw_value(b"\xff\n"));
    run_until_idle().await;
    assert!(guard.held().is_held());
    set_payload(&guard, "a").await.unwrap();
    assert_eq!(&stored_value(&fake).payload[..], b"a");
}

/// Varies the order of the holder's and the requester's writes.
#[tokio::test(start_paused = true)]
async fn concurrent_writes_to_an_entry_are_not_lost() {
    for round in 0..200_u64 {
        let fake = FakeBackend::new();
        let guard = held(&fake).await;
        let admin = fake.coordinator().await.admin();
        let pause = |step: u64| tokio::time::sleep(Duration::from_millis((round * 7 + step * 13) % 5));
        if round % 3 == 0 {
            fake.script([UpdateFault::LoseReply, UpdateFault::LoseReply]);
        }

        let holder = async {
            for step in 0..10_u64 {
                set_payload(&guard, step.to_string()).await.unwrap();
                pause(step).await;
            }
        };
        let asker = async {
            pause(round / 5).await;
            admin.ask_to_release(Recipe::Mutex, "one", "somebody").await.unwrap()
        };

        let ((), asked) = tokio::join!(holder, asker);
        assert_eq!(asked, 1);
        assert_eq!(
            (&stored_value(&fake).payload[..], stored_value(&fake).release_requested_by.as_deref()),
            (&b"9"[..], Some("somebody"))
        );
        assert_eq!(guard.held().asked_to_release().await, "somebody");

        guard.release().await.unwrap();
        assert_eq!(fake.first_entry(), None);
    }
}

/// A guard ends its hold before it sends the release, and the task can detect a loss in between.
#[tokio::test(start_paused = true)]
async fn release_succeeds_when_it_races_with_lock_loss() {
    let fake = FakeBackend::new();
    let limits = HoldLimits { max: Some(Duration::from_secs(1)), ..HoldLimits::default() };
    let guard = hold(&fake, Mode::Exclusive, limits).await;

    guard.held().state().end(LossReason::Released);
    run_until_idle().await;

    guard.release().await.unwrap();
    assert_eq!(fake.first_entry(), None);
}
