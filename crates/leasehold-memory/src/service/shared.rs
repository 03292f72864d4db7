//! The state shared by all handles of a service.

use std::sync::{Arc, Weak};

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{Clock, Timestamp, WallClock};
use tokio::sync::{Notify, watch};

use crate::connection::fault::FaultHook;
use crate::connection::network::Network;
use crate::service::events::EventHook;
use crate::service::state::ServiceState;

pub(crate) struct SharedService {
    pub(crate) name: String,
    pub(crate) clock: Clock,
    pub(crate) wall_clock: WallClock,
    pub(crate) faults: FaultHook,
    pub(crate) event_hook: EventHook,
    /// `false` while paused. Requests are then delivered on resume.
    pub(crate) running: watch::Sender<bool>,
    /// Notified for each new or restored session, which may be the next to expire.
    pub(crate) next_expiry_changed: Notify,
    /// A caller's `visit` may panic under the lock. It only reads, so the state stays sound.
    pub(crate) state: Mutex<ServiceState>,
    networks: Mutex<Vec<Weak<Network>>>,
}

impl SharedService {
    pub(crate) fn new(name: String, clock: Clock) -> Self {
        let (clock, wall_clock) = clock.settable();
        Self {
            name,
            clock,
            wall_clock,
            faults: FaultHook::default(),
            event_hook: EventHook::default(),
            running: watch::Sender::new(true),
            next_expiry_changed: Notify::new(),
            state: Mutex::default(),
            networks: Mutex::default(),
        }
    }

    /// Removes expired sessions, runs a transaction, and then emits events and wakes waiters.
    pub(crate) fn transact<T>(&self, transaction: impl FnOnce(&mut ServiceState, Timestamp) -> T) -> T {
        let (response, changes, wakeups) = {
            let mut state = self.state.lock();
            let now = self.clock.now();
            state.expire(now);
            let response = transaction(&mut state, now);

            let changes = match &mut state.changes {
                Some(changes) => std::mem::take(changes),
                None => Vec::new(),
            };
            let wakeups = std::mem::take(&mut state.wakeups);
            (response, changes, wakeups)
        };

        self.event_hook.emit(&changes);
        wakeups.wake();
        response
    }

    pub(crate) fn is_running(&self) -> bool {
        *self.running.borrow()
    }

    pub(crate) async fn wait_until_running(&self) {
        // The sender is in `self`, so the channel cannot close meanwhile.
        let _ = self.running.subscribe().wait_for(|running| *running).await;
    }

    pub(crate) fn new_network(&self) -> Arc<Network> {
        let network = Arc::new(Network::new());

        let mut networks = self.networks.lock();
        networks.retain(|network| network.strong_count() > 0);
        networks.push(Arc::downgrade(&network));
        network
    }

    pub(crate) fn interrupt_networks(&self) {
        let networks: Vec<_> = {
            let networks = self.networks.lock();
            networks.iter().filter_map(Weak::upgrade).collect()
        };
        networks.iter().for_each(|network| network.interrupt());
    }
}
