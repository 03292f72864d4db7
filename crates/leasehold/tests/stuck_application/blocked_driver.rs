//! Tests of the timer thread, while the library's driver thread or a custom runtime is blocked.

use std::future::pending;
use std::sync::mpsc;
use std::time::Duration;

use leasehold::backend::driver_runtime;
use leasehold::composite::QuorumLock;
use leasehold::memory::MemoryService;
use leasehold::observability::Alert;
use leasehold::{CancellationToken, Coordinator, Held, LossReason};
use leasehold_testkit::recipes::blocked_driver::WaitingHolders;
use tokio::runtime::Handle;
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::oneshot;

use crate::application::{ALERTS, Behaviour, LOG, TRACE, alerts};
use crate::{builder, connect, run, start_current_thread_runtime, until};

const TTL: Duration = Duration::from_secs(6);

/// Blocks the only thread of `runtime`, until the result is dropped.
async fn block(runtime: &Handle) -> impl Sized + use<> {
    let (resume, resumed) = mpsc::channel::<()>();
    let (blocking, blocked) = oneshot::channel();
    runtime.spawn(async move {
        blocking.send(()).unwrap();
        resumed.recv()
    });

    blocked.await.unwrap();
    resume
}

async fn connect_with_short_ttl() -> Coordinator {
    builder(&MemoryService::new()).ttl(TTL).alerts(alerts()).connect().await.unwrap()
}

#[test]
fn holders_are_notified_while_the_driver_thread_is_blocked() {
    run(async || {
        let coordinator = connect_with_short_ttl().await;
        let session = coordinator.status().borrow().session.clone().unwrap();
        let lasting = connect(&MemoryService::new()).await;
        let members = [("a", coordinator.clone()), ("b", connect_with_short_ttl().await), ("c", lasting)];
        let quorum_lock = QuorumLock::new(members, "quorum").unwrap();

        let mut holders = WaitingHolders::default();
        holders.add(coordinator.mutex("mutex").lock().await.unwrap()).await;
        holders.add(quorum_lock.lock().await.unwrap()).await;
        ALERTS.lock().unwrap().clear();

        let _blocked = block(&driver_runtime().unwrap()).await;

        holders.wait_until_notified().await;
        coordinator.status().wait_for(|status| !status.is_healthy()).await.unwrap();
        until(|| TRACE.events("session lost").iter().any(|event| event.fields["session"] == session)).await;
        until(|| ALERTS.lock().unwrap().iter().any(|alert| matches!(alert, Alert::SessionLost { .. }))).await;
    });
}

#[test]
fn leader_and_partition_loops_can_shut_down_while_the_driver_is_blocked() {
    run(async || {
        let coordinator = connect_with_short_ttl().await;
        let shutdown = CancellationToken::new();
        let (begin, mut begun) = unbounded_channel();
        let work = async move |held: Held| {
            begin.send(())?;
            Ok(held.unless_stopped(pending()).await?)
        };

        let election = coordinator.election("leader");
        let leading = election.lead(shutdown.cancelled(), work.clone());
        let partition = coordinator.group("partition").partition(["item"]).unwrap();
        let owning = partition.run(shutdown.cancelled(), async move |item| work(Held::clone(&item)).await);
        let block_and_stop = async {
            begun.recv().await;
            begun.recv().await;
            let blocked = block(&driver_runtime().unwrap()).await;
            shutdown.cancel();
            blocked
        };
        let (led, owned, _blocked) = tokio::join!(leading, owning, block_and_stop);

        led.unwrap();
        owned.unwrap();
    });
}

/// A current-thread runtime calls the subscriber in place. The timer thread must not.
#[test]
fn a_blocked_log_does_not_block_the_timer_thread() {
    run(async || {
        let runtime = start_current_thread_runtime();
        let on_runtime = builder(&MemoryService::new()).ttl(TTL).runtime(runtime.clone());
        let coordinator = on_runtime.alerts(alerts()).connect().await.unwrap();
        let guards =
            [coordinator.mutex("a").lock().await.unwrap(), coordinator.mutex("b").lock().await.unwrap()];

        let _blocked = block(&runtime).await;
        LOG.set(Behaviour::Block);

        for guard in &guards {
            assert_eq!(guard.lost().await, LossReason::DeadlinePassed);
        }
        LOG.set(Behaviour::Work);
    });
}

/// Returns how often the timer thread has gone to sleep.
#[cfg(target_os = "linux")]
fn timer_wake_ups() -> u64 {
    let threads = std::fs::read_dir("/proc/self/task").unwrap();
    let mut statuses =
        threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("status")).ok());
    let status = statuses.find(|status| status.starts_with("Name:\tleasehold-timer")).unwrap();

    let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
    count.unwrap().trim().parse().unwrap()
}

#[cfg(target_os = "linux")]
#[test]
fn acquisitions_and_releases_do_not_wake_the_timer_thread() {
    use leasehold::composite::MultiLock;

    const ROUNDS: u64 = 2_000;

    run(async || {
        let coordinator = connect(&MemoryService::new()).await;
        let both = MultiLock::new().member("a", coordinator.mutex("a")).member("b", coordinator.mutex("b"));
        coordinator.mutex("a").with(async |_| {}).await.unwrap();
        let before = timer_wake_ups();
        let begun = std::time::Instant::now();

        for _ in 0..ROUNDS {
            coordinator.mutex("a").with(async |held| held.check_stop()).await.unwrap().unwrap();
            both.with(async |_| {}).await.unwrap();
        }

        // The sessions of this test and of earlier tests each have a periodic timer.
        let wake_ups = timer_wake_ups() - before;
        let periodic = 20 * (begun.elapsed().as_secs() + 2);
        assert!(wake_ups <= periodic, "{wake_ups} wake-ups in {:?}", begun.elapsed());
    });
}
