//! A session that has used up its watch budget polls instead.

use std::time::Duration;

use futures::future::try_join_all;
use futures::{FutureExt, TryFutureExt};
use leasehold_core::backend::{AttemptIds, KeyKind, KeyPath, QueueScope, WatchTarget};
use leasehold_testkit::TEST_TIMEOUT;
use leasehold_testkit::proxy::Proxy;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::*;

#[tokio::test]
async fn polling_waiters_see_changes_made_during_a_disconnection() {
    let server = server().await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let writer = open(&server.endpoint(), &ns).await;
    let session = open(&proxy.endpoint(), &ns).await;
    let register = |name: &str| KeyPath::new(&ns, KeyKind::Register, name).unwrap();

    let padding: Vec<_> = (0..600).map(|number| register(&format!("{number:0150}"))).collect();
    let mut using_the_budget = try_join_all(padding.iter().map(|path| session.register_changed(path, 0)));

    // These paths are longer than the padding, so they don't fit into what is left of the budget.
    let occupied = lock(&ns, &"o".repeat(200));
    let missing = lock(&ns, &"m".repeat(200));
    let unwritten = register(&"u".repeat(200));
    let holder = enqueue(&*writer.queue(&occupied), &ids).await;
    let queue = session.queue(&occupied);
    let missing_queue = session.queue(&missing);
    let revision = read_queue(&*queue).await.1;

    // On a busy machine, the padding can take a while to use up the budget.
    let give_up_at = Instant::now() + TEST_TIMEOUT;
    let waits = loop {
        assert!(timeout(Duration::from_secs(3), &mut using_the_budget).await.is_err());

        let mut waits = try_join_all([
            queue.wait(QueueScope::Whole, entry_target(holder)).map_ok(drop).boxed(),
            queue.wait(QueueScope::Whole, WatchTarget::Queue { revision }).map_ok(drop).boxed(),
            missing_queue.wait(QueueScope::Whole, WatchTarget::Queue { revision: 0 }).map_ok(drop).boxed(),
            session.register_changed(&unwritten, 0),
        ]);
        assert!(stays_pending(&mut waits).await);

        let watched_paths = server.four_letter("wchp").await;
        if !watched_paths.contains(occupied.as_str()) {
            break waits;
        }
        assert!(Instant::now() < give_up_at, "the entry still gets a watch");
    };

    // Make one round of polling fail.
    proxy.hold_requests();
    sleep(Duration::from_millis(1_500)).await;
    proxy.reset();
    withdraw(&*writer.queue(&occupied), holder).await;
    enqueue(&*writer.queue(&missing), &ids).await;
    written(writer.write(&unwritten, write("value")).await);
    proxy.heal();

    soon(waits).await.unwrap();
}
