//! A durable queue of keyed tasks, built on the public API. Needs `--features serde`.

mod queue;

use std::time::Duration;

use queue::{Put, WorkQueue};
use tokio::sync::watch;

#[tokio::main]
async fn main() -> Result<(), leasehold::BoxError> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    let coordinator = leasehold::connect(&url).await?;
    let queue = WorkQueue::new(&coordinator, "reindex");

    // Alice's second task replaces her first.
    for (key, payload) in [("alice", "name"), ("bob", "address"), ("alice", "name and address")] {
        let put = queue.put(key, payload).await?;
        if put == Put::Full {
            return Err("the queue is full".into());
        }
    }

    let (done, mut count) = watch::channel(0);
    let shutdown = count.wait_for(|count| *count >= 2);
    let working = queue.run(shutdown, async move |task, held| {
        if task.key == "bob" && task.attempt == 1 {
            println!("bob's task fails and stays in the queue");
            return Err("the index is down".into());
        }

        println!("reindexed {}: {}, with token {}", task.key, task.payload, held.fencing_token());
        done.send_modify(|count| *count += 1);
        Ok(())
    });
    working.await?;

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
