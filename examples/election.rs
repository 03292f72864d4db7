//! Leader election with an observer: `cargo run --example election`.
//!
//! Two schedulers campaign. The first leads, changes its proclaimed address, and resigns. The
//! second takes over. An observer prints the changes.
//!
//! To use a real service, enable its Cargo feature and pass `--url URL`.

use std::sync::Arc;
use std::time::Duration;

use leasehold::{CoordinatorBuilder, Leader};
use tokio::sync::{Notify, oneshot};

type Error = Box<dyn std::error::Error + Send + Sync>;

const GRACE: Duration = Duration::from_secs(2);

#[tokio::main]
async fn main() -> Result<(), Error> {
    let builder = builder()?;
    let observer = builder.clone().connect().await?;
    // A unique name, in case several copies of this example share a service.
    let name = format!("scheduler of process {}", std::process::id());
    let mut seen = observer.election(&name).observe()?;
    let leader = seen.next().await.ok_or("the stream has ended")?;
    assert!(leader.is_none());
    println!("observer: no leader");
    let watching = tokio::spawn(async move {
        let mut leaders: Vec<Leader> = Vec::new();
        while let Some(leader) = seen.next().await {
            match &leader {
                Some(leader) => {
                    let value = String::from_utf8_lossy(leader.value());
                    println!("observer: {value:?} leads under {:?}", leader.fencing_token());
                }
                None => println!("observer: no leader"),
            }
            leaders.extend(leader);
        }
        leaders
    });

    let first = builder.clone().connect().await?;
    let leadership = first.election(&name).campaign("10.0.0.1:4000").await?;
    let token = leadership.fencing_token();
    println!("first:    leads");

    let second = builder.clone().connect().await?;
    assert!(second.election(&name).try_campaign("10.0.0.2:4000").await?.is_none());
    println!("second:   waits, because the first scheduler leads");
    let (stop, stopped) = oneshot::channel::<()>();
    let working = Arc::new(Notify::new());
    let standing = tokio::spawn({
        let (election, working) = (second.election(&name).proclaiming("10.0.0.2:4000"), working.clone());
        async move {
            let work = async |held: leasehold::Held| {
                working.notify_one();
                println!("second:   leads, and works until the stop signal");
                held.cancellation_token().cancelled().await;
                assert!(held.is_held(), "the leadership is kept until the work has ended");
                held.fencing_token()
            };
            election.lead(stopped, work).await
        }
    });

    leadership.proclaim("10.0.0.1:5000").await?;
    assert_eq!(leadership.fencing_token(), token, "proclaiming keeps the token");
    println!("first:    proclaims another address");

    assert!(!standing.is_finished());

    leadership.resign().await?;
    println!("first:    has resigned");
    working.notified().await;
    stop.send(()).map_err(|()| "the second scheduler ended early")?;
    let last = standing.await??.ok_or("the second scheduler never led")?;
    assert!(last > token, "tokens rise from leader to leader");

    for coordinator in [first, second, observer] {
        coordinator.shutdown(GRACE).await?;
    }
    // The stream ends with its coordinator.
    let leaders = watching.await?;
    assert!(leaders.is_sorted_by_key(|leader| leader.fencing_token()));
    println!("All shut down; the observer saw {} states of leadership.", leaders.len());
    Ok(())
}

/// Returns a builder for `--url`, or for the memory service.
fn builder() -> Result<CoordinatorBuilder, Error> {
    Ok(leasehold::builder(&leasehold_examples::url_argument()?)?)
}
