//! Stores tenants and their settings in one register, and divides the tenants among processes.
//!
//! A process may skip intermediate values but always catches up, even after an outage. A running
//! process ignores an invalid value, but at startup `serve` fails if the value is invalid or the
//! service is unreachable. Exit in that case, so that your process gets restarted. During a rolling
//! update, the old and new builds must both be able to decode every value.
//!
//! Every process receives the whole value on each change. Beyond about 100 kB, keep the settings in
//! your database and only a version number in the register. Then hash the tenants into a fixed
//! number of shards, and make each shard a partition item.
//!
//! # Implementation
//!
//! 1. Writers use compare-and-set, so concurrent changes to different tenants are all preserved.
//! 2. Each process watches the register and may lag behind it. A stale list can leave a tenant
//!    without an owner, but never with two, because each partition item has its own lock.
//! 3. Both loops run inside the future returned by [`serve`], so dropping it cancels both the watch
//!    and the work.

use std::collections::BTreeMap;

use leasehold::group::{OwnedItem, Partition};
use leasehold::{BoxError, Coordinator, Error, ErrorKind};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::watch;

/// The name of both the register and the group.
const NAME: &str = "tenants";

pub(crate) type Tenants = BTreeMap<String, Settings>;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) batch_size: u32,
}

/// Adds or updates a tenant, or removes it if `settings` is `None`.
pub(crate) async fn set(
    coordinator: &Coordinator,
    tenant: &str,
    settings: Option<Settings>,
) -> Result<(), Error> {
    // Validate the name. This doesn't contact the service.
    coordinator.group(NAME).partition([tenant])?;

    // Use untyped JSON so that other tenants keep any fields added by a newer build.
    let register = coordinator.register(NAME).json::<BTreeMap<String, Value>>();
    let updated = register.update(|seen| {
        let mut tenants = seen.map(|seen| seen.value).unwrap_or_default();
        match &settings {
            Some(settings) => tenants.insert(tenant.into(), json!(settings)),
            None => tenants.remove(tenant),
        };
        Some(tenants)
    });
    updated.await.map(drop)
}

/// Runs `work` for this process's share of the tenants until `shutdown` resolves.
///
/// A removed tenant disappears from the channel before its task exits, so look it up with `get`.
pub(crate) async fn serve<F, W>(
    coordinator: &Coordinator,
    shutdown: impl Future,
    work: F,
) -> Result<(), Error>
where
    F: FnOnce(OwnedItem, watch::Receiver<Tenants>) -> W + Clone + Send + 'static,
    W: Future<Output = Result<(), BoxError>> + Send + 'static,
{
    // Don't join without a valid list, or this process's share would have no owner.
    let first = coordinator.register(NAME).json::<Tenants>().read().await?;
    let first = first.map(|seen| seen.value).unwrap_or_default();
    let partition = coordinator.group(NAME).partition(first.keys())?;
    let (current, tenants) = watch::channel(first);

    tokio::select! {
        ended = partition.run(shutdown, move |tenant| work(tenant, tenants)) => ended,
        Err(error) = follow(coordinator, &partition, &current) => Err(error),
    }
}

async fn follow(
    coordinator: &Coordinator,
    partition: &Partition,
    current: &watch::Sender<Tenants>,
) -> Result<(), Error> {
    // Watch the raw bytes, because a typed watch would stop at the first invalid value.
    let mut changes = coordinator.register(NAME).watch()?;
    while let Some(change) = changes.next().await {
        let stored = match change {
            // The coordinator is shutting down. Let the partition wait for its tasks.
            Err(error) if error.kind() == ErrorKind::Closed => break,
            change => change?,
        };

        let json = match stored {
            Some(stored) => stored.value,
            None => "{}".into(),
        };
        let applied = apply(&json, partition, current);
        if let Err(error) = applied {
            eprintln!("keeping the previous tenants: {error}");
        }
    }
    Ok(())
}

fn apply(json: &[u8], partition: &Partition, current: &watch::Sender<Tenants>) -> Result<(), BoxError> {
    let tenants: Tenants = serde_json::from_slice(json)?;
    partition.set_items(tenants.keys())?;
    current.send_replace(tenants);
    Ok(())
}
