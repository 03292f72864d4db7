//! Multi-locks with members on several services at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use leasehold::composite::MultiLock;
use leasehold::fencing::FencedRegister;
use leasehold::memory::MemoryService;
use leasehold::{Coordinator, ErrorKind};
use leasehold_fixtures::servers::{EtcdServer, ServerOptions, ZooKeeperServer};
use leasehold_fixtures::until;
use leasehold_testkit::{is_busy, soon};
use tokio::time::timeout;

/// Runs tasks with separate connections that lock both members, listed in either order.
async fn exclude_each_other(urls: [String; 2]) {
    const ROUNDS: u64 = 25;
    let number = Arc::new(AtomicU64::new(0));
    let stores = Arc::new([FencedRegister::new(0), FencedRegister::new(0)]);

    let mut tasks = Vec::new();
    for task in 0..4 {
        let first = leasehold::connect(&urls[0]).await;
        let second = leasehold::connect(&urls[1]).await;
        let first = ("first", first.unwrap().mutex("x"));
        let second = ("second", second.unwrap().mutex("x"));
        let asked = if task % 2 == 0 { [first, second] } else { [second, first] };
        let multi =
            asked.into_iter().fold(MultiLock::new(), |multi, (label, mutex)| multi.member(label, mutex));

        let number = number.clone();
        let stores = stores.clone();
        tasks.push(tokio::spawn(async move {
            for _ in 0..ROUNDS {
                let guard = multi.lock().await.unwrap();
                let read = number.load(Ordering::SeqCst);
                tokio::task::yield_now().await;
                number.store(read + 1, Ordering::SeqCst);

                for (store, member) in stores.iter().zip(guard.members()) {
                    let token = member.fencing_token().unwrap();
                    store.update(token, |value| *value += 1).expect("each service's tokens rise");
                }
                guard.release().await.unwrap();
            }
        }));
    }

    for task in tasks {
        soon(task).await.unwrap();
    }
    assert_eq!(number.load(Ordering::SeqCst), 4 * ROUNDS);
    for store in &*stores {
        assert_eq!(store.update(store.fence().exclusive(), |value| *value), Ok(4 * ROUNDS));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn multi_lock_is_exclusive_across_etcd_and_zookeeper() {
    let (etcd, zookeeper) = tokio::join!(
        EtcdServer::start(ServerOptions::default()),
        ZooKeeperServer::start(ServerOptions::default())
    );
    let urls = [format!("etcd://{}", etcd.endpoint()), format!("zookeeper://{}", zookeeper.endpoint())];
    exclude_each_other(urls).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn multi_lock_is_exclusive_across_memory_and_etcd() {
    let etcd = EtcdServer::start(ServerOptions::default()).await;
    exclude_each_other(["memory://two-services".into(), format!("etcd://{}", etcd.endpoint())]).await;
}

/// While the second service is down, an attempt releases the first member. The lock works again
/// when the service returns.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_member_is_released_if_the_second_service_is_down() {
    let (etcd, zookeeper) = tokio::join!(
        EtcdServer::start(ServerOptions::default()),
        ZooKeeperServer::start(ServerOptions::default())
    );

    let zookeeper_url = format!("zookeeper://{}?ttl=10s&request_timeout=5s", zookeeper.endpoint());
    let etcd_url = format!("etcd://{}?ttl=6s&request_timeout=3s", etcd.endpoint());
    let (old, new) = tokio::join!(leasehold::connect(&zookeeper_url), leasehold::connect(&etcd_url));
    let old = old.unwrap();
    let new = new.unwrap();
    let other = leasehold::connect(&zookeeper_url).await.unwrap();

    let both = MultiLock::new().member("1 old", old.mutex("x")).member("2 new", new.mutex("x"));
    let guard = both.lock().await.unwrap();

    etcd.kill().await;
    soon(guard.lost()).await;
    assert!(!guard.member("2 new", "x").unwrap().is_held());
    assert!(is_busy(other.mutex("x").try_lock().await), "the other member stays");

    let error = guard.release().await.unwrap_err();
    assert_eq!((error.kind(), error.backend()), (ErrorKind::Lost, Some("etcd")), "{error}");
    assert!(error.to_string().contains("member \"2 new\""), "{error}");
    let free = soon(other.mutex("x").try_lock()).await.expect("the other member was released");
    free.release().await.unwrap();

    let start = Instant::now();
    let error = both.try_lock().await.unwrap_err();
    assert_eq!((error.kind(), error.backend()), (ErrorKind::Unavailable, Some("etcd")), "{error}");
    assert!(error.to_string().contains("member \"2 new\""), "{error}");
    assert!(
        start.elapsed() < Duration::from_secs(6),
        "expected a single request timeout: {:?}",
        start.elapsed()
    );
    let free = other.mutex("x").try_lock().await.expect("released before the call returned");
    free.release().await.unwrap();

    let max_wait = Duration::from_secs(3);
    let start = Instant::now();
    let error = both.try_lock_for(max_wait).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert!(start.elapsed() < max_wait * 2, "the timeout covers all members: {:?}", start.elapsed());
    soon(other.mutex("x").lock()).await.unwrap().release().await.unwrap();

    // A cancelled wait leaves no entry on ZooKeeper. A waiter is granted when etcd returns.
    assert!(timeout(Duration::from_millis(300), both.lock()).await.is_err());
    soon(other.mutex("x").lock()).await.unwrap().release().await.unwrap();

    let waiting = tokio::spawn(async move { both.lock().await });
    etcd.restart().await;
    let guard = soon(waiting).await.unwrap().unwrap();
    assert!(guard.is_held());
    guard.release().await.unwrap();
}

/// The steps of a migration as `MultiLock` documents them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// Locks on the old service.
    Old,
    /// Locks on both, and sends the old service's token.
    BothByOld,
    /// Locks on both, and sends the token that the fence expects.
    BothByFence,
    /// Locks on the new service.
    New,
}

const STEPS: [Step; 4] = [Step::Old, Step::BothByOld, Step::BothByFence, Step::New];

/// The fencing tokens of a hold, and the worker's migration step.
#[derive(Debug)]
struct HoldTokens {
    step: Step,
    old: Option<leasehold::FencingToken>,
    new: Option<leasehold::FencingToken>,
}

impl HoldTokens {
    fn accepted<T>(
        &self,
        store: &FencedRegister<u64>,
        access: impl Fn(leasehold::FencingToken) -> Result<T, leasehold::fencing::StaleToken>,
    ) -> Option<T> {
        let by_fence = || {
            let handed_over = store.fence().exclusive().epoch() >= self.new?.epoch();
            if handed_over { self.new } else { self.old }
        };
        let token = match self.step {
            Step::Old | Step::BothByOld => self.old,
            Step::BothByFence => by_fence(),
            Step::New => self.new,
        };
        match access(token?) {
            Ok(done) => Some(done),
            // The hand-over may have happened between reading the fence and the access.
            Err(_) if self.step == Step::BothByFence => access(by_fence()?).ok(),
            Err(_) => None,
        }
    }
}

/// Workers increment a number throughout the migration, and advance at different times. Some lose
/// their locks during the work and still write. The final value must equal the accepted writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migration_preserves_updates_and_rejects_stale_writes() {
    const WORKERS: usize = 4;
    let services = [MemoryService::new(), MemoryService::new()];
    let store = Arc::new(FencedRegister::new(0));
    let accepted = Arc::new(AtomicU64::new(0));
    let rejected = Arc::new(AtomicU64::new(0));
    let open = |service: usize| {
        // A higher epoch makes all of the new service's tokens greater than the old service's.
        Coordinator::builder(services[service].backend()).epoch(service as u32).connect()
    };

    // The highest allowed step, and each worker's current step.
    let most = tokio::sync::watch::channel(0);
    let at: Arc<[AtomicU64; WORKERS]> = Arc::default();
    let stop = Arc::new(AtomicBool::new(false));

    let mut workers = Vec::new();
    for worker in 0..WORKERS {
        let old = open(0).await.unwrap();
        let new = open(1).await.unwrap();
        let services = services.clone();
        let store = store.clone();
        let stop = stop.clone();
        let at = at.clone();
        let accepted = accepted.clone();
        let rejected = rejected.clone();
        let most = most.1.clone();

        workers.push(tokio::spawn(async move {
            let mut late = tokio::task::JoinSet::new();
            for round in 0.. {
                if stop.load(Ordering::SeqCst) {
                    late.join_all().await;
                    return;
                }

                // Workers advance at different times.
                let step = at[worker].load(Ordering::SeqCst);
                if step < *most.borrow() && round % (worker + 2) == 0 {
                    at[worker].fetch_add(1, Ordering::SeqCst);
                    continue;
                }

                let step = STEPS[step as usize];
                let mut locks = MultiLock::new();
                if step != Step::New {
                    locks = locks.member("old", old.mutex("the number"));
                }
                if step != Step::Old {
                    locks = locks.member("new", new.mutex("the number"));
                }

                let guard = locks.lock().await.unwrap();
                let [token_of_old, token_of_new] =
                    ["old", "new"].map(|label| guard.member_fencing_token(label, "the number"));
                let tokens = HoldTokens { step, old: token_of_old, new: token_of_new };

                let Some(read) = tokens.accepted(&store, |token| store.read(token)) else {
                    panic!("{step:?}: a holder is not rejected, {tokens:?} {:?}", store.fence());
                };
                tokio::task::yield_now().await;

                if round % 5 != worker {
                    let written = tokens.accepted(&store, |token| store.write(token, read + 1));
                    assert!(written.is_some(), "{step:?}: a holder is not rejected");
                    accepted.fetch_add(1, Ordering::SeqCst);
                    guard.release().await.unwrap();
                    continue;
                }

                // The worker loses its locks and writes late, possibly several migration steps
                // later.
                for (service, coordinator) in services.iter().zip([&old, &new]) {
                    let session = coordinator.status().borrow().session.clone();
                    session.map(|session| service.expire_session(&session));
                }

                let store = store.clone();
                let accepted = accepted.clone();
                let rejected = rejected.clone();
                late.spawn(async move {
                    tokio::time::sleep(Duration::from_millis((round as u64 * 7) % 150)).await;
                    let written = tokens.accepted(&store, |token| store.write(token, read + 1));
                    let counter = if written.is_some() { accepted } else { rejected };
                    counter.fetch_add(1, Ordering::SeqCst);
                    drop(guard);
                });
            }
        }));
    }

    let old = open(0).await.unwrap();
    let new = open(1).await.unwrap();
    let progress = async |rounds: u64| {
        let goal = accepted.load(Ordering::SeqCst) + rounds;
        until(async || accepted.load(Ordering::SeqCst) >= goal).await;
    };

    for step in 1..STEPS.len() as u64 {
        progress(60).await;
        if STEPS[step as usize] == Step::New {
            // All workers have reached `BothByFence`. Hand over the fence while holding both locks.
            let both = MultiLock::new()
                .member("old", old.mutex("the number"))
                .member("new", new.mutex("the number"));
            let guard = both.lock().await.unwrap();
            let [from, to] =
                ["old", "new"].map(|label| guard.member_fencing_token(label, "the number").unwrap());
            store.hand_over(from, to).unwrap();
            guard.release().await.unwrap();
            progress(60).await;
        }

        most.0.send(step).unwrap();
        until(async || at.iter().all(|at| at.load(Ordering::SeqCst) >= step)).await;
    }

    progress(60).await;
    stop.store(true, Ordering::SeqCst);
    for worker in workers {
        soon(worker).await.unwrap();
    }

    assert_eq!(store.fence().exclusive().epoch(), 1, "fenced by the new service");
    let last = store.fence().exclusive();
    assert_eq!(store.read(last).unwrap(), accepted.load(Ordering::SeqCst), "every accepted update is there");
    assert!(rejected.load(Ordering::SeqCst) > 0, "no stale write was rejected");
}
