//! Tests of the driver: which tasks it runs, and calls that race with its shutdown or a failover.

use std::pin::Pin;
use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use futures_util::future::FutureExt;
use tokio::runtime::Builder;
use tokio::time::sleep;

use crate::client::coordinator::Coordinator;
use crate::client::held_guard::HeldGuard;
use crate::client::key_handle::KeyHandle;
use crate::contract::contenders::Mode;
use crate::contract::key_path::KeyKind;
use crate::contract::queue::Entry;
use crate::engine::acquisition::AcquireOptions;
use crate::engine::fake_backend::FakeBackend;
use crate::engine::hold_task::EntryPatch;
use crate::rules::AlwaysGranted;
use crate::util::acquire_timeout::AcquireTimeout;

/// The number of callers per round. Each caller is another chance to hit the race.
const CALLERS: usize = 4;

/// Starts the calls while another thread drops the runtime.
fn assert_all_calls_return<T, F: Future>(prepare: impl AsyncFn() -> T, ask: impl Fn(T) -> F) {
    let is_unanswered = |asked: &mut Pin<Box<F>>| asked.now_or_never().is_none();
    for round in 0..500 {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let mut asked: Vec<_> = runtime.block_on(async {
            let mut asked = Vec::new();
            for _ in 0..CALLERS {
                asked.push(Box::pin(ask(prepare().await)));
            }
            // Wait until the tasks are idle.
            sleep(Duration::from_secs(1)).await;
            asked
        });

        let together = Barrier::new(2);
        thread::scope(|scope| {
            scope.spawn(|| {
                together.wait();
                drop(runtime);
            });
            together.wait();
            asked.retain_mut(is_unanswered);
        });

        asked.retain_mut(is_unanswered);
        assert_eq!(asked.len(), 0, "unanswered in round {round}");
    }
}

async fn join(coordinator: Coordinator) -> HeldGuard {
    let key = KeyHandle::new(coordinator, KeyKind::Group, "one");
    let join = AcquireOptions::new("join", &AlwaysGranted, Mode::Shared, AcquireTimeout::Never);
    key.acquire(join).await.unwrap()
}

async fn held() -> HeldGuard {
    join(FakeBackend::new().coordinator().await).await
}

#[tokio::test]
async fn enqueue_runs_on_the_driver_task_not_in_the_calling_future() {
    let backend = FakeBackend::new();
    let mut joining = Box::pin(join(backend.coordinator().await));
    assert!((&mut joining).now_or_never().is_none());
    assert!(backend.first_entry().is_none());
    joining.await.release().await.unwrap();
}

/// After a failover, the confirmed entry may not be the one that the enqueue reported.
#[tokio::test(start_paused = true)]
async fn enqueue_is_retried_if_the_confirmed_order_or_mode_differs() {
    let changes: [fn(&mut Entry); 2] = [|entry| entry.order += 1, |entry| entry.mode = Mode::Exclusive];
    for change in changes {
        let backend = FakeBackend::new();
        backend.before_next_confirmation(Box::new(change));

        let guard = join(backend.coordinator().await).await;

        let stored = backend.first_entry().unwrap();
        assert_eq!(stored.order, guard.held().fencing_token().order());
        assert_eq!(stored.mode, Mode::Shared);
    }
}

#[test]
fn release_returns_when_the_driver_is_dropped() {
    assert_all_calls_return(held, HeldGuard::release);
}

#[test]
fn entry_change_returns_when_the_driver_is_dropped() {
    assert_all_calls_return(held, |guard| async move {
        guard.change("set_value", EntryPatch { payload: Some("a".into()), ..EntryPatch::default() }).await
    });
}

#[test]
fn shutdown_returns_when_the_driver_is_dropped() {
    let connected = async || FakeBackend::new().coordinator().await;
    assert_all_calls_return(
        connected,
        |coordinator| async move { coordinator.shutdown(Duration::ZERO).await },
    );
}
