//! Listings on a service that leaves batches unanswered, so that each item takes its own request.

use std::sync::Mutex;

use futures::future::join_all;
use leasehold::ErrorKind;
use leasehold::admin::Recipe;
use leasehold::memory::{Fault, Operation};
use leasehold_core::backend::{KeyKind, KeyPath, RegisterWrite};
use leasehold_core::config::Namespace;
use tokio::time::Instant;

use crate::fixture::*;

#[tokio::test(start_paused = true)]
async fn a_listing_survives_occasional_failures() {
    const LOCKS: usize = 300;
    let (service, [holder, operator]) = setup().await;
    let names: Vec<_> = (0..LOCKS).map(|index| format!("{index:03}")).collect();
    let _guards = join_all(names.iter().map(async |name| holder.mutex(name).lock().await.unwrap())).await;
    let every_twentieth = |count| if count % 20 == 0 { Fault::Refuse } else { Fault::None };
    inject_at(&service, |call| call.operation == Operation::Entries, every_twentieth);

    let queues = operator.admin().queues(Recipe::Mutex, "").await.unwrap();

    assert!(queues.iter().all(|queue| queue.contenders.as_ref().unwrap().len() == 1));
    assert_eq!(queues.into_iter().map(|queue| queue.name).collect::<Vec<_>>(), names);
}

/// Later queues have values so large that the link carries only six of them within the timeout.
#[tokio::test(start_paused = true)]
async fn a_batch_that_times_out_is_split() {
    let (service, [holder, operator]) = setup().await;
    let names: Vec<_> = (0..24).map(|index| format!("{index:02}")).collect();
    let _guards = join_all(names.iter().map(async |name| holder.mutex(name).lock().await.unwrap())).await;
    let idle_at = Mutex::new(Instant::now());
    service.on_call(move |call| {
        let is_large = call.path.as_ref().is_some_and(|path| path.name().as_str() >= "16");
        if call.operation != Operation::Entries || !is_large {
            return Fault::None;
        }

        let mut idle_at = idle_at.lock().unwrap();
        *idle_at = Instant::now().max(*idle_at) + millis(300);
        Fault::Delay(*idle_at - Instant::now())
    });

    let queues = operator.admin().queues(Recipe::Mutex, "").await.unwrap();
    assert_eq!(queues.into_iter().map(|queue| queue.name).collect::<Vec<_>>(), names);

    inject(&service, Operation::Entries, Fault::LoseRequest);
    let start = Instant::now();
    let error = operator.admin().queues(Recipe::Mutex, "").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    assert!(start.elapsed() <= 2 * REQUEST_TIMEOUT + TICK, "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn damaged_schedules_are_read_again_concurrently() {
    const SCHEDULES: u32 = 160;
    let (service, [operator]) = setup().await;
    let session = raw_session(&service.backend(), TTL).await;
    for index in 0..SCHEDULES {
        let path = KeyPath::new(&Namespace::default(), KeyKind::ScheduleState, &index.to_string()).unwrap();
        let damage = RegisterWrite { value: "damaged".into(), if_version: None, if_held: None };
        session.write(&path, damage).await.unwrap();
    }
    let round_trip = millis(20);
    service.on_call(move |_| Fault::Delay(round_trip));

    let start = Instant::now();
    let schedules = operator.admin().schedules("").await.unwrap();

    assert_eq!(schedules.len(), SCHEDULES as usize);
    assert!(start.elapsed() < round_trip * SCHEDULES / 2, "{:?}", start.elapsed());
}
