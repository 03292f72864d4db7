//! A `kube` controller that reconciles objects only while it is the leader.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::runtime::controller::{Action, Controller};
use kube::{Api, Client, ResourceExt};
use leasehold::Held;

async fn reconcile(object: Arc<ConfigMap>, held: Arc<Held>) -> Result<Action, kube::Error> {
    // A paused leader may resume after another replica has taken over. Send the fencing token with
    // each write so that the receiver can reject writes from a former leader.
    println!("reconciled {} with token {}", object.name_any(), held.fencing_token());
    Ok(Action::await_change())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // leasehold logs task failures and lost locks through `tracing`.
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();

    let shutdown = leasehold::shutdown_signal();
    let url = std::env::var("LEASEHOLD_URL").unwrap_or("kubernetes://locks".into());
    let coordinator = leasehold::connect(&url).await?;
    let objects = Api::<ConfigMap>::default_namespaced(Client::try_default().await?);

    // If this replica loses leadership, `lead` drops the controller, cancelling any reconciliations
    // in progress, and rejoins the election. On SIGTERM, it lets them finish before stepping down.
    let election = coordinator.election("controller").value(std::env::var("HOSTNAME").unwrap_or_default());
    let leading = election.lead(shutdown, async |held| {
        Controller::new(objects.clone(), Default::default())
            .graceful_shutdown_on(held.cancellation_token().cancelled_owned())
            .run(reconcile, |_, _, _| Action::requeue(Duration::from_secs(5)), Arc::new(held.clone()))
            .for_each(async |result| {
                if let Err(error) = result {
                    eprintln!("{error}");
                }
            })
            .await;
        Ok(held.check_stop()?)
    });
    leading.await?;

    Ok(coordinator.shutdown(Duration::from_secs(5)).await?)
}
