//! Who waits for an answer while the driver's runtime ends hears that there is none, whoever is first.

use std::pin::Pin;
use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use futures_util::future::FutureExt;
use tokio::runtime::Builder;
use tokio::time::sleep;

use crate::budget::Patience;
use crate::contenders::Mode;
use crate::coordinator::{Acquire, HeldGuard, Named};
use crate::fake::Fake;
use crate::hold::Change;
use crate::name::Kind;
use crate::rule::Everybody;

/// How many ask in a round, since each of them may meet the drop of the task that is to answer.
const ASKING: usize = 4;

/// Lets all ask while the runtime is dropped that their tasks are on.
fn all_are_answered<T, F: Future>(prepare: impl AsyncFn() -> T, ask: impl Fn(T) -> F) {
    let is_unanswered = |asked: &mut Pin<Box<F>>| asked.now_or_never().is_none();
    for round in 0..500 {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let mut asked: Vec<_> = runtime.block_on(async {
            let mut asked = Vec::new();
            for _ in 0..ASKING {
                asked.push(Box::pin(ask(prepare().await)));
            }
            // The driver has the tasks then.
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

async fn held() -> HeldGuard {
    let named = Named::new(Fake::new().coordinator().await, Kind::Group, "one");
    let join = Acquire::new("join", &Everybody, Mode::Shared, Patience::Forever);
    named.acquire_patiently(join).await.unwrap()
}

#[test]
fn a_release_that_meets_the_end_of_the_driver_is_answered() {
    all_are_answered(held, HeldGuard::release);
}

#[test]
fn a_change_that_meets_the_end_of_the_driver_is_answered() {
    all_are_answered(held, |guard| async move {
        guard.change("proclaim", Change { payload: Some("a".into()), ..Change::default() }).await
    });
}

#[test]
fn a_shutdown_that_meets_the_end_of_the_driver_is_answered() {
    let connected = async || Fake::new().coordinator().await;
    all_are_answered(connected, |coordinator| async move { coordinator.shutdown(Duration::ZERO).await });
}
