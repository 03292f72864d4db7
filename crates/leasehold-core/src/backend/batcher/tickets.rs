//! The order of a session's requests for each queue.
//!
//! # Implementation
//!
//! 1. A queue has a [`Line`] for as long as it has a ticket, so all of its tickets share one line.
//! 2. The turn is a fair mutex. The first ticket takes it while the map is locked, before another
//!    ticket can exist, and the others get it in the order in which they asked.
//! 3. Dropping a ticket passes its turn on, or withdraws it from the mutex's wait list.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use tokio::sync::OwnedMutexGuard;
use tokio::task::coop::unconstrained;

use crate::util::sync::Mutex;

type Turn = Arc<tokio::sync::Mutex<()>>;

/// The queues that have unanswered requests.
#[derive(Default)]
pub(super) struct Tickets {
    lines: Mutex<HashMap<Arc<str>, Line>>,
}

#[derive(Default)]
struct Line {
    tickets: usize,
    turn: Turn,
}

impl Tickets {
    /// Returns a ticket that has the queue's turn.
    pub(super) async fn wait_for_turn(self: &Arc<Self>, queue: &str) -> Ticket {
        let (mut ticket, turn) = self.issue(queue.into());
        if ticket.turn.is_none() {
            // A task that has used up Tokio's budget would yield without joining the wait list.
            ticket.turn = Some(unconstrained(turn.lock_owned()).await);
        }
        ticket
    }

    /// Issues a ticket, which gets the turn if no other ticket has it or is waiting for it.
    fn issue(self: &Arc<Self>, queue: Arc<str>) -> (Ticket, Turn) {
        let mut lines = self.lines.lock();
        let line = lines.entry(queue.clone()).or_default();
        let is_first = line.tickets == 0;
        line.tickets += 1;

        let turn = line.turn.clone().try_lock_owned().ok();
        (Ticket { tickets: self.clone(), queue, is_first, turn }, line.turn.clone())
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.lines.lock().is_empty()
    }
}

/// An unanswered request for a queue.
pub(super) struct Ticket {
    tickets: Arc<Tickets>,
    queue: Arc<str>,
    is_first: bool,
    turn: Option<OwnedMutexGuard<()>>,
}

impl Ticket {
    /// Returns `true` if the queue had no other ticket when this one was issued.
    pub(super) fn is_first(&self) -> bool {
        self.is_first
    }

    /// Returns `true` if the queue has no other ticket now.
    pub(super) fn is_only(&self) -> bool {
        self.tickets.lines.lock().get(&self.queue).is_some_and(|line| line.tickets == 1)
    }

    /// Lets the queue's next request go ahead.
    pub(super) fn pass_turn(&mut self) {
        self.turn = None;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut lines = self.tickets.lines.lock();
        let Entry::Occupied(mut line) = lines.entry(self.queue.clone()) else { return };

        line.get_mut().tickets -= 1;
        if line.get().tickets == 0 {
            line.remove();
        }
    }
}
