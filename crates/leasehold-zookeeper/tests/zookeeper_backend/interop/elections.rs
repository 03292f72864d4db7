//! An election shared with Curator or kazoo.

use leasehold::ErrorKind;
use leasehold::interop::ClientLayout;
use leasehold_fixtures::interop::handoff_rounds;
use leasehold_testkit::is_busy;

use super::fixture::*;
use super::peer::start_sharing;

test_with_curator_and_kazoo!(both_clients_see_the_same_leader, leadership_alternates_between_clients);

async fn both_clients_see_the_same_leader(layout: ClientLayout) {
    let (endpoint, path, mut peer, mut interop) = start_sharing(layout, "election").await;
    let ours = coordinator(&endpoint).await;
    let outside = raw_client(&endpoint).await;
    let election = ours.at(layout, &path).election().unwrap().value("ours");
    let mut leaders = election.watch().unwrap();
    assert!(soon(leaders.next()).await.unwrap().is_none());

    assert_eq!(peer.request(&format!("stand {path} theirs")).await, "standing");
    assert_eq!(peer.request("lead 10000").await, "leading");
    let theirs = soon(leaders.next()).await.unwrap().expect("there is a leader");
    assert_eq!((&theirs.value()[..], theirs.holder().pid), (&b"theirs"[..], 0));
    assert!(is_busy(election.try_campaign().await));

    let campaigning = tokio::spawn({
        let election = election.clone().value("ours");
        async move { election.campaign().await.unwrap() }
    });
    wait_for_children(&outside, &path, 2).await;
    assert!(!campaigning.is_finished());

    let nodes = children(&outside, &path).await;
    let word = if layout == ClientLayout::Curator { "-latch-" } else { "__lock__" };
    assert!(nodes.len() == 2 && nodes.iter().all(|node| matches_layout(layout, node, word)), "{nodes:?}");
    assert_eq!(peer.request("participants").await, "theirs ours");
    let candidates = election.candidates().await.unwrap();
    assert_eq!(
        candidates.iter().map(|candidate| candidate.value()).collect::<Vec<_>>(),
        [&b"theirs"[..], b"ours"]
    );

    assert_eq!(peer.request("resign").await, "resigned");
    let leadership = soon(campaigning).await.unwrap();
    assert!(leadership.fencing_token() > theirs.fencing_token());
    assert_eq!(soon(leaders.next()).await.unwrap().unwrap().value(), "ours");

    assert_eq!(peer.request(&format!("stand {path} again")).await, "standing");
    assert_eq!(peer.request("lead 300").await, "waiting");

    let proclaimed = leadership.set_value("ours-too").await;
    if layout == ClientLayout::Curator {
        // After a proclamation, Curator's `LeaderLatch` would wait forever.
        assert_eq!(proclaimed.unwrap_err().kind(), ErrorKind::Unsupported);
        assert_eq!(peer.request("leader").await, "ours");
        assert_eq!(peer.request("participants").await, "ours again");
    } else {
        proclaimed.unwrap();
        assert_eq!(soon(leaders.next()).await.unwrap().unwrap().value(), "ours-too");
        assert_eq!(peer.request("participants").await, "ours-too again");
    }
    assert!(leadership.is_held());

    leadership.release().await.unwrap();
    assert_eq!(peer.request("lead 10000").await, "leading");
    soon(async { while leaders.next().await.unwrap().is_none_or(|leader| leader.value() != "again") {} })
        .await;
    interop.add_acquisitions(3);
}

async fn leadership_alternates_between_clients(layout: ClientLayout) {
    let (endpoint, path, mut peer, mut interop) = start_sharing(layout, "election").await;
    let election = coordinator(&endpoint).await.at(layout, &path).election().unwrap().value("ours");
    let stand = format!("stand {path} theirs");

    let mut leadership = election.campaign().await.unwrap();
    for _ in 0..handoff_rounds() {
        let last = leadership.fencing_token();
        assert_eq!(peer.request(&stand).await, "standing");
        assert_eq!(peer.request("lead 0").await, "waiting");
        assert!(leadership.is_held());

        leadership.release().await.unwrap();
        assert_eq!(peer.request("lead 10000").await, "leading");
        assert!(is_busy(election.try_campaign().await));

        let campaigning = tokio::spawn({
            let election = election.clone().value("ours");
            async move { election.campaign().await.unwrap() }
        });
        assert_eq!(peer.request("resign").await, "resigned");
        leadership = soon(campaigning).await.unwrap();
        assert!(last < leadership.fencing_token());
        interop.add_acquisitions(2);
    }
}
