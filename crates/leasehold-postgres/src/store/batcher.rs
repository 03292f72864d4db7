//! A session's enqueues and withdrawals, sent in batches that share a commit.
//!
//! # Implementation
//!
//! 1. A single task sends the batches, one at a time. A batch contains the requests that arrived
//!    during the previous batch, so a lone request is sent immediately.
//! 2. A batch has only withdrawals or only enqueues, because only withdrawals may commit without a
//!    flush. Withdrawals go first, so that `try_lock` runs after a release that was requested
//!    earlier.
//! 3. The requests of a batch run in the order of their paths, so batches cannot deadlock.
//! 4. A refused batch has no effect. Its requests are then sent separately, so a locked or damaged
//!    queue fails only its own requests.
//! 5. The task sets `is_sent` and then checks that the caller is still waiting. A caller that gives
//!    up closes its channel and then reads `is_sent`. It follows that if the caller reads `false`,
//!    the request is never sent. A dropped caller only closes the channel.
//! 6. The task passes each reply to the [`Inbox`](crate::connection::inbox::Inbox) before answering
//!    the caller, and does so even if the caller is gone. If a batch goes unanswered, the queue
//!    replicas reload.
//! 7. The task exits when the session ends, and every caller then gets `SessionLost`.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, BackendErrorKind, KeyPath};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::connection::inbox::{RELOAD, owner_channel};
use crate::connection::{Call, Connection};
use crate::reply::Reply;

/// A batch stops accepting requests once its calls reach this size.
const MAX_BATCH_BYTES: usize = 1 << 20;

/// The hint cache is cleared when it reaches this size.
const MAX_HINTS: usize = 4096;

#[derive(Clone, Copy)]
pub(crate) enum Operation {
    Withdraw,
    Enqueue,
}

impl Operation {
    /// A batch takes at most 64 queue locks, which use the server's shared memory.
    fn max_batch_size(self) -> usize {
        match self {
            Operation::Withdraw => 32,
            Operation::Enqueue => 64,
        }
    }

    fn what(self) -> &'static str {
        match self {
            Operation::Withdraw => "removing an entry",
            Operation::Enqueue => "creating an entry",
        }
    }
}

struct Request {
    queue: KeyPath,
    /// The function call, as an SQL expression.
    expression: String,
    is_sent: Arc<AtomicBool>,
    reply: oneshot::Sender<Result<Reply, BackendError>>,
}

/// The server's latest hint for each queue. See `leasehold.hint_prefix`.
type Hints = Mutex<HashMap<KeyPath, String>>;

pub(crate) struct Batcher {
    connection: Arc<Connection>,
    withdrawals: mpsc::UnboundedSender<Request>,
    enqueues: mpsc::UnboundedSender<Request>,
    hints: Arc<Hints>,
}

impl Batcher {
    /// Returns the handle and its task.
    pub(crate) fn new(connection: Arc<Connection>) -> (Self, impl Future<Output = ()> + Send) {
        let (withdraw, mut withdrawals) = mpsc::unbounded_channel();
        let (enqueue, mut enqueues) = mpsc::unbounded_channel();
        let task = BatchTask { connection: connection.clone(), hints: Arc::default() };
        let batcher =
            Self { connection, withdrawals: withdraw, enqueues: enqueue, hints: task.hints.clone() };

        let run = async move {
            loop {
                let (operation, first, rest) = tokio::select! {
                    biased;
                    Some(first) = withdrawals.recv() => (Operation::Withdraw, first, &mut withdrawals),
                    Some(first) = enqueues.recv() => (Operation::Enqueue, first, &mut enqueues),
                    else => return,
                };
                let batch = collect_batch(operation, first, rest);

                let refused = task.send(operation, batch).await;
                for request in refused {
                    task.send(operation, vec![request]).await;
                }
            }
        };
        (batcher, run)
    }

    pub(crate) fn hint(&self, queue: &KeyPath) -> Option<String> {
        self.hints.lock().get(queue).cloned()
    }

    /// Evaluates `expression` in the next batch.
    pub(crate) async fn run(
        &self,
        operation: Operation,
        queue: &KeyPath,
        expression: String,
        deadline: Instant,
    ) -> Result<Reply, BackendError> {
        let (reply, mut answer) = oneshot::channel();
        let is_sent = Arc::new(AtomicBool::new(false));
        let request = Request { queue: queue.clone(), expression, is_sent: is_sent.clone(), reply };

        let requests = match operation {
            Operation::Withdraw => &self.withdrawals,
            Operation::Enqueue => &self.enqueues,
        };
        // If the task has exited, the request is dropped, which closes its channel.
        let _ = requests.send(request);

        let in_time = timeout_at(deadline, &mut answer).await;
        if let Ok(answer) = in_time {
            return answer.unwrap_or_else(|_| Err(BackendError::session_ended(operation.what())));
        }

        answer.close();
        // Both sides use `swap`, so whichever goes second sees everything the other did beforehand.
        let was_sent = is_sent.swap(true, Ordering::AcqRel);
        let kind = if was_sent { BackendErrorKind::Indeterminate } else { BackendErrorKind::Unavailable };
        Err(self.connection.destination.timeout_error(operation.what(), kind))
    }
}

struct BatchTask {
    connection: Arc<Connection>,
    hints: Arc<Hints>,
}

impl BatchTask {
    /// Sends a batch and answers its callers. Returns the requests that must be sent separately.
    async fn send(&self, operation: Operation, mut batch: Vec<Request>) -> Vec<Request> {
        let what = operation.what();
        let deadline = self.connection.deadline();
        let server = match self.connection.server(deadline, what).await {
            Ok(server) => server,
            Err(error) => return fail(batch, &error),
        };

        batch.retain(|request| {
            request.is_sent.swap(true, Ordering::AcqRel);
            !request.reply.is_closed()
        });
        if batch.is_empty() {
            return batch;
        }

        batch.sort_by(|a, b| a.queue.as_str().cmp(b.queue.as_str()));
        let call = Call::write(what, batch_statement(operation, &batch));

        let inbox = &self.connection.destination.inbox;
        inbox.hold(batch.iter().map(|request| owner_channel(&request.queue)).collect());

        let deadline = self.connection.deadline();
        let rows = match self.connection.run_on(&server, deadline, &call).await {
            Ok(rows) => rows,
            Err(error) => {
                inbox.release(|_| RELOAD.to_owned());
                let is_refused = error.kind() != BackendErrorKind::Indeterminate;
                return if is_refused && batch.len() > 1 { batch } else { fail(batch, &error) };
            }
        };

        // The first column doesn't correspond to a request.
        let replies: Vec<_> =
            (1..=batch.len()).map(|column| Reply::new(what, rows.first(), column)).collect();
        inbox.release(|at| replies[at].iter().flat_map(Reply::changes).collect::<Vec<_>>().join("\n"));

        for (request, reply) in batch.into_iter().zip(replies) {
            if let Ok(reply) = &reply
                && let Some(hint) = reply.hint()
            {
                self.record_hint(request.queue, hint);
            }
            // The caller may be gone.
            let _ = request.reply.send(reply);
        }
        Vec::new()
    }

    fn record_hint(&self, queue: KeyPath, hint: &str) {
        let mut hints = self.hints.lock();
        if hints.len() == MAX_HINTS {
            hints.clear();
        }
        hints.insert(queue, hint.to_owned());
    }
}

/// Returns `first` and as many of the `waiting` requests as fit into its batch.
fn collect_batch(
    operation: Operation,
    first: Request,
    waiting: &mut mpsc::UnboundedReceiver<Request>,
) -> Vec<Request> {
    let mut bytes = first.expression.len();
    let mut batch = vec![first];

    while batch.len() < operation.max_batch_size() && bytes < MAX_BATCH_BYTES {
        let Ok(request) = waiting.try_recv() else { break };
        bytes += request.expression.len();
        batch.push(request);
    }
    batch
}

fn batch_statement(operation: Operation, batch: &[Request]) -> String {
    // The server evaluates the columns from left to right. A withdrawal that must be durable turns
    // `synchronous_commit` back on.
    let start = match operation {
        Operation::Withdraw => "SELECT set_config('synchronous_commit', 'off', true)",
        Operation::Enqueue => "SELECT NULL",
    };

    let mut statement = start.to_owned();
    for request in batch {
        statement.extend([", ", &request.expression]);
    }
    statement
}

/// Answers all callers with `error`. Returns an empty list, since there is nothing to resend.
fn fail(batch: Vec<Request>, error: &BackendError) -> Vec<Request> {
    for request in batch {
        let _ = request.reply.send(Err(error.duplicate()));
    }
    Vec::new()
}
