//! Lock administration: `cargo run --example admin`.
//!
//! An administrator lists the contenders and asks the holder to release. The first holder complies.
//! The second holder ignores the request, so the administrator forces the release.
//!
//! To use a real service, enable its Cargo feature and pass `--url URL`.

use std::time::Duration;

use leasehold::{ContenderState, HolderInfo, Recipe, Released};

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let url = leasehold_examples::url_argument()?;
    let connect = async |purpose: &str| {
        let holder = HolderInfo::this_process().with_purpose(purpose);
        leasehold::builder(&url)?.holder(holder).connect().await
    };
    let (polite, stubborn) = (connect("a polite job").await?, connect("a stubborn job").await?);
    let admin = connect("administration").await?.admin().grace(Duration::from_secs(1));
    // A unique name, in case several copies of this example share a service.
    let name = format!("examples/admin/{}", std::process::id());

    let first = polite.mutex(&name).lock().await?;
    let second = tokio::spawn({
        let mutex = stubborn.mutex(&name);
        async move { mutex.lock().await }
    });
    let contenders = loop {
        let contenders = admin.contenders(Recipe::Mutex, &name).await?;
        if contenders.len() == 2 {
            break contenders;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    println!(
        "Names in use below examples/admin/: {:?}",
        admin.names(Recipe::Mutex, "examples/admin/").await?
    );
    println!("The holder and the waiter:");
    for contender in &contenders {
        println!("  {contender}");
    }
    assert_eq!(
        (contenders[0].state, contenders[1].state),
        (ContenderState::Holding, ContenderState::Waiting)
    );
    assert_eq!(contenders[0].token, first.fencing_token());

    println!("The administrator asks the holder to release.");
    admin.ask_to_release(Recipe::Mutex, &name, "ops: maintenance").await?;
    let requester = first.asked_to_release().await;
    println!("  the polite job receives the request {requester:?} and releases");
    assert!(first.is_held(), "a request does not end the hold");
    first.release().await?;

    let second = second.await??;
    println!("The stubborn job ignores the request. The release is forced a second later.");
    let released = admin.force_release(Recipe::Mutex, &name, "ops: maintenance").await?;
    let reason = second.lost().await;
    println!("  {released:?}; the stubborn job is notified: {reason}");
    assert_eq!(released, Released::ByForce);
    assert!(second.release().await.is_err_and(|error| error.is_lost()));

    let again = polite.mutex(&name);
    again.lock().await?.release().await?;
    let stats = again.stats();
    println!(
        "The lock is free: acquired again in {:?}, held for {:?}.",
        stats.waits.max(),
        stats.holds.max()
    );
    assert_eq!((stats.acquisitions(), stats.losses), (1, 0));
    assert!(admin.contenders(Recipe::Mutex, &name).await?.is_empty());

    polite.shutdown(Duration::from_secs(5)).await?;
    stubborn.shutdown(Duration::from_secs(5)).await?;
    Ok(())
}
