//! Register writes, which share a commit under load, since waiting for the disk is most of their
//! cost.
//!
//! # Implementation
//!
//! 1. The core's [`Batcher`] forms the batches, with one write per register. A batch is a single
//!    transaction that applies its writes in order, each with its own conditions and version.
//! 2. A write that requires a hold is never batched, since the hold may end while it waits. Like
//!    any other, it doesn't overtake an earlier write to its register.
//! 3. A batch's request timeout begins with its oldest write. A write only waits for older ones to
//!    be batched, so it is answered within its own timeout.
//! 4. A transient error applies to the whole batch, and the callers retry. After any other error,
//!    each write is repeated on its own, since just one of them may be at fault.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use leasehold_core::backend::batcher::{BatchSender, Batched, Batcher, Dispatch};
use leasehold_core::backend::{
    BackendError, BackendErrorKind, HeldEntry, KeyPath, RegisterWrite, RegisterWriteOutcome,
};

use crate::database::{Access, Database, SessionState, Transaction, Work};
use crate::error;
use crate::queries::{find, register_version};

const WHAT: &str = "writing a register";

type Reply = Result<RegisterWriteOutcome, BackendError>;

/// Sends a session's register writes.
pub(crate) struct RegisterWriter {
    database: Arc<Database>,
    batcher: Arc<Batcher<WriteSender>>,
}

impl RegisterWriter {
    /// Must be called on the session's runtime.
    pub(crate) fn new(database: Arc<Database>) -> Self {
        Self { batcher: Batcher::new(WriteSender(database.clone())), database }
    }

    pub(crate) async fn write(&self, register: &KeyPath, write: RegisterWrite) -> Reply {
        let since = Instant::now();
        let request = Request { register: register.clone(), write, since };
        let send = |request: Request| commit(&self.database, since, move |tx| request.apply(tx));

        let mut call = self.batcher.call(register.as_str());
        if request.write.if_held.is_some() {
            return call.send(|| send(request)).await;
        }

        match call.submit(request).await {
            Dispatch::Answered(reply) => reply,
            Dispatch::Alone(request) => call.send(|| send(request)).await,
            Dispatch::Unanswered => Err(BackendError::new(
                BackendErrorKind::Indeterminate,
                format!("{WHAT}: the session was dropped"),
            )),
        }
    }
}

impl fmt::Debug for RegisterWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegisterWriter").finish_non_exhaustive()
    }
}

#[derive(Clone)]
struct Request {
    register: KeyPath,
    write: RegisterWrite,
    since: Instant,
}

impl Request {
    fn apply(&self, tx: &Transaction<'_>) -> error::Result<RegisterWriteOutcome> {
        let Self { register, write, .. } = self;
        if let Some(held) = &write.if_held {
            let is_held = is_held(tx, held)?;
            if !is_held {
                return Ok(RegisterWriteOutcome::NotHeld);
            }
        }

        let version = register_version(tx, register)?;
        if write.if_version.is_some_and(|expected| expected != version) {
            return Ok(RegisterWriteOutcome::VersionDiffers);
        }

        tx.raise_revision()?;
        let sql = "REPLACE INTO registers SELECT ?, revision + 1, ? FROM sequence";
        tx.execute(sql, (register.as_str(), &write.value[..]))?;
        Ok(RegisterWriteOutcome::Written { version: register_version(tx, register)? })
    }
}

struct WriteSender(Arc<Database>);

impl BatchSender for WriteSender {
    type Request = Request;
    type Reply = Reply;

    /// A renewal may have to wait for a batch, so it is no larger than a single value.
    const MAX_BATCH_BYTES: usize = 1 << 20;

    fn bytes(&self, request: &Request) -> usize {
        request.write.value.len()
    }

    fn can_share(_: &Request, _: &Request) -> bool {
        true
    }

    async fn send(&self, batch: Vec<Batched<Self>>) {
        let requests: Vec<_> = batch.iter().map(|one| one.request().clone()).collect();
        let Some(since) = requests.iter().map(|request| request.since).min() else { return };
        let apply_all = move |tx: &Transaction<'_>| {
            requests.iter().map(|request| request.apply(tx)).collect::<error::Result<Vec<_>>>()
        };

        match commit(&self.0, since, apply_all).await {
            Ok(outcomes) => {
                batch.into_iter().zip(outcomes).for_each(|(one, outcome)| one.answer(Ok(outcome)))
            }
            Err(error) if error.is_transient() => {
                batch.into_iter().for_each(|one| one.answer(Err(error.duplicate())));
            }
            Err(_) => batch.into_iter().for_each(Batched::hand_back),
        }
    }
}

/// Runs `work` in a durable transaction, unless the session has ended.
async fn commit<T: Send + 'static>(
    database: &Database,
    since: Instant,
    work: impl Work<T>,
) -> Result<T, BackendError> {
    let checked_work = move |tx: &Transaction<'_>| {
        tx.check_session()?;
        work(tx)
    };
    database.run_since(since, WHAT, Access::Durable, checked_work).await
}

/// Returns `true` if the entry is unchanged and its session is alive.
fn is_held(tx: &Transaction<'_>, held: &HeldEntry) -> error::Result<bool> {
    let Some(row) = find(tx, &held.queue, held.attempt)? else { return Ok(false) };
    if !held.matches(row.contender.position, row.contender.mode) {
        return Ok(false);
    }

    let state = tx.session_state(&row.session)?;
    Ok(state == SessionState::Alive)
}
