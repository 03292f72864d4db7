//! The part of batching that depends on the service.

use tokio::sync::oneshot;

use super::tickets::Ticket;

/// Sends the batches that a [`Batcher`](super::Batcher) forms.
pub trait BatchSender: Sized + Send + Sync + 'static {
    /// A write that depends on a single queue, and changes no other.
    type Request: Send + Sync;

    /// The result of a request that was sent in a batch.
    type Reply: Send;

    /// The limit on the total [size](Self::bytes) of a batch. A larger request is sent on its own.
    const MAX_BATCH_BYTES: usize = usize::MAX;

    /// Returns the size of a request. You only need this if you set
    /// [`MAX_BATCH_BYTES`](Self::MAX_BATCH_BYTES).
    fn bytes(&self, _request: &Self::Request) -> usize {
        0
    }

    /// Returns `true` if `next` may join the batch that starts with `first`.
    fn can_share(first: &Self::Request, next: &Self::Request) -> bool;

    /// Sends between 2 and 64 requests as one, and [answers](Batched::answer) each of them or
    /// [hands it back](Batched::hand_back). The outcome of a request that you drop is unknown.
    ///
    /// The future must finish even if the service is down, at the latest when the session ends.
    fn send(&self, batch: Vec<Batched<Self>>) -> impl Future<Output = ()> + Send;
}

/// A request in a batch. Later requests for its queue wait for as long as it exists.
pub struct Batched<S: BatchSender> {
    request: S::Request,
    ticket: Ticket,
    caller: Caller<S>,
}

/// The channel that returns the ticket to its call, along with the outcome.
type Caller<S> = oneshot::Sender<(Outcome<S>, Ticket)>;

/// What a batch tells a request's caller.
pub(super) enum Outcome<S: BatchSender> {
    Answered(S::Reply),
    HandedBack(S::Request),
}

impl<S: BatchSender> Batched<S> {
    pub(super) fn new(request: S::Request, ticket: Ticket, caller: Caller<S>) -> Self {
        Self { request, ticket, caller }
    }

    /// Returns the request.
    pub fn request(&self) -> &S::Request {
        &self.request
    }

    /// Returns `true` if the caller has stopped waiting.
    pub fn is_cancelled(&self) -> bool {
        self.caller.is_closed()
    }

    /// Passes the reply to the caller.
    pub fn answer(self, reply: S::Reply) {
        // The caller may have cancelled.
        let _ = self.caller.send((Outcome::Answered(reply), self.ticket));
    }

    /// Lets the caller send the request on its own, for example because the service rejected the
    /// batch and another request may be at fault.
    ///
    /// **Only call this if the batch has not applied the request and never will.**
    pub fn hand_back(self) {
        // The caller may have cancelled.
        let _ = self.caller.send((Outcome::HandedBack(self.request), self.ticket));
    }
}
