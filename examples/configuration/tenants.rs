//! Stores each tenant's settings in its own register, and divides the tenants among processes.
//!
//! A process may skip intermediate values but always catches up, even after an outage. If a
//! tenant's value is invalid, a process keeps the last valid one that it saw, or else leaves the
//! tenant to the others. During a rolling update, the old and new builds should both be able to
//! decode every value.
//!
//! Every process keeps a copy of all the settings, and each tenant is a partition item. Beyond
//! about 10,000 tenants, keep the settings in your database, hash the tenants into a fixed number
//! of shards, and make each shard an item.
//!
//! # Implementation
//!
//! 1. Each process watches the registers and may lag behind them. A stale list can leave a tenant
//!    without an owner, but never with two, because each partition item has its own lock.
//! 2. Both loops run inside the future returned by [`serve`], so dropping it cancels both the watch
//!    and the work.

use std::collections::BTreeMap;

use leasehold::group::{OwnedItem, Partition};
use leasehold::register::{RegisterEvent, RegisterMapStream};
use leasehold::{BoxError, Coordinator, Error};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

const GROUP: &str = "tenants";
const PREFIX: &str = "tenants/";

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
    let register = coordinator.register(format!("{PREFIX}{tenant}")).json::<Settings>();
    match settings {
        Some(settings) => register.write(settings).await.map(drop),
        None => register.delete().await.map(drop),
    }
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
    let changes = coordinator.registers(PREFIX).json().watch()?;
    let (current, tenants) = watch::channel(Tenants::new());
    let partition = coordinator.group(GROUP).partition(current.borrow().keys())?;

    tokio::select! {
        ended = partition.run(shutdown, move |tenant| work(tenant, tenants)) => ended,
        // When the coordinator shuts down, this returns `Ok` and the partition waits for its tasks.
        Err(error) = follow(changes, &partition, &current) => Err(error),
    }
}

async fn follow(
    mut changes: RegisterMapStream<Settings>,
    partition: &Partition,
    current: &watch::Sender<Tenants>,
) -> Result<(), Error> {
    while let Some(events) = changes.next().await {
        current.send_modify(|tenants| {
            for event in events {
                apply(event, tenants);
            }
        });
        partition.set_items(current.borrow().keys())?;
    }
    Ok(())
}

fn apply(event: RegisterEvent<Settings>, tenants: &mut Tenants) {
    match event {
        RegisterEvent::Put(name, settings) => _ = tenants.insert(name[PREFIX.len()..].into(), settings.value),
        RegisterEvent::Deleted(name) => _ = tenants.remove(&name[PREFIX.len()..]),
        RegisterEvent::Unreadable(_, error) => eprintln!("ignoring a tenant's new settings: {error}"),
    }
}
