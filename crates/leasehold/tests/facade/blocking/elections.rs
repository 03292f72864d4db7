//! Tests of the blocking election.

use std::future::{pending, ready};
use std::panic::resume_unwind;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use leasehold::admin::Recipe;
use leasehold::blocking::{Election, wait, wait_for};
use leasehold::election::Candidate;
use leasehold::memory::MemoryService;
use leasehold::{CancellationToken, ErrorKind, LossReason};
use leasehold_testkit::is_busy;
use tokio::sync::oneshot;

use super::{SHORT_TIMEOUT, TIMEOUT, expire, open, wait_until_empty};

fn values(candidates: &[Candidate]) -> Vec<&[u8]> {
    candidates.iter().map(|candidate| &candidate.value()[..]).collect()
}

#[test]
fn next_candidate_leads_after_the_leader_releases() {
    let service = MemoryService::new();
    let one = open(&service).election("one");
    let two = open(&service).election("one").value("second");
    assert_eq!(one.leader().unwrap(), None);

    let first = one.clone().value("first").campaign().unwrap();
    assert!(is_busy(two.try_campaign()));
    assert!(is_busy(two.try_campaign_for(SHORT_TIMEOUT)));

    let standing = thread::spawn({
        let two = two.clone().value("second");
        move || two.campaign().unwrap()
    });
    while values(&one.candidates().unwrap()) != [&b"first"[..], b"second"] {
        thread::yield_now();
    }
    assert!(one.is_leader() && !two.is_leader() && two.held().is_none());

    first.set_value("still the first").unwrap();
    let leader = two.leader().unwrap().unwrap();
    assert_eq!(
        (&leader.value()[..], leader.fencing_token()),
        (&b"still the first"[..], first.fencing_token())
    );

    let token = first.fencing_token();
    first.release().unwrap();
    let held = two.wait_until_leader().unwrap();
    let second = standing.join().unwrap();
    assert_eq!(held.fencing_token(), second.fencing_token());
    assert!(second.is_held() && second.fencing_token() > token);
    second.release().unwrap();
    wait_until_empty(&service);

    let leadership = one.clone().value("again").try_campaign_for(TIMEOUT).unwrap();
    drop(leadership);
    wait_until_empty(&service);

    assert_eq!(open(&service).election("\0").campaign().unwrap_err().kind(), ErrorKind::InvalidName);
}

#[test]
fn leader_stream_reports_changes_until_shutdown() {
    let service = MemoryService::new();
    let watching = open(&service);
    let candidate = open(&service).election("one").value("a");
    let mut leaders = watching.election("one").watch().unwrap();
    assert_eq!(leaders.name(), "one");
    assert_eq!(leaders.next(), Some(None), "no leader yet");
    assert_eq!(leaders.next_for(SHORT_TIMEOUT).unwrap(), None, "nothing has changed");
    assert_eq!(leaders.next_for(Duration::ZERO).unwrap(), None);
    let leadership = candidate.campaign().unwrap();
    let leader = leaders.next_for(TIMEOUT).unwrap().expect("in time").expect("a leader");
    assert_eq!((&leader.value()[..], leader.fencing_token()), (&b"a"[..], leadership.fencing_token()));
    leadership.set_value("b").unwrap();
    assert_eq!(leaders.next().unwrap().unwrap().value(), "b");

    let rest = thread::spawn(move || (leaders.by_ref().collect::<Vec<_>>(), leaders));
    leadership.release().unwrap();
    // The watching thread may see the shutdown before the release.
    watching.shutdown(TIMEOUT).unwrap();
    let (seen, mut leaders) = rest.join().unwrap();
    assert!(seen.is_empty() || seen == [None], "{seen:?}");
    assert_eq!(leaders.next(), None, "the iterator is fused");
    let error = leaders.next_for(TIMEOUT).unwrap_err();
    assert_eq!((error.kind(), error.name()), (ErrorKind::Closed, Some("one")));
    assert_eq!(watching.election("\0").watch().unwrap_err().kind(), ErrorKind::InvalidName);
}

/// The closure runs again after a loss, but not after a normal return.
#[test]
fn lead_campaigns_again_after_an_error_a_panic_and_a_loss() {
    let service = MemoryService::new();
    let coordinator = open(&service);
    let election = coordinator.election("one").value("me");

    let mut tokens = Vec::new();
    let shutdown = CancellationToken::new();
    let led = election.lead(shutdown.cancelled(), |held| {
        assert_eq!(election.leader()?.unwrap().value(), "me");
        tokens.push(held.fencing_token());
        match tokens.len() {
            1 => return Err("broken".into()),
            2 => resume_unwind(Box::new("on purpose")),
            3 => expire(&service, &coordinator),
            _ => shutdown.cancel(),
        }
        wait(held.unless_stopped(pending()))?
    });
    led.unwrap();

    assert!(tokens.len() == 4 && tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    assert_eq!(coordinator.status().borrow().last_failure.as_ref().unwrap().error, "on purpose");
    wait_until_empty(&service);
}

#[test]
fn lead_keeps_the_leadership_until_the_work_returns() {
    let coordinator = open(&MemoryService::new());
    let election = Election::from(coordinator.election("one").as_async().clone().grace(Duration::ZERO));
    let shutdown = CancellationToken::new();
    let mut was_held = false;
    let led = election.lead(shutdown.cancelled(), |held| {
        coordinator.admin().ask_to_release(Recipe::Election, "one", "ops")?;
        wait(held.cancellation_token().cancelled());
        was_held = wait_for(held.lost(), SHORT_TIMEOUT).is_none();
        shutdown.cancel();
        Ok(())
    });
    assert!(led.is_ok() && was_held);
}

#[test]
fn lead_returns_on_a_stop_signal_or_on_coordinator_shutdown() {
    let service = MemoryService::new();
    let leader = open(&service).election("one").value("leader");
    let standing = open(&service);
    let leadership = leader.campaign().unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let led = thread::spawn({
        let election = standing.election("one");
        move || election.lead(stopped, |_| unreachable!("another candidate leads"))
    });
    while leader.candidates().unwrap().len() < 2 {
        thread::yield_now();
    }
    stop.send(()).unwrap();
    led.join().unwrap().unwrap();
    standing.election("one").lead(ready(()), |_| unreachable!("the shutdown came first")).unwrap();
    assert_eq!(standing.status().borrow().last_failure, None);

    // Shutting down the coordinator notifies the leader's closure and interrupts a waiting
    // candidate.
    let (working, works) = mpsc::channel();
    let standing_too = thread::spawn({
        let election = standing.election("one");
        move || {
            election.lead(pending::<()>(), |held| {
                working.send(held.clone())?;
                wait(held.cancellation_token().cancelled());
                Ok(())
            })
        }
    });
    leadership.release().unwrap();
    let held = works.recv_timeout(TIMEOUT).unwrap();
    standing.shutdown(TIMEOUT).unwrap();
    standing_too.join().unwrap().unwrap();
    assert_eq!(wait(held.lost()), LossReason::Released, "kept until the work had ended");
}
