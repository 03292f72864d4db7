//! A hold as the condition of the application's own transactions, on etcd and ZooKeeper.

mod paused_holders;

use std::time::Duration;

use etcd_client::{Compare, CompareOp, Txn, TxnOp};
use leasehold::admin::Recipe;
use leasehold::fencing::{EtcdCondition, ZooKeeperCondition};
use leasehold::interop::ClientLayout;
use leasehold::{Coordinator, Error, ErrorKind, Held};
use leasehold_fixtures::backup::{back_up, restore};
use leasehold_fixtures::servers::{Etcd, Server, ServerOptions, Service, ZooKeeper};
use leasehold_fixtures::{spawn_lock, until_listed};
use leasehold_testkit::TEST_TIMEOUT;
use zookeeper_client::{Acls, CreateMode, MultiWriteError};

/// The application's key or node, which is also the root of the locks.
const DATA: &str = "/app";

/// The application's own client, with a number as its data.
trait OwnClient {
    type Service: Service;
    type Condition;
    const SCHEME: &str;
    const FOREIGN: ClientLayout;

    async fn open(endpoint: &str) -> Self;
    fn condition(held: &Held) -> Result<Self::Condition, Error>;
    /// Returns the number, and the count of all writes.
    async fn read(&mut self) -> (u64, u64);
    /// Returns `false` if the server refuses the condition.
    async fn write(&mut self, condition: Option<&Self::Condition>, number: u64) -> bool;

    async fn passes(&mut self, condition: &Self::Condition) -> bool {
        self.write(Some(condition), 0).await
    }
}

fn number(value: &[u8]) -> u64 {
    value.try_into().map_or(0, u64::from_be_bytes)
}

impl OwnClient for etcd_client::Client {
    type Service = Etcd;
    type Condition = EtcdCondition;
    const SCHEME: &str = "etcd";
    const FOREIGN: ClientLayout = ClientLayout::EtcdV3;

    async fn open(endpoint: &str) -> Self {
        Self::connect([endpoint], None).await.unwrap()
    }

    fn condition(held: &Held) -> Result<EtcdCondition, Error> {
        held.etcd_condition()
    }

    async fn read(&mut self) -> (u64, u64) {
        let reply = self.get(DATA, None).await.unwrap();
        reply.kvs().first().map_or((0, 0), |kv| (number(kv.value()), kv.version() as u64))
    }

    async fn write(&mut self, condition: Option<&EtcdCondition>, number: u64) -> bool {
        let mut when = Vec::new();
        if let Some(EtcdCondition { key, create_revision, value_bounds, .. }) = condition.cloned() {
            when.push(Compare::create_revision(&*key, CompareOp::Equal, create_revision));
            if let Some((lower, upper)) = value_bounds {
                when.push(Compare::value(&*key, CompareOp::Greater, lower));
                when.push(Compare::value(&*key, CompareOp::Less, upper));
            }
        }
        let put = TxnOp::put(DATA, number.to_be_bytes(), None);
        self.txn(Txn::new().when(when).and_then([put])).await.unwrap().succeeded()
    }
}

impl OwnClient for zookeeper_client::Client {
    type Service = ZooKeeper;
    type Condition = ZooKeeperCondition;
    const SCHEME: &str = "zookeeper";
    const FOREIGN: ClientLayout = ClientLayout::Curator;

    async fn open(endpoint: &str) -> Self {
        let client = Self::connector().with_session_timeout(TEST_TIMEOUT).connect(endpoint).await.unwrap();
        client.mkdir(DATA, &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.unwrap();
        client
    }

    fn condition(held: &Held) -> Result<ZooKeeperCondition, Error> {
        held.zookeeper_condition()
    }

    async fn read(&mut self) -> (u64, u64) {
        let (value, stat) = self.get_data(DATA).await.unwrap();
        (number(&value), stat.version as u64)
    }

    async fn write(&mut self, condition: Option<&ZooKeeperCondition>, number: u64) -> bool {
        let mut transaction = self.new_multi_writer();
        if let Some(condition) = condition {
            transaction.add_check_version(&condition.full_path(), -1).unwrap();
        }
        transaction.add_set_data(DATA, &number.to_be_bytes(), None).unwrap();
        match transaction.commit().await {
            Ok(_) => true,
            Err(MultiWriteError::OperationFailed { index: 0, source: zookeeper_client::Error::NoNode }) => {
                false
            }
            Err(error) => panic!("{error}"),
        }
    }
}

async fn connect<C: OwnClient>(endpoint: &str) -> (C, Coordinator) {
    let url = format!(
        "{}://{endpoint}/prod?root={DATA}&ttl=40s&connect_timeout=60s&request_timeout=30s",
        C::SCHEME
    );
    (C::open(endpoint).await, leasehold::connect(&url).await.unwrap())
}

async fn only_the_holder_writes<C: OwnClient>() {
    let server = Server::<C::Service>::start(ServerOptions::default()).await;
    let (mut client, coordinator) = connect::<C>(&server.endpoint()).await;
    let foreign = coordinator.at(C::FOREIGN, "/locks/a").mutex().unwrap();

    for (mutex, admin) in
        [(coordinator.mutex("a"), coordinator.admin()), (foreign, coordinator.admin().layout(C::FOREIGN))]
    {
        let mut guard = mutex.lock().await.unwrap();
        let mut former = Vec::new();
        // On etcd, the third holder reuses the key of the first.
        for _ in 0..3 {
            let condition = C::condition(&guard).unwrap();
            let waiting = spawn_lock(mutex.clone());
            until_listed(admin.clone(), mutex.name(), 2).await;

            assert!(client.passes(&condition).await);
            for stale in &former {
                assert!(!client.passes(stale).await);
            }

            former.push(condition);
            guard.release().await.unwrap();
            guard = waiting.await.unwrap().unwrap();
        }
    }

    let writer = coordinator.rw_lock("b").write().await.unwrap();
    let writing = C::condition(&writer).unwrap();
    assert!(client.passes(&writing).await);
    let reader = writer.downgrade().await.unwrap();
    assert!(!client.passes(&writing).await);
    assert!(client.passes(&C::condition(&reader).unwrap()).await);

    let leader = coordinator.election("c").value("first").campaign().await.unwrap();
    let leading = C::condition(&leader).unwrap();
    leader.set_value("second").await.unwrap();
    assert!(client.passes(&leading).await);

    coordinator.admin().grace(Duration::ZERO).force_release(Recipe::Election, "c", "test").await.unwrap();
    assert!(!client.passes(&leading).await);
    leader.lost().await;
    assert_eq!(C::condition(&leader).err().unwrap().kind(), ErrorKind::Lost);

    let memory = leasehold::connect("memory://").await.unwrap();
    for none in [
        C::condition(&coordinator.mutex("d").cohort(Default::default()).lock().await.unwrap()),
        C::condition(&coordinator.semaphore("e", 2).acquire().await.unwrap()),
        C::condition(&memory.mutex("f").lock().await.unwrap()),
    ] {
        assert_eq!(none.err().unwrap().kind(), ErrorKind::Unsupported);
    }
}

#[tokio::test]
async fn only_the_holder_writes_to_etcd() {
    only_the_holder_writes::<etcd_client::Client>().await;
}

#[tokio::test]
async fn only_the_holder_writes_to_zookeeper() {
    only_the_holder_writes::<zookeeper_client::Client>().await;
}

/// Only the value tells the two holds apart.
#[tokio::test]
async fn etcd_refuses_a_former_holder_after_a_restore() {
    let server = Server::<Etcd>::start(ServerOptions::default()).await;
    let (_, coordinator) = connect::<etcd_client::Client>(&server.endpoint()).await;
    back_up(&server).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    let stale = guard.etcd_condition().unwrap();
    guard.release().await.unwrap();
    restore(&server).await;
    let guard = coordinator.mutex("a").lock().await.unwrap();
    let mut client = etcd_client::Client::open(&server.endpoint()).await;
    let fresh = guard.etcd_condition().unwrap();
    // A retry can shift the key or the revision.
    let mut repeated = fresh.clone();
    repeated.value_bounds = stale.value_bounds.clone();
    assert!(!client.passes(&stale).await && !client.passes(&repeated).await && client.passes(&fresh).await);
}

#[tokio::test]
async fn zookeeper_refuses_a_former_holder_after_a_restore() {
    let server = Server::<ZooKeeper>::start(ServerOptions::default()).await;
    back_up(&server).await;
    let (_, old) = connect::<zookeeper_client::Client>(&server.endpoint()).await;
    let guard = old.mutex("a").lock().await.unwrap();
    let stale = guard.zookeeper_condition().unwrap();
    restore(&server).await;
    let (mut client, new) = connect::<zookeeper_client::Client>(&server.endpoint()).await;
    let guard = new.mutex("a").lock().await.unwrap();
    assert!(!client.passes(&stale).await && client.passes(&guard.zookeeper_condition().unwrap()).await);
}
