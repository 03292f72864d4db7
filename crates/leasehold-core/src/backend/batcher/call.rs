//! The caller's side of batching. The [parent module](super) has the correctness argument.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::sender::{BatchSender, Batched, Outcome};
use super::tickets::Ticket;
use super::{Batcher, InFlight, MAX_IN_FLIGHT};

/// An operation on a queue, which sends its requests one after another.
///
/// Once a call has waited for a batch, later calls for its queue wait until you drop it or
/// [end its turn](Self::end_turn). Do that as soon as its write has taken effect, and never wait
/// for another call on the same queue before then. Keep polling its futures until you drop them,
/// because other calls may be waiting.
#[must_use]
pub struct Call<'a, S: BatchSender> {
    batcher: &'a Arc<Batcher<S>>,
    queue: &'a str,
    /// The turn for the next request, if the call already has it.
    turn: Option<Turn<'a, S>>,
    has_waited: bool,
}

struct Turn<'a, S: BatchSender> {
    ticket: Ticket,
    in_flight: Option<InFlight<'a, S>>,
}

/// The result of [`Call::submit`].
pub enum Dispatch<S: BatchSender> {
    /// The request was sent in a batch, and this is its reply.
    Answered(S::Reply),
    /// The request has had no effect, and you should now send it with [`Call::send`].
    Alone(S::Request),
    /// The request's batch was dropped, so its outcome is unknown.
    Unanswered,
}

impl<'a, S: BatchSender> Call<'a, S> {
    pub(super) fn new(batcher: &'a Arc<Batcher<S>>, queue: &'a str) -> Self {
        Self { batcher, queue, turn: None, has_waited: false }
    }

    /// Sends a write in a batch, or returns it if you should send it yourself.
    ///
    /// # Cancel safety
    /// The write may still be applied, unless its batch hadn't been formed yet.
    pub async fn submit(&mut self, request: S::Request) -> Dispatch<S> {
        let Turn { ticket, .. } = self.take_turn().await;
        let has_queue_to_itself = if self.has_waited { ticket.is_only() } else { ticket.is_first() };
        if !has_queue_to_itself {
            self.turn = Some(Turn { ticket, in_flight: None });
            return Dispatch::Alone(request);
        }

        let outcome = {
            let mut state = self.batcher.state.lock();
            if state.in_flight < MAX_IN_FLIGHT {
                state.in_flight += 1;
                self.turn = Some(Turn { ticket, in_flight: Some(InFlight(self.batcher)) });
                return Dispatch::Alone(request);
            }

            let (caller, outcome) = oneshot::channel();
            state.waiting.push_back(Batched::new(request, ticket, caller));
            outcome
        };

        let Ok((outcome, ticket)) = outcome.await else { return Dispatch::Unanswered };
        self.turn = Some(Turn { ticket, in_flight: None });
        self.has_waited = true;

        match outcome {
            Outcome::Answered(reply) => Dispatch::Answered(reply),
            Outcome::HandedBack(request) => Dispatch::Alone(request),
        }
    }

    /// Sends a request on its own, after any earlier call for the queue that has waited for a
    /// batch. This works for reads too, and for writes that you haven't submitted.
    ///
    /// The future that `start` returns must send the request by the end of its first poll.
    ///
    /// # Cancel safety
    /// Dropping the future drops the request's future, and lets the next call go ahead.
    pub async fn send<F: Future>(&mut self, start: impl FnOnce() -> F) -> F::Output {
        let Turn { mut ticket, in_flight } = self.take_turn().await;

        let mut request = pin!(start());
        let reply = poll_fn(|context| {
            let poll = request.as_mut().poll(context);
            if !self.has_waited {
                ticket.pass_turn();
            }
            poll
        });
        let reply = reply.await;

        drop(in_flight);
        if self.has_waited {
            self.turn = Some(Turn { ticket, in_flight: None });
        }
        reply
    }

    /// Waits until [`Call::send`] would send immediately, so that you can limit that wait.
    ///
    /// # Cancel safety
    /// Dropping the future gives up the call's place among the queue's requests.
    pub async fn wait_for_turn(&mut self) {
        self.turn = Some(self.take_turn().await);
    }

    /// Returns `true` if the call has waited for a batch, and later calls are therefore held back.
    pub fn has_waited(&self) -> bool {
        self.has_waited
    }

    /// Lets later calls go ahead, as if this call had been dropped and started again.
    pub fn end_turn(&mut self) {
        self.turn = None;
        self.has_waited = false;
    }

    async fn take_turn(&mut self) -> Turn<'a, S> {
        match self.turn.take() {
            Some(turn) => turn,
            None => Turn { ticket: self.batcher.tickets.wait_for_turn(self.queue).await, in_flight: None },
        }
    }
}
