//! Combines a session's concurrent writes to different queues, for backend authors.
//!
//! If your service can apply several writes in one transaction, implement [`BatchSender`], start a
//! [`Call`] for each operation on a queue, and [submit](Call::submit) its writes. As long as the
//! session uses only a few queues at a time, you get each write straight back and send it yourself.
//! Under load, it joins a batch instead.
//!
//! # Implementation
//!
//! 1. **The requests for a queue take turns** in the order in which they arrive. Each has a
//!    *ticket* until it is answered or dropped, and nothing is sent without the queue's turn.
//! 2. **A batch owns the turns of its requests**, so it has at most one request per queue. Its
//!    writes share a revision, and two entries in one queue would get the same order.
//! 3. **A request only waits for a batch if its ticket is the queue's only one and eight others
//!    are in flight**, counting a batch as one. A session that uses up to eight queues at a time
//!    therefore never waits, however contended they are.
//! 4. **A call that has waited for a batch gets the turn back, and keeps it until it ends.**
//!    Otherwise, later calls could overtake it, because the service may finish a smaller request
//!    before the batch, reject the batch, or give an answer that needs a second request.
//! 5. Every other request passes the turn on as soon as it is sent, so a contended lock keeps many
//!    requests in flight. The service orders those just as it would without a batcher.
//! 6. **Every waiting request is taken.** It starts to wait under the mutex that counts the
//!    requests in flight. When one of those finishes while others wait, it stays in the count and a
//!    task takes its place, which sends batches until it finds nothing waiting under that mutex.
//! 7. Each batch starts with the oldest waiting request, so no kind of request starves another.
//! 8. A request is only handed back if no batch has applied it or ever will. If a batch's outcome
//!    is unknown, so is that of each of its requests.
//!
//! **Cancellation.** A request that is cancelled before its batch is formed is never sent. After
//! that it may be applied, like any cancelled request, and it keeps the turn until the batch has
//! finished. No caller can cancel a batch. If the runtime shuts down, waiting requests are never
//! answered, so callers need a timeout of their own.

mod call;
mod sender;
#[cfg(test)]
mod tests;
mod tickets;

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::runtime::Handle;

pub use self::call::{Call, Dispatch};
pub use self::sender::{BatchSender, Batched};
use self::tickets::Tickets;
use crate::util::sync::Mutex;

/// The number of requests and batches in flight at which further requests start to wait.
const MAX_IN_FLIGHT: usize = 8;

/// Keeps a batch, including its nested operations, within etcd's limit of 128 operations.
const MAX_BATCH_LEN: usize = 64;

/// Decides whether each of a session's writes is sent on its own or in a batch.
pub struct Batcher<S: BatchSender> {
    sender: S,
    runtime: Handle,
    tickets: Arc<Tickets>,
    state: Mutex<State<S>>,
}

struct State<S: BatchSender> {
    in_flight: usize,
    waiting: VecDeque<Batched<S>>,
}

impl<S: BatchSender> Batcher<S> {
    /// Creates a batcher that sends its batches on the current runtime.
    ///
    /// # Panics
    /// Panics if called outside a Tokio runtime.
    pub fn new(sender: S) -> Arc<Self> {
        Arc::new(Self {
            sender,
            runtime: Handle::current(),
            tickets: Arc::default(),
            state: Mutex::new(State { in_flight: 0, waiting: VecDeque::new() }),
        })
    }

    /// Starts an operation on `queue`, which must be the same string for all handles to that queue.
    pub fn call<'a>(self: &'a Arc<Self>, queue: &'a str) -> Call<'a, S> {
        Call::new(self, queue)
    }

    /// Sends batches, one at a time, in place of a request that has finished.
    async fn send_batches(self: Arc<Self>) {
        while let Some(mut batch) = self.take_batch() {
            batch.retain(|one| !one.is_cancelled());
            if batch.len() > 1 {
                self.sender.send(batch).await;
            } else {
                batch.into_iter().for_each(Batched::hand_back);
            }
        }
    }

    /// Removes the oldest requests that can share a batch. If nothing is waiting, the calling task
    /// stops counting as in flight.
    fn take_batch(&self) -> Option<Vec<Batched<S>>> {
        let mut state = self.state.lock();
        let Some(first) = state.waiting.pop_front() else {
            state.in_flight -= 1;
            return None;
        };

        let mut bytes = self.sender.bytes(first.request());
        let mut batch = vec![first];
        let mut passed_over = Vec::new();
        while batch.len() < MAX_BATCH_LEN {
            let Some(next) = state.waiting.pop_front() else { break };
            if !S::can_share(batch[0].request(), next.request()) {
                passed_over.push(next);
                continue;
            }

            bytes += self.sender.bytes(next.request());
            if bytes > S::MAX_BATCH_BYTES {
                passed_over.push(next);
                break;
            }
            batch.push(next);
        }

        for request in passed_over.into_iter().rev() {
            state.waiting.push_front(request);
        }
        Some(batch)
    }
}

/// A request that counts as in flight. Dropping it lets the waiting requests go ahead.
struct InFlight<'a, S: BatchSender>(&'a Arc<Batcher<S>>);

impl<S: BatchSender> Drop for InFlight<'_, S> {
    fn drop(&mut self) {
        let batcher = self.0;
        let mut state = batcher.state.lock();
        if state.waiting.is_empty() {
            state.in_flight -= 1;
            return;
        }
        drop(state);

        batcher.runtime.spawn(batcher.clone().send_batches());
    }
}
