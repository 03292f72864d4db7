//! Async closures that borrow inside `tokio::spawn`, where the future must be `Send`.

use std::future::pending;

use leasehold::{CohortConfig, Error};
use tokio::sync::{Mutex, Notify};

async fn append(log: &mut String, text: &str) {
    tokio::task::yield_now().await;
    log.push_str(text);
}

#[tokio::test]
async fn closures_that_run_once_borrow_mutably() -> Result<(), Error> {
    let node = leasehold::connect("memory://closures").await?;
    let task = tokio::spawn(async move {
        let (mut log, text) = (String::new(), String::from("x"));
        node.mutex("a").with(async |held| append(&mut log, held.name()).await).await?;
        node.mutex("a").cohort(CohortConfig::default()).with(async |_| append(&mut log, &text).await).await?;
        node.rw_lock("a").with_read(async |_| append(&mut log, &text).await).await?;
        node.rw_lock("a").with_write(async |_| append(&mut log, &text).await).await?;
        node.semaphore("a", 1).with(async |_| append(&mut log, &text).await).await?;
        let once = node.once("a");
        once.run(async |_| {
            append(&mut log, &text).await;
            Ok::<_, Error>("done")
        })
        .await??;
        assert_eq!(log, "axxxxx");
        Ok(())
    });
    task.await.unwrap()
}

#[tokio::test]
async fn closures_that_run_repeatedly_borrow_immutably() -> Result<(), Error> {
    let node = leasehold::connect("memory://closures").await?;
    let task = tokio::spawn(async move {
        let (log, done) = (Mutex::new(String::new()), Notify::new());
        let (election, partition) = (node.election("b"), node.group("b").partition(["item"])?);
        election
            .lead(pending::<()>(), async |held| append(&mut *log.lock().await, held.name()).await)
            .await?;
        partition.run(done.notified(), async |_| done.notify_one()).await?;
        assert_eq!(log.into_inner(), "b");
        Ok(())
    });
    task.await.unwrap()
}
