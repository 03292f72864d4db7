//! Answers batched reads from listings whose label selector names the wanted Leases.
//!
//! 1. The server scans the whole namespace for a listing, so a few reads are left unanswered.
//! 2. A listing of queues is no larger than the listing of all entries, which a session needs for
//!    its cache and a reader needs to find the queues.
//! 3. No label identifies a single entry. An entry is therefore only read through its queue if the
//!    cache shows that this downloads no other Leases than the wanted ones and the session's own.
//! 4. No label identifies a register either, unless its kind is hashed. Others are left unanswered.
//! 5. A read is also left unanswered if it finds a missing entry or register, a damaged register
//!    or a staged write, because the separate read has more to do in those cases.

use std::collections::{HashMap, HashSet};

use leasehold_core::backend::{BatchAnswer, BatchRead, Entry, KeyPath, VersionedValue};

use super::session::LeaseSession;
use crate::Result;
use crate::connection::Call;
use crate::layout::{Layout, entry_name, register_name};
use crate::lease::{Base64, Lease};

/// The number of queues or registers from which a listing is worthwhile.
const MIN_LISTED: usize = 5;

/// The Leases that have been listed for a batch.
#[derive(Default)]
pub(super) struct Listed {
    /// The entries of each listed queue in order, by path.
    queues: HashMap<String, Vec<Entry>>,
    /// The registers, by name.
    registers: HashMap<String, Lease>,
}

impl Listed {
    /// Records that `leases` are all the Leases of `queues`.
    pub(super) fn add_queues(&mut self, queues: &[&KeyPath], leases: &[Lease]) {
        self.queues.extend(queues.iter().map(|queue| (queue.to_string(), Vec::new())));
        for lease in leases {
            let Some(record) = lease.entry_record() else { continue };
            self.queues.entry(record.path.clone()).or_default().extend(lease.entry());
        }

        for entries in self.queues.values_mut() {
            entries.sort_by_key(|entry| entry.order);
        }
    }

    /// Lists the batch's registers of hashed kinds, if there are enough of them.
    pub(super) async fn list_registers(
        &mut self,
        call: &Call<'_>,
        layout: &Layout,
        reads: &[BatchRead],
    ) -> Result<()> {
        let mut hashed = Vec::new();
        for read in reads {
            if let BatchRead::Register(register) = read
                && register.native_kind().is_some_and(|kind| kind.is_hashed())
            {
                hashed.push(register);
            }
        }
        if hashed.len() < MIN_LISTED {
            return Ok(());
        }

        let listing = call.list(&layout.select_hashed_registers(&hashed), 0, "").await?;
        let leases = layout.decode_all(listing.objects)?;
        self.registers.extend(leases.into_iter().map(|lease| (lease.name.clone(), lease)));
        Ok(())
    }

    pub(super) fn answers(&self, reads: &[BatchRead]) -> Vec<Option<BatchAnswer>> {
        reads.iter().map(|read| self.answer(read)).collect()
    }

    fn answer(&self, read: &BatchRead) -> Option<BatchAnswer> {
        match read {
            BatchRead::Entries(queue) => self.queues.get(queue.as_str()).cloned().map(BatchAnswer::Entries),
            BatchRead::Entry(queue, attempt) => {
                let entry =
                    self.queues.get(queue.as_str())?.iter().find(|entry| entry.attempt == *attempt)?;
                Some(BatchAnswer::Entries(vec![entry.clone()]))
            }
            BatchRead::Register(register) => {
                let lease = self.registers.get(&register_name(register))?;
                let record = lease.register_record().filter(|record| record.staged.is_none())?;
                let Base64(value) = record.value.clone()?;
                Some(BatchAnswer::Register(Some(VersionedValue { value, version: lease.version() })))
            }
        }
    }
}

/// Returns the queues to list for a batch, which may be none. `is_cheap` says whether to list a
/// queue from which only single entries are wanted.
pub(super) fn queues_to_list(reads: &[BatchRead], is_cheap: impl Fn(&KeyPath) -> bool) -> Vec<&KeyPath> {
    let mut queues = HashSet::new();
    for read in reads {
        match read {
            BatchRead::Entries(queue) => _ = queues.insert(queue),
            BatchRead::Entry(queue, _) if is_cheap(queue) => _ = queues.insert(queue),
            BatchRead::Entry(..) | BatchRead::Register(_) => {}
        }
    }

    if queues.len() < MIN_LISTED { Vec::new() } else { Vec::from_iter(queues) }
}

impl LeaseSession {
    pub(super) async fn read_batch(&self, reads: &[BatchRead]) -> Result<Vec<Option<BatchAnswer>>> {
        let call = self.call("reading a batch")?;
        let mut listed = Listed::default();

        let queues = self.queues_to_list(reads);
        if !queues.is_empty() {
            let leases = self.read_queues(&call, &queues).await?;
            listed.add_queues(&queues, &leases);
        }
        listed.list_registers(&call, &self.layout, reads).await?;

        self.check_alive(&self.cache.state.lock(), call.what)?;
        Ok(listed.answers(reads))
    }

    fn queues_to_list<'a>(&self, reads: &'a [BatchRead]) -> Vec<&'a KeyPath> {
        let name_of = |read: &BatchRead| match read {
            BatchRead::Entry(queue, attempt) => Some(entry_name(queue, *attempt)),
            BatchRead::Entries(_) | BatchRead::Register(_) => None,
        };
        let wanted: HashSet<_> = reads.iter().filter_map(name_of).collect();

        let state = self.cache.state.lock();
        let is_wanted_or_own = |lease: &Lease| wanted.contains(&lease.name) || self.owns(lease);
        queues_to_list(reads, |queue| state.entries(queue.as_str()).all(is_wanted_or_own))
    }
}
