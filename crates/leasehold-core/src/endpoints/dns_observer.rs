//! Tracks the unresolved host names that a connection is waiting for.
//!
//! When a backend's connect timeout expires, the backend can't tell whether the time was spent on
//! DNS, so its caller [observes](DnsObserver::observe) the lookups instead. The observer travels
//! in a task-local, since the backend may learn additional names from a server.
//!
//! # Implementation
//!
//! 1. [`Endpoints`](super::Endpoints) adds the current observer to the row of each name that has no
//!    address. The lookup task notifies these observers when it finishes or is dropped.
//! 2. Only the first completed lookup of each name is recorded, so a name that never resolves
//!    delays the caller just once, by at most [`LOOKUP_TIMEOUT`](super::LOOKUP_TIMEOUT).
//! 3. A dropped observer stays in the row until the lookup ends.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::endpoints::host::Host;

tokio::task_local! {
    static CURRENT: DnsObserver;
}

const REMEDY: &str = "check the nameservers, for example with `getent hosts NAME`, or allow more time";

/// An observer of lookups. Clones share the observations.
#[derive(Clone)]
pub(crate) struct DnsObserver {
    begun: Instant,
    lookups: watch::Sender<Lookups>,
}

#[derive(Default)]
struct Lookups {
    running: Vec<Host>,
    first_completions: HashMap<Host, Instant>,
    /// `true` if any host has an address, meaning that a server may have been contacted.
    has_address: bool,
}

impl Lookups {
    fn awaits_first_completion(&self) -> bool {
        self.running.iter().any(|host| !self.first_completions.contains_key(host))
    }
}

impl DnsObserver {
    pub(crate) fn new() -> Self {
        Self { begun: Instant::now(), lookups: watch::Sender::default() }
    }

    /// Runs `work` and records the names that it waits for.
    pub(crate) fn observe<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), work)
    }

    /// Returns the time from the observer's creation until every name had been looked up once, or
    /// the time elapsed so far if we are still waiting.
    pub(crate) fn delay(&self) -> Duration {
        let lookups = self.lookups.borrow();
        if lookups.awaits_first_completion() {
            return self.begun.elapsed();
        }

        match lookups.first_completions.values().max() {
            Some(last_end) => *last_end - self.begun,
            None => Duration::ZERO,
        }
    }

    /// Waits until each name has been looked up once.
    pub(crate) async fn wait(&self) {
        // Cannot fail, because `self` owns the sender.
        self.lookups.subscribe().wait_for(|lookups| !lookups.awaits_first_completion()).map(drop).await;
    }

    /// Makes a transient error mention DNS if a lookup is still running or took most of the time.
    pub(crate) fn explain(&self, error: BackendError) -> BackendError {
        if !error.is_transient() {
            return error;
        }

        let elapsed = self.begun.elapsed();
        let delay = self.delay();
        let was_slow = delay > elapsed / 2 && delay > super::ATTEMPT_DELAY;

        let lookups = self.lookups.borrow();
        let message = match lookups.running.first() {
            Some(host) if lookups.has_address => {
                format!("DNS has not resolved {host}, and {}", error.message())
            }
            Some(host) => format!("DNS has not resolved {host} within {elapsed:.1?}"),
            None if lookups.has_address && was_slow => {
                format!("DNS took {delay:.1?}, and then {}", error.message())
            }
            None => return error,
        };

        let kind = BackendErrorKind::Unavailable;
        BackendError::new(kind, message).with_remedy(kind, error.remedy().unwrap_or(REMEDY))
    }

    /// Returns the observer of the current task.
    pub(super) fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    /// Records a running lookup. Returns `false` if it is already recorded.
    pub(super) fn begin(&self, host: &Host) -> bool {
        self.lookups.send_if_modified(|lookups| {
            let is_new = !lookups.running.contains(host);
            if is_new {
                lookups.running.push(host.clone());
            }
            is_new
        })
    }

    pub(super) fn end(&self, host: &Host) {
        self.lookups.send_modify(|lookups| {
            lookups.running.retain(|running| running != host);
            lookups.first_completions.entry(host.clone()).or_insert_with(Instant::now);
        });
    }

    pub(super) fn note_address(&self) {
        self.lookups.send_modify(|lookups| lookups.has_address = true);
    }
}
