//! Holders that are paused beyond their TTL at random points.
//!
//! Each transaction adds 1 to the number, so a value below the write count means that an update was
//! lost.

use futures::future::select_all;
use leasehold_fixtures::process::{self, Worker};
use leasehold_fixtures::until;
use tokio::time::sleep;

use super::*;

const TRANSACTIONS: u64 = 1_000;
const PAUSES: usize = 12;

/// Never checks the lock between a read and the write.
async fn increment_forever<C: OwnClient>(endpoint: &str, has_condition: bool) {
    let mut client = C::open(endpoint).await;
    let mutex = leasehold::connect_lazy(format!("{}://{endpoint}?ttl=5s", C::SCHEME)).unwrap().mutex("a");
    loop {
        let Ok(guard) = mutex.lock().await else { continue };
        let Ok(condition) = C::condition(&guard) else { continue };
        println!("holds");
        while guard.is_held() {
            let (number, _) = client.read().await;
            sleep(Duration::from_millis(fastrand::u64(..20))).await;
            client.write(has_condition.then_some(&condition), number + 1).await;
        }
    }
}

#[tokio::test]
#[ignore = "a worker process of the tests in this file"]
async fn holder_process() {
    let Some([scheme, endpoint, has_condition]) = process::test_arguments() else { return };
    let _commands = process::commands();
    match &*scheme {
        "etcd" => increment_forever::<etcd_client::Client>(&endpoint, has_condition == "true").await,
        _ => increment_forever::<zookeeper_client::Client>(&endpoint, has_condition == "true").await,
    }
}

async fn next_holder(workers: &mut [Worker]) -> usize {
    select_all(workers.iter_mut().map(|worker| Box::pin(worker.expect("holds")))).await.1
}

async fn wait_for_writes(client: &mut impl OwnClient, count: u64) {
    let goal = client.read().await.1 + count;
    until(async || client.read().await.1 >= goal).await;
}

async fn lost_updates<C: OwnClient>(has_condition: bool) -> u64 {
    let server = Server::<C::Service>::start(ServerOptions::default()).await;
    let mut client = C::open(&server.endpoint()).await;
    let arguments = [C::SCHEME, &server.endpoint(), &has_condition.to_string()];
    let mut workers = [(); 3]
        .map(|()| Worker::start_test("guarded_transactions::paused_holders::holder_process", &arguments));

    let mut holder = next_holder(&mut workers).await;
    let mut pauses = 0;
    loop {
        // The last holder has time for its late write.
        wait_for_writes(&mut client, fastrand::u64(50..100)).await;
        let (number, writes) = client.read().await;
        if number < writes || (pauses >= PAUSES && writes >= TRANSACTIONS) {
            eprintln!("{}: {pauses} pauses, {writes} transactions, {} lost", C::SCHEME, writes - number);
            return writes - number;
        }

        sleep(Duration::from_micros(fastrand::u64(..50_000))).await;
        workers[holder].pause();
        let next = next_holder(&mut workers).await;
        wait_for_writes(&mut client, 1).await;
        workers[holder].resume();
        holder = next;
        pauses += 1;
    }
}

async fn condition_prevents_lost_updates<C: OwnClient>() {
    let (with, without) = tokio::join!(lost_updates::<C>(true), lost_updates::<C>(false));
    assert!(with == 0 && without > 0, "lost updates: {with} with the condition, {without} without");
}

#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn guarded_transactions_prevent_lost_updates_on_etcd() {
    condition_prevents_lost_updates::<etcd_client::Client>().await;
}

#[tokio::test]
#[ignore = "too slow for the regular CI checks"]
async fn guarded_transactions_prevent_lost_updates_on_zookeeper() {
    condition_prevents_lost_updates::<zookeeper_client::Client>().await;
}
