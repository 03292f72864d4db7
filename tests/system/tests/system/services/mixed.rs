//! A migration and a quorum across different kinds of services.

use std::time::Duration;

use futures::future::join_all;
use leasehold::LossReason;
use leasehold::admin::Recipe;
use leasehold::composite::{CompositeHeld, MultiLock, QuorumLock};
use leasehold::fencing::FencedRegister;
use leasehold_fixtures::servers::{EtcdServer, RedisServer, ServerOptions, ZooKeeperServer};
use leasehold_fixtures::until;
use leasehold_testkit::{is_busy, soon};
use tokio::time::sleep;

#[tokio::test]
async fn fence_can_be_migrated_from_zookeeper_to_etcd() {
    let zookeeper = ZooKeeperServer::start(ServerOptions::default()).await;
    let etcd = EtcdServer::start(ServerOptions::default()).await;
    let old = leasehold::connect(&format!("zookeeper://{}", zookeeper.endpoint())).await.unwrap();
    let new = leasehold::connect(&format!("etcd://{}?epoch=1", etcd.endpoint())).await.unwrap();
    let old = old.mutex("x");
    let store = FencedRegister::new(());
    let new = new.mutex("x");
    let both = MultiLock::new().member("1 old", old.clone()).member("2 new", new.clone());

    let tokens =
        |held: &CompositeHeld| ["1 old", "2 new"].map(|label| held.member_fencing_token(label, "x").unwrap());
    let earlier = both.with(async |held| tokens(&held)).await.unwrap();
    let guard = both.lock().await.unwrap();
    assert!(is_busy(old.try_lock().await) && is_busy(new.try_lock().await));
    let tokens = tokens(&guard);
    store.hand_over(tokens[0], tokens[1]).unwrap();
    guard.release().await.unwrap();
    for stale in [earlier[0], earlier[1], tokens[0]] {
        store.write(stale, ()).unwrap_err();
    }
    new.with(async |held| store.write(held.fencing_token(), ())).await.unwrap().unwrap();
}

#[tokio::test]
async fn quorum_lock_works_across_etcd_zookeeper_and_redis() {
    let etcd = EtcdServer::start(ServerOptions::default()).await;
    let zookeeper = ZooKeeperServer::start(ServerOptions::default()).await;
    let redis = RedisServer::start(ServerOptions::default()).await;
    let mut members = Vec::new();
    for (name, at) in
        [("etcd", etcd.endpoint()), ("zookeeper", zookeeper.endpoint()), ("redis", redis.endpoint())]
    {
        members.push((name, leasehold::connect(&format!("{name}://{at}")).await.unwrap()));
    }
    let lock = QuorumLock::new(members.clone(), "x").unwrap();

    let inside = tokio::sync::Mutex::new(());
    let work = async |_held| {
        let _alone = inside.try_lock().expect("a single holder");
        sleep(Duration::from_millis(5)).await;
    };
    soon(join_all((0..20).map(|_| lock.with(work)))).await.into_iter().for_each(Result::unwrap);

    let guard = lock.lock().await.unwrap();
    for (removed, (_, member)) in members[..2].iter().enumerate() {
        until(async || guard.members().iter().filter(|member| member.is_held()).count() == 3 - removed).await;
        assert!(guard.is_held());
        member.admin().grace(Duration::ZERO).force_release(Recipe::Mutex, "x", "test").await.unwrap();
    }
    assert_eq!(soon(guard.lost()).await, LossReason::ForceReleased);
    assert!(guard.release().await.unwrap_err().loss_reason().is_some());
    soon(lock.lock()).await.unwrap().release().await.unwrap();
}
