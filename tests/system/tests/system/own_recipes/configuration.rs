//! The example `configuration`.

use std::collections::BTreeMap;
use std::future::pending;

use leasehold::memory::MemoryService;
use leasehold::{Coordinator, Error, ErrorKind};
use leasehold_testkit::soon;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::tenants::{self, Settings};
use super::{MINUTE, connect};
use crate::processes::process::{Service, on_every_service};

on_every_service!(two_processes_work_on_exactly_the_stored_tenants);

/// The batch size of each tenant that has an owner.
#[derive(Clone, Default)]
struct Owned(watch::Sender<BTreeMap<String, u32>>);

/// Removes its tenant when the task finishes or is dropped.
struct Working(Owned, String);

impl Drop for Working {
    fn drop(&mut self) {
        self.0.0.send_modify(|owned| owned.retain(|tenant, _| *tenant != self.1));
    }
}

impl Owned {
    fn serve(&self, coordinator: &Coordinator) -> JoinHandle<Result<(), Error>> {
        let coordinator = coordinator.clone();
        let owned = self.clone();
        tokio::spawn(async move {
            let serving = tenants::serve(&coordinator, pending::<()>(), async move |tenant, mut tenants| {
                let _working = Working(owned.clone(), tenant.item().to_owned());
                loop {
                    let settings = tenants.borrow_and_update().get(tenant.item()).cloned();
                    let entry = settings.map(|settings| (tenant.item().to_owned(), settings.batch_size));
                    owned.0.send_modify(|owned| owned.extend(entry));
                    tenant.unless_stopped(tenants.changed()).await??;
                }
            });
            serving.await
        })
    }

    async fn until_equal(&self, expected: &[(&str, u32)]) {
        let expected: BTreeMap<_, _> =
            expected.iter().map(|(name, size)| (name.to_string(), *size)).collect();
        soon(self.0.subscribe().wait_for(|owned| *owned == expected)).await.unwrap();
    }
}

async fn set(coordinator: &Coordinator, tenant: &str, batch_size: Option<u32>) {
    let settings = batch_size.map(|batch_size| Settings { batch_size });
    tenants::set(coordinator, tenant, settings).await.unwrap();
}

async fn two_processes_work_on_exactly_the_stored_tenants(service: Service) {
    let first = connect(&service).await;
    let second = connect(&service).await;
    let owned = Owned::default();
    let leaving = owned.serve(&first);
    owned.serve(&second);

    tokio::join!(set(&first, "a", Some(1)), set(&second, "b", Some(2)), set(&first, "c", Some(3)));
    owned.until_equal(&[("a", 1), ("b", 2), ("c", 3)]).await;

    tokio::join!(set(&first, "a", None), set(&second, "b", Some(4)));
    owned.until_equal(&[("b", 4), ("c", 3)]).await;

    first.shutdown(MINUTE).await.unwrap();
    leaving.await.unwrap().unwrap();
    owned.until_equal(&[("b", 4), ("c", 3)]).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_settings_keep_their_tenant_running_and_do_not_affect_the_others() {
    let (_service, coordinator) = MemoryService::for_test().await;
    let owned = Owned::default();
    owned.serve(&coordinator);
    set(&coordinator, "a", Some(1)).await;
    owned.until_equal(&[("a", 1)]).await;

    let refusal = tenants::set(&coordinator, "\n", Some(Settings { batch_size: 1 })).await.unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::InvalidName);

    coordinator.register("tenants/a").write("{").await.unwrap();
    set(&coordinator, "b", Some(2)).await;
    // This process has never seen valid settings for the first tenant.
    owned.serve(&coordinator);
    sleep(MINUTE).await;
    owned.until_equal(&[("a", 1), ("b", 2)]).await;

    set(&coordinator, "a", Some(3)).await;
    owned.until_equal(&[("a", 3), ("b", 2)]).await;
}

#[tokio::test(start_paused = true)]
async fn config_change_made_during_an_outage_is_applied_after_recovery() {
    let (service, operator) = MemoryService::for_test().await;
    let backend = service.backend();
    let owned = Owned::default();
    owned.serve(&backend.connect().await.unwrap());
    set(&operator, "a", Some(1)).await;
    owned.until_equal(&[("a", 1)]).await;

    backend.cut();
    set(&operator, "b", Some(2)).await;
    sleep(10 * MINUTE).await;
    owned.until_equal(&[]).await;

    backend.heal();
    owned.until_equal(&[("a", 1), ("b", 2)]).await;
}
