//! The forms of closures, mostly inside `tokio::spawn`, where the future must be `Send`.

use std::future::pending;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use leasehold::cohort::CohortConfig;
use leasehold::composite::MultiLock;
use leasehold::group::Partition;
use leasehold::memory::MemoryService;
use leasehold::{BoxError, Coordinator, Election, Error, Guard, Held, Hold, Lock};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify};
use tokio::time::{interval, sleep};

async fn append(log: &mut String, text: &str) {
    tokio::task::yield_now().await;
    log.push_str(text);
}

#[tokio::test]
async fn fn_once_closures_can_borrow_mutably() -> Result<(), Error> {
    let coordinator = leasehold::connect("memory://closures").await?;
    let task = tokio::spawn(async move {
        let mut log = String::new();
        let text = String::from("x");

        coordinator.mutex("a").with(async |held| append(&mut log, held.name()).await).await?;
        coordinator
            .mutex("a")
            .cohort(CohortConfig::default())
            .with(async |_| append(&mut log, &text).await)
            .await?;
        coordinator.rw_lock("a").with_read(async |_| append(&mut log, &text).await).await?;
        coordinator.rw_lock("a").with_write(async |_| append(&mut log, &text).await).await?;
        coordinator.semaphore("a", 1).with(async |_| append(&mut log, &text).await).await?;

        let once = coordinator.once("a");
        once.run(async |_| {
            append(&mut log, &text).await;
            Ok::<_, Error>("done")
        })
        .await??;

        assert_eq!(log, "axxxxx");
        Ok(())
    });
    task.await.unwrap()
}

#[tokio::test]
async fn once_and_update_closures_can_move_or_mutate_captures() -> Result<(), Error> {
    let coordinator = leasehold::connect("memory://closures").await?;
    let task = tokio::spawn(async move {
        let mut log = String::new();
        let mut calls = 0;

        let moved = async move |_| {
            append(&mut log, "moved").await;
            Ok::<_, Error>(log)
        };
        assert_eq!(coordinator.once("moved").run(moved).await??.result(), "moved");

        let counted = |_| {
            calls += 1;
            Some("value".into())
        };
        let _updated = coordinator.register("a").update(counted).await?;
        assert_eq!(calls, 1);
        Ok(())
    });
    task.await.unwrap()
}

#[tokio::test]
async fn partition_closure_can_capture_an_arc() -> Result<(), Error> {
    #[async_trait::async_trait]
    trait Service {
        async fn run(self: Arc<Self>, partition: &Partition) -> Result<(), Error>;
    }
    #[async_trait::async_trait]
    impl Service for Done {
        async fn run(self: Arc<Self>, partition: &Partition) -> Result<(), Error> {
            let service = self.clone();
            partition.run(self.0.notified(), async move |item| service.work(&item).await).await
        }
    }

    let coordinator = leasehold::connect("memory://closures").await?;
    let task = tokio::spawn(async move {
        let partition = coordinator.group("b").partition(["item"])?;
        let done = Arc::<Done>::default();
        let moved = done.clone();
        partition.run(done.0.notified(), async move |item| moved.work(&item).await).await?;
        let moved = done.clone();
        partition.run(done.0.notified(), |item| async move { moved.work(&item).await }).await?;
        done.run(&partition).await
    });
    task.await.unwrap()
}

/// A service that signals the shutdown from its work.
#[derive(Default)]
struct Done(Notify);

impl Done {
    async fn work(&self, held: &Held) -> Result<(), BoxError> {
        self.0.notify_one();
        held.unless_stopped(pending()).await?
    }
}

/// Loses leadership in the first term and exits the loop in the second.
async fn term(service: &MemoryService, number: u32, done: &Done, held: &Held) -> Result<(), BoxError> {
    if number == 1 {
        service.expire_sessions();
        pending::<()>().await;
    }
    done.work(held).await
}

async fn election() -> Result<(MemoryService, Election), Error> {
    let service = MemoryService::with_tokio_time();
    let builder = Coordinator::builder(service.backend()).runtime(Handle::current());
    Ok((service, builder.connect().await?.election("one")))
}

#[tokio::test(start_paused = true)]
async fn lead_keeps_borrowed_state_across_terms() -> Result<(), Error> {
    let (service, election) = election().await?;

    #[async_trait::async_trait]
    trait Service {
        async fn run(&self, election: &Election) -> Result<u32, Error>;
    }

    #[async_trait::async_trait]
    impl Service for MemoryService {
        async fn run(&self, election: &Election) -> Result<u32, Error> {
            let state = Mutex::new((interval(Duration::from_secs(1)), 0));
            let done = Done::default();
            let leading = election.lead(done.0.notified(), async |held| {
                let (ticks, terms) = &mut *state.lock().await;
                ticks.tick().await;
                *terms += 1;
                term(self, *terms, &done, &held).await
            });
            leading.await?;
            Ok(state.into_inner().1)
        }
    }

    assert_eq!(service.run(&election).await?, 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn spawned_lead_keeps_moved_state_across_terms() -> Result<(), Error> {
    let (service, election) = election().await?;
    let service = Arc::new(service);
    let terms = Arc::new(Mutex::new(0));
    let counted = terms.clone();
    let task = tokio::spawn(async move {
        let done = Arc::<Done>::default();
        let moved = done.clone();
        let leading = election.lead(done.0.notified(), async move |held| {
            let mut terms = counted.lock().await;
            *terms += 1;
            term(&service, *terms, &moved, &held).await
        });
        leading.await
    });
    task.await.unwrap()?;
    assert_eq!(*terms.lock().await, 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn spawned_lead_accepts_common_closure_forms() -> Result<(), Error> {
    type Log = dyn Fn(&str) -> io::Result<()> + Send + Sync;
    struct State {
        name: &'static str,
        log: Arc<Log>,
    }
    impl State {
        async fn work(&self) -> Result<(), BoxError> {
            Ok((self.log)(self.name)?)
        }
    }
    async fn work(_: Held) -> Result<(), BoxError> {
        Ok(())
    }

    let (_service, election) = election().await?;
    let task = tokio::spawn(async move {
        let soon = || sleep(Duration::from_secs(1));
        election.lead(soon(), work).await?;
        election.lead(soon(), async |held| Ok(held.check_stop()?)).await?;
        election.lead(soon(), |held| async move { Ok(held.check_stop()?) }).await?;

        let state = State { name: "one", log: Arc::new(|_| Ok(())) };
        election.lead(soon(), async |_| state.work().await).await?;
        let State { name, log } = state;
        election.lead(soon(), async move |_| Ok(log(name)?)).await?;

        let shared = Arc::new(String::from("seven"));
        let cloning = move |_| {
            let shared = shared.clone();
            async move { Err(format!("{shared} is no number").into()) }
        };
        election.lead(soon(), cloning).await?;

        // Mixed error types don't need an annotation, and neither does an infinite loop.
        let leading = election.lead(soon(), async |held| {
            loop {
                held.unless_stopped(sleep(Duration::from_millis(100))).await?;
                "7".parse::<u32>()?;
                std::env::current_dir()?;
            }
        });
        leading.await
    });
    task.await.unwrap()
}

#[tokio::test]
async fn single_flight_closures_can_move_captures_and_propagate_errors() -> Result<(), Error> {
    async fn handler(
        coordinator: &leasehold::Coordinator,
        cache: Arc<Mutex<String>>,
        key: &str,
    ) -> Result<u32, Error> {
        let flight = coordinator.single_flight(key);
        let mut log = String::new();
        let same_cache = cache.clone();
        let counter = coordinator.counter(key);

        let lookup = async move || Ok::<_, Error>(same_cache.lock().await.parse().ok());
        let load = async move |held: leasehold::Held| {
            append(&mut log, held.name()).await;
            append(&mut *cache.lock().await, &counter.add(7).await?.to_string()).await;
            Ok(7)
        };

        assert_eq!(flight.get_or_load(lookup.clone(), load).await??, 7);
        let again = flight.try_get_or_load_for(std::time::Duration::ZERO, lookup, async |_| Ok(0));
        again.await?
    }

    let coordinator = leasehold::connect("memory://closures").await?;
    let task = tokio::spawn(async move { handler(&coordinator, Arc::default(), "c").await });
    assert_eq!(task.await.unwrap()?, 7);
    Ok(())
}

#[tokio::test]
async fn guard_closures_can_borrow_or_move() -> Result<(), Error> {
    let coordinator = leasehold::connect("memory://closures").await?;
    let task = tokio::spawn(async move {
        let mut log = String::new();
        let text = String::from("x");
        let mutex = coordinator.mutex("c");
        let multi = MultiLock::new().member("a", mutex.clone());
        mutex.lock().await?.with(async |held| append(&mut log, held.name()).await).await?;
        mutex.lock().await?.share().with(async |_| append(&mut log, &text).await).await?;
        multi.lock().await?.with(async |_| append(&mut log, &text).await).await?;
        coordinator
            .double_barrier("c", 1)
            .enter()
            .await?
            .with(async |_| append(&mut log, &text).await)
            .await?;
        assert_eq!(mutex.lock().await?.with(async move |_| log + &text).await?, "cxxxx");
        Ok(())
    });
    task.await.unwrap()
}

#[tokio::test]
async fn inherent_methods_accept_non_send_work() -> Result<(), Error> {
    let coordinator = leasehold::connect("memory://closures").await?;
    let local = Rc::new(7);
    assert_eq!(coordinator.mutex("d").lock().await?.with(async |_| local.clone()).await?, local);
    Ok(())
}

#[tokio::test]
async fn generic_code_needs_no_extra_bounds() -> Result<(), Error> {
    async fn through_lock<L: Lock>(lock: &L) -> Result<String, Error> {
        let lock = lock.clone();
        let task = tokio::spawn(async move {
            let mut log = String::new();
            let text = String::from("x");
            lock.with(async |held| held.run_ignoring_stop(append(&mut log, &text)).await).await??;
            lock.try_lock().await?.with(async move |_| log + &text).await
        });
        task.await.unwrap()
    }

    async fn through_guard<G: Guard<Target = Held>>(guard: G) -> Result<String, Error> {
        tokio::spawn(guard.with(async |held| held.name().to_owned())).await.unwrap()
    }

    let coordinator = leasehold::connect("memory://closures").await?;
    assert_eq!(through_lock(&coordinator.rw_lock("e")).await?, "xx");
    assert_eq!(through_lock(&MultiLock::new().member("a", coordinator.mutex("e"))).await?, "xx");
    assert_eq!(through_guard(coordinator.semaphore("e", 2).acquire().await?).await?, "e");
    Ok(())
}

#[tokio::test]
async fn a_generic_function_with_borrowing_work_can_be_spawned() -> Result<(), Error> {
    async fn through_lock<L: Lock>(lock: &L, log: &mut String, text: &str) -> Result<(), Error> {
        lock.with(async |held| held.run_ignoring_stop(append(log, text)).await).await?
    }

    async fn through_guard<G: Guard>(guard: G, log: &mut String, text: &str) -> Result<(), Error> {
        guard.with(async |_| append(log, text).await).await
    }

    async fn forward<L: Lock, W>(lock: &L, work: impl FnOnce(L::Hold) -> W + Send) -> Result<W::Output, Error>
    where
        W: Future<Output: Send> + Send,
    {
        lock.with(work).await
    }

    let mutex = leasehold::connect("memory://closures").await?.mutex("f");
    let task = tokio::spawn(async move {
        let mut log = String::new();
        let text = String::from("x");
        through_lock(&mutex, &mut log, &text).await?;
        through_guard(mutex.lock().await?, &mut log, &text).await?;
        forward(&mutex, async |_| append(&mut log, &text).await).await?;
        Ok::<_, Error>(log)
    });
    assert_eq!(task.await.unwrap()?, "xxx");
    Ok(())
}

#[tokio::test]
async fn closure_can_return_a_future_created_from_its_argument() -> Result<(), Error> {
    async fn generic<L: Lock>(lock: &L) -> bool {
        lock.with(|held| held.lost()).await.is_err()
    }
    let mutex = leasehold::connect("memory://closures").await?.mutex("g").max_hold(Duration::from_millis(1));
    assert!(mutex.with(|held| held.asked_to_release()).await.is_err() && generic(&mutex).await);
    assert!(mutex.with(|held| held.lost()).await.is_err());
    drop(mutex.with(|held| held.expiring(Duration::ZERO)));
    Ok(())
}
