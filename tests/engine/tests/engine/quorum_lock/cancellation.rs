//! Cancellation at every poll, which must leave no entry on any member.

use std::time::Duration;

use leasehold_testkit::is_busy;
use leasehold_testkit::polls::{poll_counts, poll_times};

use super::fixture::{Members, soon};

const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// Cancels after more and more polls, until the future completes.
#[tokio::test]
async fn cancelling_an_uncontended_acquire_leaves_no_entries() {
    let members = Members::real(3);
    let one = members.contender().await;
    let other = members.contender().await;

    for should_wait in [false, true] {
        for polls in poll_counts() {
            let granted = if should_wait {
                poll_times(one.lock.lock(), polls, POLL_INTERVAL).await.map(Result::unwrap)
            } else {
                poll_times(one.lock.try_lock(), polls, POLL_INTERVAL).await.map(Result::unwrap)
            };
            let is_granted = granted.is_some();
            drop(granted);

            soon(other.lock.lock()).await.unwrap().release().await.unwrap();
            members.assert_no_leftovers().await;
            if is_granted {
                break;
            }
        }
    }
}

/// Another contender holds all members, or just a majority.
#[tokio::test]
async fn cancelling_a_contended_acquire_leaves_no_entries() {
    let members = Members::real(3);
    let [one, other, third] = &members.contenders(3).await[..] else { panic!("three") };

    for polls in (1..30).chain([60, 120, 240]) {
        let held = other.lock.lock().await.unwrap();
        assert!(
            poll_times(one.lock.lock(), polls, POLL_INTERVAL).await.is_none(),
            "granted while another holds"
        );
        let max_wait = Duration::from_secs(30);
        assert!(poll_times(one.lock.try_lock_for(max_wait), polls, POLL_INTERVAL).await.is_none());

        held.release().await.unwrap();
        soon(third.lock.lock()).await.unwrap().release().await.unwrap();
        members.assert_no_leftovers().await;
    }

    // Two members are busy. The waiter may already hold the third.
    for busy in [[0, 1], [1, 2], [0, 2]] {
        for polls in (1..20).chain([60, 120]) {
            let mut guards = Vec::new();
            for at in busy {
                guards.push(other.coordinators[at].mutex("x").lock().await.unwrap());
            }

            assert!(
                poll_times(one.lock.lock(), polls, POLL_INTERVAL).await.is_none(),
                "granted without a majority"
            );

            for guard in guards {
                guard.release().await.unwrap();
            }
            soon(third.lock.lock()).await.unwrap().release().await.unwrap();
            members.assert_no_leftovers().await;
        }
    }
}

/// A cancelled `try_lock` still releases the members it has acquired.
#[tokio::test]
async fn cancelled_try_lock_still_rolls_back() {
    let members = Members::real(3);
    let one = members.contender().await;
    let other = members.contender().await;
    let mut guards = Vec::new();
    for coordinator in &other.coordinators[1..] {
        guards.push(coordinator.mutex("x").lock().await.unwrap());
    }
    for polls in poll_counts() {
        let tried = poll_times(one.lock.try_lock(), polls, POLL_INTERVAL).await;
        members.until_entries(&[0, 1, 1]).await;
        if let Some(tried) = tried {
            assert!(is_busy(tried), "granted without a majority");
            break;
        }
    }
}

/// A release completes even if its future is dropped, or the guard is dropped outside a runtime.
#[tokio::test]
async fn cancelled_release_still_completes() {
    let members = Members::real(3);
    let one = members.contender().await;
    let other = members.contender().await;
    for polls in 0..20 {
        let guard = one.lock.lock().await.unwrap();
        if let Some(released) = poll_times(guard.release(), polls, POLL_INTERVAL).await {
            released.unwrap();
        }
        soon(other.lock.lock()).await.unwrap().release().await.unwrap();
        members.assert_no_leftovers().await;
    }
    let guard = one.lock.lock().await.unwrap();
    let held = guard.held();
    std::thread::spawn(move || drop(guard)).join().unwrap();
    assert!(!held.is_held());
    members.assert_no_leftovers().await;
}
