//! Simulation of a partition on a changing fleet.
//!
//! Replicas join, leave, die, lose their connections, change their lists and become unhealthy. No
//! item may have two owners. After the last fault, the fleet must settle with every item assigned,
//! and once the lists are equal it must also become balanced.

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::time::Duration;

use leasehold_fixtures::fleet::{Fleet, Work};
use leasehold_memory::{Fault, Operation};
use leasehold_testkit::SeededRng;
use tokio::time::sleep;

use crate::run::simulation_runtime;

const MAX_REPLICAS: usize = 7;

/// How many minutes an unhealthy member needs to come back: its longest rest plus its longest
/// probe.
const RECOVERY_MINUTES: usize = 32 + 5;

#[derive(Debug, Clone, Copy)]
enum DeploymentFault {
    Join,
    Leave,
    Kill,
    Cut,
    LostNotifications,
    Heal,
    Outage,
    FaultyClaims,
    SlowWrites,
    List(usize),
    Work(Work),
    SharedWork(Work),
}

struct Deployment {
    rng: SeededRng,
    fleet: Fleet,
    items: usize,
    /// The lengths of the changed lists, by replica.
    lists: BTreeMap<usize, usize>,
}

/// Simulates the fleet of `seed`.
///
/// # Errors
/// A description of the broken promise, and of the faults before.
pub fn run_fleet(seed: u64) -> Result<(), String> {
    let run = || {
        simulation_runtime(seed).block_on(async {
            let mut deployment = Deployment::new(seed);
            let faults: Vec<_> = (0..deployment.rng.between(1, 25)).map(|_| deployment.draw()).collect();
            for fault in &faults {
                sleep(Duration::from_millis(deployment.rng.pick(&[10, 300, 3_000, 12_000, 40_000]))).await;
                deployment.inject(*fault);
            }

            deployment.check().await.map_err(|problem| format!("{problem}, after {faults:?}"))
        })
    };
    catch_unwind(run).map_err(|_| "the fleet has panicked")?
}

impl Deployment {
    fn new(seed: u64) -> Self {
        let rng = SeededRng::for_purpose(seed, 1);
        let items = rng.pick(&[1, 3, 8, 25]);

        let mut fleet = Fleet::new(seed);
        for _ in 0..rng.between(1, 5) {
            fleet.start(items);
        }
        Self { rng, fleet, items, lists: BTreeMap::new() }
    }

    fn draw(&self) -> DeploymentFault {
        let work = self.rng.pick(&[
            Work::Healthy,
            Work::FailsAfter(0),
            Work::FailsAfter(10),
            Work::Panics,
            Work::BrokenItems(self.rng.index(self.items)),
        ]);
        self.rng.pick(&[
            DeploymentFault::Join,
            DeploymentFault::Join,
            DeploymentFault::Leave,
            DeploymentFault::Kill,
            DeploymentFault::Cut,
            DeploymentFault::LostNotifications,
            DeploymentFault::Heal,
            DeploymentFault::Outage,
            DeploymentFault::FaultyClaims,
            DeploymentFault::SlowWrites,
            DeploymentFault::List(self.rng.index(2 * self.items)),
            DeploymentFault::List(self.rng.index(2 * self.items)),
            DeploymentFault::Work(work),
            DeploymentFault::Work(work),
            DeploymentFault::SharedWork(work),
        ])
    }

    fn inject(&mut self, fault: DeploymentFault) {
        let live: Vec<_> = self.fleet.replicas.keys().copied().collect();
        let number = self.rng.pick(&live);
        let replica = self.fleet.replica(number);

        match fault {
            DeploymentFault::Join if live.len() == MAX_REPLICAS => {}
            DeploymentFault::Leave | DeploymentFault::Kill if live.len() == 1 => {}
            DeploymentFault::Join => {
                self.fleet.start(self.items);
            }
            DeploymentFault::Leave => self.fleet.stop(number),
            DeploymentFault::Kill => self.fleet.kill(number),
            DeploymentFault::Cut => replica.link.cut(),
            DeploymentFault::LostNotifications => replica.link.drop_notifications(),
            DeploymentFault::Heal => self.heal(),
            DeploymentFault::Outage => self.fleet.service.pause_for(self.rng.millis(30_000)),
            DeploymentFault::FaultyClaims => self.inject_claim_faults(),
            DeploymentFault::SlowWrites => self.fleet.delay_writes(1_500),
            DeploymentFault::List(items) => {
                replica.set_items(items);
                self.lists.insert(number, items);
            }
            DeploymentFault::Work(work) => replica.set_work(work),
            DeploymentFault::SharedWork(work) => self.fleet.set_work(work),
        }
    }

    fn inject_claim_faults(&self) {
        let rng = self.rng.clone();
        self.fleet.service.on_call(move |call| {
            if call.operation != Operation::UpdateEntry {
                return Fault::None;
            }
            let late = Fault::DeliverLate(rng.millis(20_000));
            rng.pick(&[Fault::None, Fault::Deny, Fault::LoseRequest, Fault::LoseReply, late])
        });
    }

    fn heal(&self) {
        self.fleet.delay_writes(self.rng.pick(&[5, 300]));
        for replica in self.fleet.replicas.values() {
            replica.link.heal();
        }
    }

    async fn check(&self) -> Result<(), String> {
        self.heal();
        self.fleet.set_work(Work::Healthy);
        let lengths = self.fleet.replicas.keys().map(|number| self.lists.get(number).unwrap_or(&self.items));
        self.check_complete_and_stable(*lengths.max().expect("a replica is left")).await?;

        for replica in self.fleet.replicas.values() {
            replica.set_items(self.items);
        }
        self.check_complete_and_stable(self.items).await?;

        let shares = self.fleet.shares();
        let even = self.items / shares.len()..=self.items.div_ceil(shares.len());
        if !shares.iter().all(|share| even.contains(share)) {
            return Err(format!("the shares are uneven: {shares:?}"));
        }
        Ok(())
    }

    async fn check_complete_and_stable(&self, items: usize) -> Result<(), String> {
        let statuses = || self.fleet.replicas.values().map(|replica| replica.status());

        self.fleet.run_for(60).await;
        for _ in 0..RECOVERY_MINUTES {
            let is_any_unhealthy = statuses().any(|status| status.offering_members > 0);
            self.fleet.run_for(60).await;
            if !is_any_unhealthy {
                break;
            }
        }

        let figures = self.fleet.run_for(40).await;
        if figures.starts + figures.writes > 0 {
            return Err(format!("the fleet is not quiet: {figures:?}"));
        }

        let shares = self.fleet.shares();
        if shares.iter().sum::<usize>() != items {
            return Err(format!("the shares of {items} items are {shares:?}"));
        }

        match statuses()
            .find(|status| !status.is_healthy() || status.unclaimed_items + status.offering_members > 0)
        {
            Some(status) => Err(format!("a status still shows a problem: {status:?}")),
            None => Ok(()),
        }
    }
}
