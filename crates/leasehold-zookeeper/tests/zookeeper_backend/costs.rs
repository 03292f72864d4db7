//! The load that the backend puts on ZooKeeper, measured by the server's packet counter.

use leasehold_core::backend::AttemptIds;
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperServer};
use zookeeper_client::{Acl, Acls, AuthId, CreateMode, Permission};

use crate::fixture::*;

const ROUNDS: u64 = 200;

/// The allowance for renewals and pings.
const BACKGROUND_REQUESTS: u64 = ROUNDS;

/// Returns the number of packets that the server has received.
pub(crate) async fn received(server: &ZooKeeperServer) -> u64 {
    let stats = server.four_letter("srvr").await;
    let received = stats.lines().find_map(|line| line.strip_prefix("Received:"));
    received.and_then(|number| number.trim().parse().ok()).expect("srvr counts packets")
}

/// The reply to the creation already shows that the entry is alone.
#[tokio::test]
async fn an_uncontended_lock_and_release_take_two_requests() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let session = open(&server.endpoint(), &ns).await;
    let queue = session.queue(&lock(&ns, "a"));
    create_directory(&*queue, &ids).await;
    let before = received(&server).await;
    for _ in 0..ROUNDS {
        let attempt = ids.next();
        assert_eq!(enqueue_and_list(&*queue, attempt).await.1, [attempt]);
        withdraw(&*queue, attempt).await;
    }
    let requests = received(&server).await - before;
    assert!((2 * ROUNDS..2 * ROUNDS + BACKGROUND_REQUESTS).contains(&requests), "{requests} for {ROUNDS}");
}

/// The reply with the directory's ACL also shows that no unknown node is there.
#[tokio::test]
async fn an_uncontended_curator_or_kazoo_lock_takes_at_most_four_requests() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let session = open(&server.endpoint(), &ns).await;
    for path in &lock_in_each_layout(&ns, "a")[1..] {
        create_directory(&*session.queue(path), &ids).await;
        let before = received(&server).await;
        for _ in 0..ROUNDS {
            let queue = session.queue(path);
            withdraw(&*queue, enqueue(&*queue, &ids).await).await;
        }
        let requests = received(&server).await - before;
        assert!(
            (3 * ROUNDS..4 * ROUNDS + BACKGROUND_REQUESTS).contains(&requests),
            "{requests} for {ROUNDS}"
        );
    }
}

/// Without write permission, the backend cannot get the child count by setting the directory's
/// data. It lists the directory instead.
#[tokio::test]
async fn enqueue_falls_back_to_listing_without_write_permission() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let session = open(&server.endpoint(), &ns).await;
    let path = lock(&ns, "a");

    let acl = [Acl::new(Permission::READ | Permission::CREATE | Permission::DELETE, AuthId::anyone())];
    let kept = CreateMode::Persistent.with_acls(Acls::new(&acl));
    let observer = raw_client(&server.endpoint()).await;
    let parent = format!("/{path}").rsplit_once('/').unwrap().0.to_owned();
    observer.mkdir(&parent, &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.unwrap();
    observer.create(&format!("/{path}"), b"theirs", &kept).await.unwrap();

    let queue = session.queue(&path);
    let x = ids.next();
    let y = ids.next();
    let first = enqueue_exclusive(&*queue, x).await;
    let second = enqueue_exclusive(&*queue, y).await;
    assert!(first < second);
    assert_eq!(attempts(&*queue).await, [x, y]);
    withdraw(&*queue, x).await;
    withdraw(&*queue, y).await;

    let before = received(&server).await;
    for _ in 0..ROUNDS {
        let attempt = enqueue(&*queue, &ids).await;
        withdraw(&*queue, attempt).await;
    }
    let requests = received(&server).await - before;
    assert!((3 * ROUNDS..3 * ROUNDS + BACKGROUND_REQUESTS).contains(&requests), "{requests} for {ROUNDS}");

    let (data, _) = observer.get_data(&format!("/{path}")).await.unwrap();
    assert_eq!(data, b"theirs");
}
