//! Cases for `lead`, the loop that campaigns and runs the leader's work.

use std::sync::Arc;

use leasehold_core::{ErrorKind, LossReason};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::contract::TestService;
use crate::fixture::{QUIET_PERIOD, TEST_TIMEOUT, spawn};

pub(super) async fn lead_campaigns_again_after_a_loss(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service).with_expiry();
    let node = fixture.node().await;
    let (begun, mut terms) = mpsc::unbounded_channel();
    let stop = CancellationToken::new();
    let leading = spawn({
        let (election, stop) = (election(&node).proclaiming("leader"), stop.clone());
        async move {
            let work = |held: Held| {
                let begun = begun.clone();
                async move {
                    begun.send(held.clone()).expect("the case listens");
                    // The work also returns after a loss, but `lead` must then campaign again.
                    held.cancellation_token().cancelled().await;
                    held.fencing_token()
                }
            };
            election.lead(stop.cancelled(), work).await
        }
    });
    let mut last = None::<Held>;
    for nth in 0..4 {
        let held = soon("the work begins", terms.recv()).await.expect("begun");
        if let Some(last) = last.replace(held.clone()) {
            assert!(!last.is_held() && held.fencing_token() > last.fencing_token());
        }
        wait_for_candidates(&fixture.observer().await, 1).await;
        let leader = election(&node).leader().await.expect("answered").expect("a leader exists");
        assert_eq!(leader.value(), b"leader");
        match nth {
            0 => service.remove_queue(&fixture.path_of(Kind::Election, NAME)).await,
            1 => fixture.expire(&node).await,
            2 => {
                service.cut().await;
                soon("the local deadline", held.lost()).await;
                service.heal().await;
            }
            _ => stop.cancel(),
        }
        let reason = soon("the term ends", held.lost()).await;
        assert_eq!(reason == LossReason::Released, nth == 3, "{reason:?} in term {nth}");
    }
    let output = soon("`lead` ends", leading).await.expect("no panic").expect("led");
    assert_eq!(output, last.map(|last| last.fencing_token()), "the output of the last term");
    assert!(terms.recv().await.is_none(), "no further term was begun");
    fixture.wait_until_empty().await;
}

pub(super) async fn lead_waits_for_the_work_at_its_shutdown(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service).with_session_kills();
    let (node, other) = (fixture.node().await, fixture.node().await);
    // Stop first through the shutdown future, then through the coordinator's shutdown.
    for by_coordinator in [false, true] {
        let stop = CancellationToken::new();
        let (begun, beginning) = oneshot::channel();
        let (finish, finishing) = oneshot::channel::<()>();
        let mut channels = Some((begun, finishing));
        let leading = spawn({
            let (election, stop) = (election(&node), stop.clone());
            async move {
                let work = move |held: Held| {
                    let (begun, finishing) = channels.take().expect("there is one term");
                    async move {
                        begun.send(held.clone()).expect("the case listens");
                        held.cancellation_token().cancelled().await;
                        finishing.await.expect("the case goes on");
                        held.is_held()
                    }
                };
                election.lead(stop.cancelled(), work).await
            }
        });
        let held = soon("the work begins", beginning).await.expect("begun");
        let next = spawn_campaign(&other, "next");
        wait_for_candidates(&fixture.observer().await, 2).await;
        let shutdown = by_coordinator.then(|| {
            let node = node.clone();
            spawn(async move { node.shutdown(TEST_TIMEOUT).await })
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
        let output = soon("`lead` ends", leading).await.expect("no panic").expect("led");
        assert_eq!(output, Some(true), "held to the end of the work");
        wait_until_elected(next).await.resign().await.expect("resigned");
        if let Some(shutdown) = shutdown {
            shutdown.await.expect("no panic").expect("nothing is held");
        }
    }
    fixture.wait_until_empty().await;
}

pub(super) async fn lead_ends_with_the_work_or_an_error(service: Arc<dyn TestService>) {
    let fixture = Fixture::new(&service);
    let (node, other, observer) = (fixture.node().await, fixture.node().await, fixture.observer().await);
    let never = std::future::pending::<()>;
    // The work returns.
    let output = soon("done", election(&node).lead(never(), async |_held| 42)).await.expect("led");
    assert_eq!(output, Some(42));
    fixture.wait_until_empty().await;
    // The shutdown comes before the campaign, and then during the campaign.
    let work = async |_held: Held| panic!("the work ran without a leadership");
    assert!(election(&node).lead(std::future::ready(()), work).await.expect("no error").is_none());
    let leads = become_leader(&other, "leader").await;
    let stop = CancellationToken::new();
    let standing = spawn({
        let (election, stop) = (election(&node), stop.clone());
        async move { election.lead(stop.cancelled(), async |_held: Held| ()).await }
    });
    wait_for_candidates(&observer, 2).await;
    stop.cancel();
    assert!(soon("`lead` ends", standing).await.expect("no panic").expect("no error").is_none());
    wait_for_candidates(&observer, 1).await;
    leads.resign().await.expect("resigned");
    // The value is refused.
    let too_large = vec![b'x'; node.capabilities().max_value_bytes + 1];
    let refused = election(&node).proclaiming(too_large).lead(never(), async |_held| ()).await;
    assert_eq!(refused.expect_err("too large").kind(), ErrorKind::TooLarge);
    // The leadership is lost while the work is stopping.
    let (stop, begun) = (CancellationToken::new(), CancellationToken::new());
    let leading = spawn({
        let (election, stop, begun) = (election(&node), stop.clone(), begun.clone());
        async move {
            let work = |_held: Held| {
                begun.cancel();
                std::future::pending::<()>()
            };
            election.lead(stop.cancelled(), work).await
        }
    });
    soon("the work begins", begun.cancelled()).await;
    stop.cancel();
    wait_for_candidates(&observer, 1).await;
    service.remove_queue(&fixture.path_of(Kind::Election, NAME)).await;
    let error = soon("`lead` ends", leading).await.expect("no panic").expect_err("lost");
    assert_eq!(error.loss_reason(), Some(LossReason::EntryRemoved));
    // The future is dropped.
    let (begun, beginning) = oneshot::channel();
    let mut begun = Some(begun);
    let dropped = spawn({
        let election = election(&node);
        async move {
            let work = |held: Held| {
                begun.take().expect("there is one term").send(held).expect("the case listens");
                std::future::pending::<()>()
            };
            election.lead(std::future::pending::<()>(), work).await
        }
    });
    let held = soon("the work begins", beginning).await.expect("begun");
    dropped.abort();
    assert_eq!(soon("resigned", held.lost()).await, LossReason::Released);
    fixture.wait_until_empty().await;
    node.shutdown(TEST_TIMEOUT).await.expect("nothing is held");
    let closed = election(&node).lead(never(), async |_held| ()).await;
    assert_eq!(closed.expect_err("shut down").kind(), ErrorKind::Closed);
}
