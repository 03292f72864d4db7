//! Transactions of many queues in one request.
//!
//! **What it gives.** Side by side on a machine with two cores, a session takes and releases 100 locks at once 2.5 times as fast as with a request each, and
//! 10,000 locks 7 times as fast. Measured on 2026-12-23 by `leasehold-bench run etcd --locks 100,10000`.
//!
//! # Implementation
//!
//! A transaction goes by itself, at once, as long as few of the session's are under way ([`MAX_IN_FLIGHT`]). Beyond that it waits until one of them is
//! answered, and goes then with all others that wait: one request, one entry of the servers' log. Each is nested in it with its own
//! conditions, which decide about it alone, and with its own answer.
//!
//! **What goes together.** etcd evaluates all conditions of a transaction before it does anything, and everything in it has one revision. So there
//! are no two of one queue: neither would see the other, and two entries would have the same place. One whose queue is among those that wait goes by
//! itself at once, so that the queue of a contended lock is never kept waiting by itself. A transaction depends on no queue but its own, so all have the same outcome as one after the other. Those of registers, which may depend on a queue, do not wait.
//!
//! **Who sends.** [`InFlight`] counts what was sent, and whoever drops the last or one of the last starts a task that sends those that wait. Nobody
//! waits unless so many are under way, which is looked at under one lock, so each that waits is sent by the end of another.
//!
//! **At each await.** Who is dropped while he waits is not sent, if that shows in time; later it may be applied, as any request that was
//! dropped. A request with many in it is a task's, which nobody's drop ends. If the runtime ends, the answers' channels close, which is an answer in doubt.
//!
//! **Errors.** A refusal may be due to one of them: then each is sent by itself. Whatever else happens to the request happened to all. The servers look at
//! a user's rights over the keys of the outer transaction only; a session whose user has lost them ends as without this, by its renewals.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use etcd_client::{Txn, TxnOp, TxnOpResponse, TxnResponse};
use futures_util::future::join_all;
use leasehold_core::sync::Mutex;
use leasehold_core::{BackendError, BackendErrorKind};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::connection::Connection;
use crate::error::{Idempotency, corrupt};

/// So many requests are under way before others wait to go together.
const MAX_IN_FLIGHT: usize = 8;

/// How many go together at most: with what each has in it, etcd's limit of 128 operations is kept.
const MAX_BATCH_SIZE: usize = 64;

const WHAT: &str = "transactions of several queues";

/// The transactions of a session.
pub(crate) struct TxnBatcher {
    connection: Arc<Connection>,
    runtime: Handle,
    state: Mutex<BatcherState>,
}

#[derive(Default)]
struct BatcherState {
    in_flight: usize,
    queued: VecDeque<QueuedTxn>,
    /// Of those that wait.
    queues: HashSet<String>,
}

struct QueuedTxn {
    what: &'static str,
    queue: String,
    txn: Txn,
    response: oneshot::Sender<Result<TxnOutcome, BackendError>>,
}

impl TxnBatcher {
    /// Within the runtime that the session lives on.
    pub(crate) fn new(connection: Arc<Connection>) -> Arc<Self> {
        Arc::new(Self { connection, runtime: Handle::current(), state: Mutex::default() })
    }

    /// Carries out a transaction that concerns this queue alone; without a queue it goes by itself.
    pub(crate) async fn transact(
        self: &Arc<Self>,
        what: &'static str,
        queue: Option<&str>,
        txn: Txn,
    ) -> Result<TxnOutcome, BackendError> {
        // Queues are written to until there is an answer, by attempts that the service knows.
        let effect = if queue.is_some() { Idempotency::Idempotent } else { Idempotency::AtMostOnce };
        let response = match self.submit(what, queue, txn) {
            Dispatch::Immediate(txn, _in_flight) => {
                return transact(&self.connection, what, effect, &txn).await;
            }
            Dispatch::Queued(response) => response,
        };
        let limit = self.connection.request_timeout();
        match timeout(limit, response).await {
            Ok(Ok(response)) => response,
            _ => {
                let endpoint = self.connection.endpoint();
                let message = format!("{what}: etcd at {endpoint} did not answer within {limit:?}");
                Err(BackendError::new(effect.no_response_kind(), message))
            }
        }
    }

    fn submit(self: &Arc<Self>, what: &'static str, queue: Option<&str>, txn: Txn) -> Dispatch {
        let mut state = self.state.lock();
        match queue {
            Some(queue) if state.in_flight >= MAX_IN_FLIGHT && state.queues.insert(queue.to_owned()) => {
                let (response, answered) = oneshot::channel();
                state.queued.push_back(QueuedTxn { what, queue: queue.to_owned(), txn, response });
                Dispatch::Queued(answered)
            }
            _ => {
                state.in_flight += 1;
                Dispatch::Immediate(txn, InFlight(self.clone()))
            }
        }
    }

    /// A request has ended; answers those that go in the next one.
    fn on_complete(&self) -> Vec<QueuedTxn> {
        let mut state = self.state.lock();
        let mut next = Vec::new();
        while next.len() < MAX_BATCH_SIZE
            && let Some(first) = state.queued.pop_front()
        {
            state.queues.remove(&first.queue);
            if !first.response.is_closed() {
                next.push(first);
            }
        }
        if next.is_empty() {
            state.in_flight -= 1;
        }
        next
    }

    async fn send(&self, batch: Vec<QueuedTxn>) {
        let alone = if batch.len() > 1 { self.send_as_one_txn(batch).await } else { batch };
        let sent = alone.into_iter().map(async |one| {
            let response = transact(&self.connection, one.what, Idempotency::Idempotent, &one.txn).await;
            // Whoever asked may have gone.
            let _ = one.response.send(response);
        });
        join_all(sent).await;
    }

    /// Gives them back if the request was refused for what one of them is.
    async fn send_as_one_txn(&self, batch: Vec<QueuedTxn>) -> Vec<QueuedTxn> {
        let nested: Vec<_> = batch.iter().map(|one| TxnOp::txn(one.txn.clone())).collect();
        match transact(&self.connection, WHAT, Idempotency::Idempotent, &Txn::new().and_then(nested)).await {
            Ok(whole) => {
                let mut responses = whole.responses.iter();
                for one in batch {
                    let response = match responses.next() {
                        Some(TxnOpResponse::Txn(own)) => Ok(TxnOutcome::nested(own, whole.revision)),
                        _ => Err(corrupt(one.what)),
                    };
                    let _ = one.response.send(response);
                }
            }
            Err(error) if error.is_transient() || error.kind() == BackendErrorKind::SessionLost => {
                for one in batch {
                    let _ = one
                        .response
                        .send(Err(BackendError::new(error.kind(), format!("{}: {error}", one.what))));
                }
            }
            Err(_) => return batch,
        }
        Vec::new()
    }
}

/// When a transaction is sent.
enum Dispatch {
    Immediate(Txn, InFlight),
    Queued(oneshot::Receiver<Result<TxnOutcome, BackendError>>),
}

/// A request that is under way; when it ends, those that wait go.
struct InFlight(Arc<TxnBatcher>);

impl Drop for InFlight {
    fn drop(&mut self) {
        let next = self.0.on_complete();
        if !next.is_empty() {
            let (batcher, in_flight) = (self.0.clone(), InFlight(self.0.clone()));
            self.0.runtime.spawn(async move {
                batcher.send(next).await;
                drop(in_flight);
            });
        }
    }
}

/// What came of a transaction.
pub(crate) struct TxnOutcome {
    /// Its conditions held.
    pub(crate) succeeded: bool,
    /// That of what it wrote; or the newest, if it wrote nothing.
    pub(crate) revision: i64,
    pub(crate) responses: Vec<TxnOpResponse>,
}

impl TxnOutcome {
    /// One that was nested in a transaction has the revision of that.
    pub(crate) fn nested(response: &TxnResponse, revision: i64) -> Self {
        Self { succeeded: response.succeeded(), revision, responses: response.op_responses() }
    }
}

/// Makes the request, as [`Connection::call`].
pub(crate) async fn transact(
    connection: &Connection,
    what: &str,
    effect: Idempotency,
    txn: &Txn,
) -> Result<TxnOutcome, BackendError> {
    let response = connection
        .call(what, effect, |server| {
            let (mut kv, txn) = (server.kv.clone(), txn.clone());
            async move { kv.txn(txn).await }
        })
        .await?;
    let revision = response.header().ok_or_else(|| corrupt(what))?.revision();
    Ok(TxnOutcome::nested(&response, revision))
}
