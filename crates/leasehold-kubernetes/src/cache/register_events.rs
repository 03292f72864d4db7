//! Tells the followers of a prefix which registers the watch has reported.

use leasehold_core::backend::sync::Mutex;
use tokio::sync::mpsc;

/// The number of events from which it is cheaper to list the registers than to read them.
pub(crate) const MAX_PENDING_EVENTS: usize = 256;

#[derive(Default)]
pub(crate) struct RegisterEvents {
    subscribers: Mutex<Vec<Subscriber>>,
}

struct Subscriber {
    prefix: String,
    paths: mpsc::Sender<String>,
}

impl RegisterEvents {
    /// Returns the paths of the changed registers that start with `prefix`. The channel closes when
    /// it may have missed one.
    pub(crate) fn subscribe(&self, prefix: String) -> mpsc::Receiver<String> {
        let (paths, receiver) = mpsc::channel(MAX_PENDING_EVENTS);

        let mut subscribers = self.subscribers.lock();
        subscribers.retain(|subscriber| !subscriber.paths.is_closed());
        subscribers.push(Subscriber { prefix, paths });
        receiver
    }

    pub(super) fn send(&self, path: &str) {
        self.subscribers.lock().retain(|subscriber| {
            if !path.starts_with(&subscriber.prefix) {
                return true;
            }

            let sent = subscriber.paths.try_send(path.to_owned());
            sent.is_ok()
        });
    }

    pub(super) fn close_all(&self) {
        self.subscribers.lock().clear();
    }
}
