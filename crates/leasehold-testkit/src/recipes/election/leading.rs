//! Cases for `lead`, the loop that campaigns and runs the leader's work.

use std::future::{pending, ready};
use std::time::Duration;

use leasehold_core::backend::KeyKind;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::{BoxError, Election, Error, ErrorKind, Held, LossReason};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::helpers::*;
use crate::fixture::{Fixture, QUIET_PERIOD, TEST_TIMEOUT, assert_fails, joined, soon, spawn};

/// Spawns a `lead` that shuts down when `stop` is cancelled.
fn spawn_lead<W: Future<Output = Result<(), BoxError>> + Send + 'static>(
    election: Election,
    stop: &CancellationToken,
    work: impl FnMut(Held) -> W + Send + 'static,
) -> JoinHandle<Result<(), Error>> {
    let stop = stop.clone();
    let work = Mutex::new(work);
    spawn(async move { election.grace(Duration::MAX).lead(stop.cancelled(), |held| work.lock()(held)).await })
}

pub(super) async fn the_leader_loop_campaigns_again_after_losing_leadership(fixture: Fixture) {
    let fixture = fixture.with_expiry();
    let coordinator = fixture.coordinator().await;
    let (begun, mut terms) = mpsc::unbounded_channel();
    let stop = CancellationToken::new();

    let leading = spawn_lead(election(&coordinator).value("leader"), &stop, move |held| {
        let begun = begun.clone();
        async move {
            begun.send(held.clone()).expect("the receiver is alive");
            held.unless_stopped(pending()).await?
        }
    });

    let mut last = None::<Held>;
    for nth in 0..4 {
        let held = soon("the work begins", terms.recv()).await.expect("begun");
        if let Some(last) = last.replace(held.clone()) {
            assert!(!last.is_held() && held.fencing_token() > last.fencing_token());
        }

        wait_for_candidates(&fixture.observer().await, 1).await;
        let leader = election(&coordinator).leader().await.expect("answered").expect("a leader exists");
        assert_eq!(leader.value(), "leader");

        match nth {
            0 => fixture.service.remove_queue(&fixture.path_of(KeyKind::Election, NAME)).await,
            1 => fixture.expire(&coordinator).await,
            2 => {
                fixture.service.cut().await;
                soon("the local deadline", held.lost()).await;
                fixture.service.heal().await;
            }
            _ => stop.cancel(),
        }
        let reason = soon("the term ends", held.lost()).await;
        assert_eq!(reason == LossReason::Released, nth == 3, "{reason:?} in term {nth}");
    }

    joined("`lead` ends", leading).await.expect("led");
    assert!(terms.recv().await.is_none(), "no further term was begun");
    fixture.wait_until_empty().await;
}

pub(super) async fn lead_waits_for_running_work_on_shutdown(fixture: Fixture) {
    let fixture = fixture.with_session_kills();
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;

    // Stop first through the shutdown future, then through the coordinator's shutdown.
    for by_coordinator in [false, true] {
        let stop = CancellationToken::new();
        let (begun, beginning) = oneshot::channel();
        let (finish, finishing) = oneshot::channel::<()>();
        let mut channels = Some((begun, finishing));
        let leading = spawn_lead(election(&coordinator), &stop, move |held| {
            let (begun, finishing) = channels.take().expect("there is one term");
            async move {
                begun.send(held.clone()).expect("the receiver is alive");
                held.cancellation_token().cancelled().await;
                finishing.await.expect("the sender is alive");
                Ok(())
            }
        });

        let held = soon("the work begins", beginning).await.expect("begun");
        let next = spawn_campaign(&other, "next");
        wait_for_candidates(&fixture.observer().await, 2).await;

        let shutdown = by_coordinator.then(|| {
            let coordinator = coordinator.clone();
            spawn(async move { coordinator.shutdown(TEST_TIMEOUT).await })
        });
        if !by_coordinator {
            stop.cancel();
        }
        soon("the work is asked to stop", held.cancellation_token().cancelled()).await;

        // The session is still renewed during the shutdown.
        let time = if by_coordinator { fixture.longer_than_the_ttl() } else { QUIET_PERIOD };
        let lost = tokio::time::timeout(time, held.lost()).await;
        assert!(lost.is_err(), "the leadership is kept until the work has ended: {lost:?}");
        assert!(!leading.is_finished() && !next.is_finished());

        finish.send(()).expect("the work goes on");
        joined("`lead` ends", leading).await.expect("led");
        assert_eq!(held.lost().await, LossReason::Released, "held to the end of the work");
        wait_until_elected(next).await.release().await.expect("released");
        if let Some(shutdown) = shutdown {
            shutdown.await.expect("no panic").expect("nothing is held");
        }
    }

    fixture.wait_until_empty().await;
}

pub(super) async fn lead_returns_on_shutdown_or_invalid_configuration(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.coordinator().await;
    let observer = fixture.observer().await;
    let never = pending::<()>;

    // The shutdown comes before the campaign, and then during the campaign.
    let work = async |_held: Held| panic!("the work ran without a leadership");
    election(&coordinator).lead(ready(()), work).await.expect("no error");

    let leads = become_leader(&other, "leader").await;
    let stop = CancellationToken::new();
    let campaigning = spawn_lead(election(&coordinator), &stop, work);
    wait_for_candidates(&observer, 2).await;

    stop.cancel();
    joined("`lead` ends", campaigning).await.expect("no error");
    assert_eq!(coordinator.status().borrow().last_failure, None, "the work has not run");
    wait_for_candidates(&observer, 1).await;
    leads.release().await.expect("released");

    // The value is refused.
    let too_large = vec![b'x'; coordinator.capabilities().max_value_bytes + 1];
    let refused = election(&coordinator).value(too_large).lead(never(), work).await;
    assert_fails(refused, ErrorKind::TooLarge);

    // The leadership is lost while the work is stopping.
    let begin_endless_work = async |stop: &CancellationToken| {
        let (begun, beginning) = oneshot::channel();
        let mut begun = Some(begun);
        let leading = spawn_lead(election(&coordinator), stop, move |held| {
            begun.take().expect("there is one term").send(held).expect("the receiver is alive");
            pending()
        });
        (leading, soon("the work begins", beginning).await.expect("begun"))
    };

    let stop = CancellationToken::new();
    let (leading, held) = begin_endless_work(&stop).await;
    stop.cancel();
    wait_for_candidates(&observer, 1).await;
    fixture.service.remove_queue(&fixture.path_of(KeyKind::Election, NAME)).await;
    joined("`lead` ends", leading).await.expect("shutting down is not an error");
    assert_eq!(held.lost().await, LossReason::EntryRemoved);

    // The future is dropped.
    let (dropped, held) = begin_endless_work(&CancellationToken::new()).await;
    dropped.abort();
    assert_eq!(soon("released", held.lost()).await, LossReason::Released);

    fixture.wait_until_empty().await;
    coordinator.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
}
