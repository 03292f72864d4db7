//! The system fault in which the service forgets its last writes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::{KeyKind, KeyPath, Timestamp};
use tokio::time::sleep;

use crate::plan::Millis;
use crate::simulation::{Simulation, path};

/// The pending restore, and the effects of earlier restores on registers.
#[derive(Debug, Default)]
pub(crate) struct Restores {
    is_pending: bool,
    /// The time of the pending restore, if the replies before it are late.
    pub(crate) late_replies_until: Option<Timestamp>,
    /// The registers that lost a write.
    reverted: BTreeSet<KeyPath>,
}

impl Restores {
    /// Returns `true` if a register at or below `path` lost a write.
    pub(crate) fn is_reverted(&self, path: &KeyPath) -> bool {
        self.reverted.iter().any(|register| register.as_str().starts_with(path.as_str()))
    }
}

/// Takes a backup, and restores the backup after `time`. Does nothing while another restore is
/// pending, because a forgotten write never returns.
pub(crate) fn forget(simulation: &Arc<Simulation>, time: Millis, late_replies: bool) {
    let time = Duration::from_millis(time);
    {
        let mut restores = simulation.restores.lock();
        if std::mem::replace(&mut restores.is_pending, true) {
            return;
        }
        restores.late_replies_until = late_replies.then(|| simulation.clock.now() + time);
    }

    let backup = simulation.service.backup();
    let simulation = Arc::clone(simulation);
    let taken = taken_from_counter(&simulation);
    tokio::spawn(async move {
        sleep(time).await;

        let service = &simulation.service;
        simulation.log.record(format_args!("the service restores {backup:?}"));
        let before = service.registers();
        simulation.ledger.during_restore(|| service.restore(&backup));
        simulation.convergence.restored();
        let after = service.registers();
        let has_deleted = taken_from_counter(&simulation) != taken;

        let mut restores = simulation.restores.lock();
        // A counter that was created and deleted again is in neither list.
        if has_deleted {
            restores.reverted.insert(path(KeyKind::Register, "c"));
        }
        restores.is_pending = false;
        restores.late_replies_until = None;

        for register in before.iter().chain(&after) {
            if !(before.contains(register) && after.contains(register)) {
                simulation.log.count("register_reverted");
                restores.reverted.insert(register.0.clone());
            }
        }
    });
}

fn taken_from_counter(simulation: &Simulation) -> (i64, i64) {
    let tallies = simulation.tallies();
    (tallies.taken, tallies.perhaps_taken)
}
