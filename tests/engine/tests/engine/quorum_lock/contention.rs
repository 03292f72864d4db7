//! Mutual exclusion, progress and fairness under contention.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::{join_all, try_join_all};
use leasehold::memory::{Fault, Operation};
use leasehold::{ErrorKind, LossReason, OptionalExt};
use tokio::time::{Instant, sleep};

use super::fixture::*;

/// Each contender is first on a different member, so none has a majority. All still acquire the
/// lock in turn, delayed only by request latency.
#[tokio::test(start_paused = true)]
async fn split_vote_resolves_without_waiting_for_a_timeout() {
    let far = millis(20);
    for count in [3, 4, 5] {
        let members = Members::paused(count);
        let contenders = members.contenders(count).await;
        for (at, service) in members.0.iter().enumerate() {
            let near = contenders[at].session(at);
            service.on_call(move |call| match call.operation {
                Operation::Enqueue | Operation::Withdraw if call.session.as_ref() != Some(&near) => {
                    Fault::Delay(far)
                }
                _ => Fault::None,
            });
        }

        let checker = ExclusionChecker::default();
        let start = Instant::now();
        let tasks = contenders.iter().map(|contender| checker.spawn_rounds(contender.lock.clone(), 1));
        soon(try_join_all(tasks)).await.unwrap();

        assert_eq!(checker.hold_count(), count);
        // Each contender tries all members, enqueues at most once per member, and releases. No
        // timeout elapses.
        let most = far * u32::try_from((2 * count + 2) * count).unwrap();
        assert!(start.elapsed() <= most, "{count}: {:?}", start.elapsed());
        members.assert_no_leftovers().await;
    }
}

/// Each contender is cut off from a different member, so they wait in different queues.
#[tokio::test(start_paused = true)]
async fn partial_partitions_preserve_exclusion_and_progress() {
    const ROUNDS: usize = 10;
    for count in [3, 5] {
        let members = Members::paused(count);
        let contenders = members.contenders(count).await;
        for (at, service) in members.0.iter().enumerate() {
            let cut_off = contenders[at].session(at);
            service.on_call(move |call| match call.operation {
                Operation::Enqueue | Operation::View if call.session.as_ref() == Some(&cut_off) => {
                    Fault::LoseRequest
                }
                _ => Fault::None,
            });
        }

        let checker = ExclusionChecker::default();
        let tasks = contenders.iter().map(|contender| checker.spawn_rounds(contender.lock.clone(), ROUNDS));
        tokio::time::timeout(secs(600), try_join_all(tasks)).await.expect("no contender hangs").unwrap();

        assert_eq!(checker.hold_count(), count * ROUNDS);
        members.assert_no_leftovers().await;
    }
}

#[tokio::test(start_paused = true)]
async fn waiters_are_served_in_fifo_order() {
    let members = Members::paused(5);
    let contenders = members.contenders(6).await;
    let mut guard = contenders[0].lock.lock().await.unwrap();
    let mut waiting = Vec::new();
    for (at, contender) in contenders.iter().enumerate().skip(1) {
        waiting.push(contender.spawn_lock());
        members.until_entries(&[at + 1, 1, 1, 1, 1]).await;
    }
    for (at, waiter) in waiting.into_iter().enumerate() {
        let start = Instant::now();
        guard.release().await.unwrap();
        guard = soon(waiter).await.unwrap_or_else(|error| panic!("{at}: {error}"));
        assert!(start.elapsed() <= SLACK, "{at}: {:?}", start.elapsed());
    }
    drop(guard);
    members.assert_no_leftovers().await;
}

/// A holder that releases and immediately re-acquires overtakes a waiter at most
/// `members - majority` times.
#[tokio::test(start_paused = true)]
async fn waiter_is_overtaken_a_bounded_number_of_times() {
    for count in [3, 5, 7] {
        let most = count - (count / 2 + 1);
        let mut passed_most = 0;
        for slow in 0..count {
            let members = Members::paused(count);
            let greedy = members.contender().await;
            let waiter = members.contender().await;

            // Delay the waiter on one member, so that `greedy` arrives there first.
            let session = waiter.session(slow);
            members.0[slow].on_call(move |call| match call.operation {
                Operation::Enqueue if call.session.as_ref() == Some(&session) => Fault::Delay(millis(5)),
                _ => Fault::None,
            });

            let guard = greedy.lock_all().await;
            let waiting = waiter.spawn_lock();
            sleep(MEMBER_TIMEOUT).await;
            guard.release().await.unwrap();

            let mut passed = 0;
            while !waiting.is_finished() {
                let Some(guard) = greedy.lock.try_lock().await.optional().unwrap() else {
                    sleep(millis(1)).await;
                    continue;
                };

                passed += 1;
                assert!(passed <= most, "{count} members, slow at {slow}: passed {passed} times");
                sleep(millis(10)).await;
                guard.release().await.unwrap();
            }

            passed_most = passed_most.max(passed);
            drop(waiting.await.unwrap());
            members.assert_no_leftovers().await;
        }

        assert!(passed_most > 0, "{count} members: the test never caused overtaking");
    }
}

/// All waiters queue on the first member. When it hangs, they move to the next member.
#[tokio::test(start_paused = true)]
async fn waiters_queue_on_the_next_member_when_the_first_hangs() {
    let members = Members::paused(3);
    let contenders = members.contenders(4).await;
    let guard = contenders[0].lock.lock().await.unwrap();
    wait_until_idle().await;

    let checker = ExclusionChecker::default();
    let waiting: Vec<_> =
        contenders[1..].iter().map(|contender| checker.spawn_rounds(contender.lock.clone(), 1)).collect();
    members.until_entries(&[4, 1, 1]).await;

    members.0[0].pause();
    // Wait until a renewal has timed out.
    sleep(TTL).await;
    assert!(guard.is_held());

    let start = Instant::now();
    guard.release().await.unwrap();
    soon(try_join_all(waiting)).await.unwrap();
    assert_eq!(checker.hold_count(), 3);
    assert!(start.elapsed() <= MEMBER_TIMEOUT * 5, "{:?}", start.elapsed());

    members.0[0].resume();
    members.assert_no_leftovers().await;
}

/// When too many members fail, a waiter releases the members it holds and starts again.
#[tokio::test(start_paused = true)]
async fn waiter_starts_again_when_too_few_members_remain() {
    let members = Members::paused(5);
    let one = members.contender().await;
    let other = members.contender().await;

    // Make the waiter block on the last member it needs.
    let mut guards = Vec::new();
    for at in [2, 3, 4] {
        guards.push(other.coordinators[at].mutex("x").lock().await.unwrap());
    }
    let waiting = one.spawn_lock();
    members.until_entries(&[1, 1, 2, 1, 1]).await;

    for at in [1, 2, 3] {
        members.0[at].pause();
    }
    sleep(TTL * 3).await;
    assert!(!waiting.is_finished());

    // The waiter has released its members and retries periodically.
    soon(other.coordinators[0].mutex("x").lock()).await.unwrap().release().await.unwrap();

    for at in [1, 2, 3] {
        members.0[at].resume();
    }
    drop(guards);
    let guard = soon(waiting).await.unwrap();
    assert!(guard.is_held());

    guard.release().await.unwrap();
    members.assert_no_leftovers().await;
}

#[tokio::test(start_paused = true)]
async fn dead_holder_and_waiter_block_at_most_one_ttl() {
    let members = Members::paused(3);
    let contenders = members.contenders(3).await;

    let guard = contenders[0].lock.lock().await.unwrap();
    let waiting = contenders[1].spawn_lock();
    members.until_entries(&[2, 1, 1]).await;
    let next = contenders[2].spawn_lock();
    members.until_entries(&[3, 1, 1]).await;

    // Drop all requests of the holder and of the first waiter.
    let dead: Vec<String> = (0..3).flat_map(|at| [0, 1].map(|of| contenders[of].session(at))).collect();
    for service in &members.0 {
        let dead = dead.clone();
        service.on_call(move |call| match &call.session {
            Some(session) if dead.contains(session) => Fault::LoseRequest,
            _ => Fault::None,
        });
    }

    let lost = guard.lost();
    let start = Instant::now();
    let next = soon(next).await.unwrap();
    assert!(start.elapsed() <= TTL + SLACK, "{:?}", start.elapsed());
    assert_eq!(soon(lost).await, LossReason::DeadlinePassed);
    assert!(next.is_held() && !guard.is_held());

    waiting.abort();
}

/// Contenders run on real threads while members hang, restart and lose sessions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exclusion_and_progress_under_random_member_faults() {
    const CONTENDERS: usize = 6;
    const ROUNDS: usize = 25;
    for (count, seed) in [(3, 11), (5, 12)] {
        let members = Members::real(count);
        let contenders = members.contenders(CONTENDERS).await;
        let checker = ExclusionChecker::default();

        let stop = Arc::new(AtomicBool::new(false));
        let sessions: Vec<Vec<_>> = contenders
            .iter()
            .map(|one| one.coordinators.iter().map(|coordinator| coordinator.status()).collect())
            .collect();
        let fault_injector = tokio::spawn({
            let members = members.clone();
            let stop = stop.clone();
            let checker = checker.clone();
            async move {
                let rng = SeededRng::new(seed);
                while !stop.load(Ordering::SeqCst) {
                    let drawn = rng.index(1 << 31);
                    let service = &members.0[drawn % count];
                    match drawn / count % 3 {
                        0 => {
                            service.pause();
                            sleep(millis(20)).await;
                            service.resume();
                        }
                        1 => service.restart(),
                        _ => {
                            let of = &sessions[drawn / (3 * count) % CONTENDERS][drawn % count];
                            let session = of.borrow().session.clone();
                            checker.record_expiry();
                            session.map(|session| service.expire_session(&session));
                        }
                    }
                    sleep(millis(15)).await;
                }
            }
        });

        let tasks = contenders.iter().map(|contender| {
            let checker = checker.clone();
            let lock = contender.lock.clone();
            tokio::spawn(async move {
                for _ in 0..ROUNDS {
                    // The faults may make a release fail.
                    let _ = checker.lock_and_hold(&lock, millis(2)).await.release().await;
                }
            })
        });
        soon(try_join_all(tasks)).await.unwrap();

        stop.store(true, Ordering::SeqCst);
        fault_injector.await.unwrap();

        assert_eq!(checker.hold_count(), CONTENDERS * ROUNDS);
        members.assert_no_leftovers().await;
    }
}

#[tokio::test(start_paused = true)]
async fn holder_survives_data_loss_on_two_of_five_members() {
    let members = Members::paused(5);
    let one = members.contender().await;
    let other = members.contender().await;
    let guard = one.lock_all().await;
    let waiting = other.spawn_lock();
    members.until_entries(&[2, 1, 1, 1, 1]).await;
    for at in [0, 1] {
        members.0[at].expire_session(one.session(at));
    }
    sleep(TTL * 2).await;
    assert!(guard.is_held() && !waiting.is_finished());
    assert_eq!(held(&guard), [false, false, true, true, true], "the waiter holds the two lost members");
    guard.release().await.unwrap();
    soon(waiting).await.unwrap().release().await.unwrap();
    members.assert_no_leftovers().await;
}

#[tokio::test(start_paused = true)]
async fn excess_waiters_queue_locally() {
    const PLACES: u64 = 128;
    let members = Members::paused(3);
    let one = members.contender().await;
    let guard = one.lock_all().await;
    let enqueues = inject(&members.0[2], Operation::Enqueue, Fault::None);

    let backlog = try_join_all((0..3 * PLACES).map(|_| one.lock.with(async |_held| ())));
    let holder = async {
        sleep(secs(1)).await;
        assert_eq!(one.lock.try_lock_for(secs(1)).await.unwrap_err().kind(), ErrorKind::Busy);
        assert_eq!(enqueues.load(Ordering::SeqCst), PLACES);
        guard.release().await
    };

    tokio::try_join!(soon(backlog), holder).unwrap();
    members.assert_no_leftovers().await;
}

#[tokio::test(start_paused = true)]
async fn all_waiters_fail_with_unavailable_if_a_majority_hangs() {
    let members = Members::paused(3);
    let one = members.contender().await;
    members.0[1].pause();
    members.0[2].pause();

    let outcomes = join_all((0..300).map(|_| one.lock.try_lock_for(secs(1)))).await;

    for outcome in outcomes {
        assert_eq!(outcome.unwrap_err().kind(), ErrorKind::Unavailable);
    }
}
