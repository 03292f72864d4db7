//! A session's batched reads, which share a script.
//!
//! The script limits its own work and the size of its reply, but always handles at least one read.
//! The reads that it didn't reach go into another call.

use leasehold_core::backend::{BackendError, BatchAnswer, BatchRead, Fingerprint, KeyPath};

use crate::connection::Call;
use crate::error::{Idempotency, corrupt};
use crate::queue::codec;
use crate::store::RedisStore;
use crate::{register, scripts};

const WHAT: &str = "reading a batch";

pub(super) async fn read(
    store: &RedisStore,
    reads: &[BatchRead],
) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
    let mut answers = Vec::with_capacity(reads.len());
    while answers.len() < reads.len() {
        let next = run_script(store, &reads[answers.len()..], None).await?;
        answers.extend(next);
    }
    Ok(answers)
}

/// Compares a register with a fingerprint, reading only the start of the value.
pub(super) async fn register_matches(
    store: &RedisStore,
    register: &KeyPath,
    seen: &Fingerprint,
) -> Result<bool, BackendError> {
    let reads = [BatchRead::Register(register.clone())];
    let mut answers = run_script(store, &reads, Some(seen.prefix.len())).await?;

    let content = match answers.pop().flatten() {
        Some(BatchAnswer::Register(start)) => start,
        _ => super::register::read(store, register).await?,
    };
    Ok(seen.matches(content.as_ref()))
}

/// Returns the outcomes of one or more of the first reads. The value of a register is cut off after
/// `max_len` bytes.
async fn run_script(
    store: &RedisStore,
    reads: &[BatchRead],
    max_len: Option<usize>,
) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
    let keyspace = &store.keyspace;
    let length = max_len.map_or("-1".to_owned(), |len| len.to_string());

    let mut register_keys = Vec::new();
    let mut words = Vec::new();
    for read in reads {
        let described = match read {
            BatchRead::Entries(queue) => ["queue", keyspace.name(queue), ""].map(String::from),
            BatchRead::Entry(queue, attempt) => {
                ["entry".to_owned(), keyspace.name(queue).to_owned(), attempt.to_string()]
            }
            BatchRead::Register(register) => {
                register_keys.push(keyspace.register_key(keyspace.name(register)));
                ["register", "", length.as_str()].map(String::from)
            }
        };
        words.extend(described);
    }

    let mut keys = keyspace.script_keys();
    keys.extend(register_keys.iter().map(String::as_str));
    let mut args = store.args(&[]);
    args.extend(words.iter().map(String::as_bytes));

    let script = &scripts::READ_BATCH;
    let call = Call { what: WHAT, idempotency: Idempotency::ReadOnly, script, keys: &keys, args: &args };
    let reply = store.connection.run(&call).await?;
    parse_reply(reads, &reply).ok_or_else(|| corrupt(WHAT))
}

fn parse_reply(reads: &[BatchRead], mut reply: &[Vec<u8>]) -> Option<Vec<Option<BatchAnswer>>> {
    let mut answers = Vec::new();
    for read in reads {
        let (count, rest) = reply.split_first()?;
        if count == b"?" {
            answers.push(None);
            reply = rest;
        } else {
            let count = usize::try_from(codec::parse_number(count)?).ok()?;
            let (fields, rest) = rest.split_at_checked(count)?;
            answers.push(parse_answer(read, fields));
            reply = rest;
        }

        if reply.is_empty() {
            break;
        }
    }
    Some(answers)
}

/// Returns `None` for damaged data, which the separate read then reports.
fn parse_answer(read: &BatchRead, fields: &[Vec<u8>]) -> Option<BatchAnswer> {
    match read {
        BatchRead::Entries(_) | BatchRead::Entry(..) => {
            codec::parse_entries(fields).map(BatchAnswer::Entries)
        }
        BatchRead::Register(path) => {
            let version = fields.first().cloned();
            let value = fields.get(1).cloned();
            register::parse(WHAT, path.as_str(), version, value).ok().map(BatchAnswer::Register)
        }
    }
}
