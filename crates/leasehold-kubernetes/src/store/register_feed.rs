//! Follows the registers under a prefix.
//!
//! # Implementation
//!
//! 1. No label selects a prefix, so a *check* lists all registers of the kind, which also returns
//!    their values. A read-only connection does nothing else.
//! 2. Between two checks, a session reads each register for which its watch has had an event. It
//!    subscribes to these before it lists, so any change is in the listing or followed by an event.
//! 3. Reads and listings are consistent and follow one another, so no register goes back in time.
//! 4. The subscription ends when the watch is replaced or too many events pile up, which brings the
//!    next check forward. If the watch skips an event, the next check finds the change.
//! 5. A session finishes any staged write that it lists, as it does for a read. Dropping the future
//!    has no other effect.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use leasehold_core::backend::{
    BackendErrorKind, Followed, KeyPath, PageSizer, RegisterRead, RegisterReport, ReportRegisters, Session,
    check_interval, read_registers,
};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::registers::{PAGE_SIZE, content_of};
use super::session::LeaseSession;
use crate::Result;
use crate::cache::MAX_PENDING_EVENTS;
use crate::connection::{Api, Call};
use crate::layout::Layout;
use crate::lease::{Lease, Object};

const WHAT: &str = "reading registers";

const FIRST_PAGE_SIZE: usize = 16;

/// The approximate size of a Lease without its record.
const LEASE_BYTES: usize = 1000;

/// The registers of one kind whose last segment starts with a prefix.
pub(super) struct RegisterFeed<'a> {
    pub(super) api: &'a Api,
    pub(super) layout: &'a Layout,
    /// `None` for a read-only connection.
    pub(super) lease_session: Option<&'a LeaseSession>,
    pub(super) followed: Followed<'a>,
}

struct Listing {
    registers: Vec<RegisterRead>,
    /// The size of all the listed Leases, including those outside the prefix.
    bytes: usize,
}

impl RegisterFeed<'_> {
    pub(super) async fn follow(&self, session: &dyn Session, report: ReportRegisters<'_>) -> Result<()> {
        let mut sizer = PageSizer::new(FIRST_PAGE_SIZE, PAGE_SIZE, session.request_timeout());
        loop {
            session.liveness().check_alive(WHAT)?;
            let events =
                self.lease_session.map(|own| own.cache.register_events.subscribe(self.path_prefix()));

            let Listing { registers, bytes } = self.list(&mut sizer).await?;
            report(RegisterReport::All(registers));

            let earliest_check = sleep(check_interval(Duration::ZERO, bytes));
            let next_check = sleep(check_interval(session.ttl(), bytes));
            match events {
                Some(events) => self.report_events(session, events, next_check, report).await?,
                None => next_check.await,
            }
            earliest_check.await;
        }
    }

    /// Reports the registers that have events, until `next_check` or the end of the subscription.
    async fn report_events(
        &self,
        session: &dyn Session,
        mut events: mpsc::Receiver<String>,
        next_check: impl Future<Output = ()>,
        report: ReportRegisters<'_>,
    ) -> Result<()> {
        let mut next_check = pin!(next_check);
        loop {
            let mut paths = Vec::new();
            tokio::select! {
                biased;
                () = &mut next_check => return Ok(()),
                _ = events.recv_many(&mut paths, MAX_PENDING_EVENTS) => {}
            }
            if events.is_closed() {
                return Ok(());
            }

            let changed: BTreeSet<_> = paths.iter().filter_map(|path| self.register_at(path)).collect();
            report(RegisterReport::Partial(read_registers(session, changed).await?));
        }
    }

    fn path_prefix(&self) -> String {
        KeyPath::prefix(&self.layout.namespace, self.followed.kind) + self.followed.prefix
    }

    /// Returns `None` unless `path` is that of a followed register.
    fn register_at(&self, path: &str) -> Option<KeyPath> {
        let segment = path.strip_prefix(&KeyPath::prefix(&self.layout.namespace, self.followed.kind))?;
        if !segment.starts_with(self.followed.prefix) {
            return None;
        }
        KeyPath::from_listing(&self.layout.namespace, self.followed.kind, segment)
    }

    async fn list(&self, sizer: &mut PageSizer) -> Result<Listing> {
        let selector = self.layout.select_registers(self.followed.kind, 0);

        let mut listing = Listing { registers: Vec::new(), bytes: 0 };
        let mut next_page = String::new();
        loop {
            let call = self.api.call(WHAT);
            let page = match call.list(&selector, sizer.start_page(), &next_page).await {
                Ok(page) => page,
                Err(error) => {
                    sizer.record_failure(error)?;
                    continue;
                }
            };

            let bytes = page.objects.iter().map(approximate_bytes).sum();
            sizer.record_page(page.objects.len(), bytes);
            listing.bytes += bytes;

            for object in page.objects {
                let path = Layout::register_path(&object.metadata);
                let Some(register) = path.and_then(|path| self.register_at(&path)) else { continue };
                let lease = self.layout.decode(object)?;
                if !lease.is_deleted {
                    listing.registers.push(self.read(&call, register, lease).await?);
                }
            }

            next_page = page.next_page;
            if next_page.is_empty() {
                return Ok(listing);
            }
        }
    }

    /// Returns the content of a listed register.
    async fn read(&self, call: &Call<'_>, register: KeyPath, listed: Lease) -> Result<RegisterRead> {
        let lease = match self.lease_session {
            Some(own) if listed.has_staged_write() => own.read_register(call, &listed.name).await,
            _ => Ok(Some(listed)),
        };

        match lease.and_then(|lease| content_of(call, lease.as_ref())) {
            Err(error) if error.kind() != BackendErrorKind::Corrupt => Err(error),
            content => Ok((register, content)),
        }
    }
}

fn approximate_bytes(object: &Object) -> usize {
    LEASE_BYTES + object.metadata.annotations.values().map(String::len).sum::<usize>()
}
