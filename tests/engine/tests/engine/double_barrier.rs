//! The double barrier on paused time, over the memory service with seeded faults.
//!
//! Parties are slow, give up or die. Requests and replies are lost, delayed or reordered, and
//! waiters wake up spuriously. The seed is printed on failure.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use leasehold::barrier::{DoubleBarrier, DoubleBarrierGuard};
use leasehold::memory::{Call, Fault, MemoryService, Operation};
use leasehold::{Coordinator, ErrorKind};
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{KeyKind, KeyPath};
use leasehold_core::config::Namespace;
use leasehold_fixtures::until;
use tokio::time::{sleep, timeout};

use crate::fixture::*;

/// The timeout of a run, in simulated time.
const RUN_TIMEOUT: Duration = Duration::from_secs(36_000);

/// Injects random faults, less often for a higher `rarity`. Session operations never fail.
fn inject_randomly(service: &MemoryService, random: SeededRng, rarity: u64) {
    service.on_call(move |call| random_fault(&random, call, rarity));
}

fn random_fault(random: &SeededRng, call: &Call, rarity: u64) -> Fault {
    let is_wait = match call.operation {
        Operation::OpenSession | Operation::Renew | Operation::CloseSession => return Fault::None,
        Operation::Wait | Operation::RegisterChanged => true,
        _ => false,
    };
    match random.below(rarity) {
        // A refused wait is a spurious wake-up.
        0 => Fault::Refuse,
        1 if is_wait => Fault::Delay(random.millis(3_000)),
        1 => Fault::LoseReply,
        2 if !is_wait => Fault::LoseRequest,
        3 if !is_wait => Fault::DeliverLate(random.millis(4_000)),
        4..=6 => Fault::Delay(random.millis(50)),
        _ => Fault::None,
    }
}

/// The events of each round, as reported by the parties.
#[derive(Clone, Default)]
struct History(Arc<Mutex<HashMap<u64, RoundRecord>>>);

#[derive(Default)]
struct RoundRecord {
    admitted: u32,
    left: u32,
    /// The holds of all parties admitted to the round.
    inside: Vec<leasehold::Held>,
}

impl History {
    fn record_entry(&self, inside: &DoubleBarrierGuard, parties: u32) {
        let mut rounds = self.0.lock();
        for (round, record) in rounds.iter() {
            let others = record.inside.iter().filter(|held| held.is_held()).count();
            assert!(*round == inside.round() || others == 0, "round {round} is not over: {others} inside");
        }
        let round = rounds.entry(inside.round()).or_default();
        round.admitted += 1;
        round.inside.push(inside.held());
        assert!(round.admitted <= parties, "{} parties entered round {}", round.admitted, inside.round());
    }

    fn record_leave(&self, round: u64) {
        let mut rounds = self.0.lock();
        rounds.entry(round).or_default().left += 1;
    }

    fn assert_all_left(&self, round: u64, parties: u32) {
        let rounds = self.0.lock();
        let left = rounds[&round].left;
        assert_eq!(left, parties, "a party finished round {round} when only {left} had left");
    }
}

async fn finish(parties: Vec<tokio::task::JoinHandle<()>>) {
    timeout(RUN_TIMEOUT, futures::future::try_join_all(parties)).await.expect("no party hangs").unwrap();
}

async fn assert_no_leftovers(service: &MemoryService) {
    let path = KeyPath::new(&Namespace::default(), KeyKind::DoubleBarrier, "one").unwrap();
    until(async || service.entries(&path).is_empty()).await;
}

/// Enters and leaves the barrier `rounds` times. Panics on any error.
async fn pass(barrier: DoubleBarrier, random: SeededRng, history: History, rounds: u32) {
    for _ in 0..rounds {
        sleep(random.millis(20)).await;
        let inside = barrier.enter().await.expect("no party dies");
        history.record_entry(&inside, barrier.parties());
        let round = inside.round();
        sleep(random.millis(20)).await;
        history.record_leave(round);
        inside.leave().await.expect("no party dies");
        history.assert_all_left(round, barrier.parties());
    }
}

/// Unless a party dies, all parties pass every round despite failed requests and waits.
#[tokio::test(start_paused = true)]
async fn rounds_complete_despite_request_failures() {
    for seed in few_or_all(0..30, 0..150) {
        println!("seed {seed}");
        let random = SeededRng::new(seed);
        let history = History::default();
        let service = MemoryService::with_tokio_time();
        let parties = 2 + random.below(3) as u32;
        let mut passing = Vec::new();
        for _ in 0..parties {
            let barrier = connect(&service).await.double_barrier("one", parties);
            passing.push(tokio::spawn(pass(barrier, random.clone(), history.clone(), 5)));
        }
        inject_randomly(&service, random.clone(), 60);
        finish(passing).await;
        assert_no_leftovers(&service).await;
    }
}

/// With more than n parties waiting, each round admits exactly n.
#[tokio::test(start_paused = true)]
async fn each_round_admits_exactly_n_parties() {
    for seed in few_or_all(1_000..1_020, 1_000..1_080) {
        println!("seed {seed}");
        let random = SeededRng::new(seed);
        let history = History::default();
        let (service, coordinators) = setup::<2>().await;
        let parties = 2 + random.below(2) as u32;
        let rounds = 4;
        inject_randomly(&service, random.clone(), 80);
        let crowd = (0..parties * rounds).map(|party| {
            let barrier = coordinators[party as usize % 2].double_barrier("one", parties);
            tokio::spawn(pass(barrier, random.clone(), history.clone(), 1))
        });
        finish(crowd.collect()).await;
        let passed = history.0.lock().values().filter(|round| round.admitted == parties).count();
        assert_eq!(passed, rounds as usize);
    }
}

/// Tries 12 times to pass the barrier, with random cancellations and session losses.
async fn run_party(
    service: MemoryService,
    coordinator: Coordinator,
    random: SeededRng,
    history: History,
    parties: u32,
) {
    let barrier = coordinator.double_barrier("one", parties);
    for _ in 0..12 {
        sleep(random.millis(200)).await;

        // Always use a timeout: this may be the last remaining party.
        let max_wait = if random.below(6) == 0 { random.millis(1_500) } else { TTL * 3 };
        let entering = timeout(max_wait, barrier.enter());
        let entered = if random.below(5) == 0 {
            let expiry = async {
                sleep(random.millis(300)).await;
                expire(&service, &coordinator);
            };
            tokio::join!(entering, expiry).0
        } else {
            entering.await
        };

        let Ok(entered) = entered else { continue };
        let inside = match entered {
            Ok(inside) => inside,
            Err(error) => {
                assert!([ErrorKind::PeerLost, ErrorKind::Lost].contains(&error.kind()), "{error}");
                continue;
            }
        };
        if !inside.is_held() {
            continue;
        }

        history.record_entry(&inside, parties);
        sleep(random.millis(100)).await;

        let round = inside.round();
        match random.below(8) {
            0 => drop(inside),
            choice => {
                if choice == 1 {
                    expire(&service, &coordinator);
                }

                history.record_leave(round);
                let leaving = inside.leave();
                let left = if choice == 2 {
                    timeout(random.millis(500), leaving).await.ok()
                } else {
                    Some(timeout(RUN_TIMEOUT, leaving).await.expect("no party hangs"))
                };

                match left {
                    None => {}
                    Some(Ok(())) => history.assert_all_left(round, parties),
                    Some(Err(error)) => {
                        assert!([ErrorKind::PeerLost, ErrorKind::Lost].contains(&error.kind()), "{error}");
                    }
                }
            }
        }
    }
}

fn expire(service: &MemoryService, coordinator: &Coordinator) {
    if let Some(session) = session_of(coordinator) {
        service.expire_session(&session);
    }
}

/// Parties give up, drop their guards and lose sessions at every step, under faults. No party
/// enters wrongly, leaves early or hangs. Afterwards the barrier still works.
#[tokio::test(start_paused = true)]
async fn crash_at_any_step_breaks_only_its_own_round() {
    for seed in few_or_all(2_000..2_030, 2_000..2_300) {
        println!("seed {seed}");
        let random = SeededRng::new(seed);
        let history = History::default();
        let service = MemoryService::with_tokio_time();
        let parties = 2 + random.below(2) as u32;

        let mut unreliable = Vec::new();
        let crowd = parties + random.below(3) as u32;
        for _ in 0..crowd {
            let coordinator = connect(&service).await;
            let party = run_party(service.clone(), coordinator, random.clone(), history.clone(), parties);
            unreliable.push(tokio::spawn(party));
        }

        inject_randomly(&service, random.clone(), 120);
        finish(unreliable).await;
        service.clear_on_call();
        assert_no_leftovers(&service).await;

        let mut passing = Vec::new();
        for _ in 0..parties {
            let barrier = connect(&service).await.double_barrier("one", parties);
            passing.push(tokio::spawn(pass(barrier, random.clone(), history.clone(), 3)));
        }
        finish(passing).await;
    }
}

#[tokio::test(start_paused = true)]
async fn parties_leave_even_if_a_failover_undoes_their_leaving_flags() {
    let (service, coordinators) = setup::<2>().await;
    let barriers = coordinators.map(|coordinator| coordinator.double_barrier("step", 2));
    let parties = join_all(barriers.iter().map(DoubleBarrier::enter)).await;
    let backup = service.backup();

    // Both flags are published, but are gone again before either party reads the queue.
    inject(&service, Operation::View, Fault::Delay(secs(1)));
    service.after(millis(500), move |service| service.restore(&backup));
    let leaving = join_all(parties.into_iter().map(|party| party.unwrap().leave()));

    for left in timeout(TTL * 2, leaving).await.expect("no party hangs") {
        left.unwrap();
    }
}
