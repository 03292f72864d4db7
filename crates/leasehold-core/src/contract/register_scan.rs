//! Listing of registers, for a service with sorted keys.

use crate::contract::backend_error::BackendError;
use crate::contract::key_path::{KeyKind, KeyPath, Namespace};

/// The fewest keys per request, so a few foreign keys cost no second request.
const MIN_PAGE_SIZE: usize = 16;

/// The most keys per request.
const MAX_PAGE_SIZE: usize = 1000;

/// Implements [`Session::registers`](crate::backend::Session::registers) over a sorted range of
/// keys.
///
/// `read_keys(after, limit)` returns the first `limit` keys above `after`, sorted by bytes, and
/// fewer keys only at the end. All keys are relative to the kind's [prefix](KeyPath::prefix).
///
/// The scan ignores foreign keys, and jumps over the rest of a nested namespace.
///
/// # Errors
/// The errors of `read_keys`.
///
/// # Cancel safety
/// Dropping the future drops the pending call of `read_keys`.
pub async fn scan_registers<F>(
    namespace: &Namespace,
    kind: KeyKind,
    after: &str,
    count: usize,
    read_keys: impl Fn(Vec<u8>, usize) -> F,
) -> Result<Vec<KeyPath>, BackendError>
where
    F: Future<Output = Result<Vec<Vec<u8>>, BackendError>>,
{
    let parse = |key: &Vec<u8>| KeyPath::from_listing(namespace, kind, std::str::from_utf8(key).ok()?);
    let mut found = Vec::new();
    let mut after = after.as_bytes().to_vec();
    let mut limit = count.clamp(MIN_PAGE_SIZE, MAX_PAGE_SIZE);
    while found.len() < count {
        let keys = read_keys(after, limit).await?;
        found.extend(keys.iter().filter_map(parse).take(count - found.len()));
        let Some(last) = keys.last().filter(|_| keys.len() >= limit) else { break };
        after = match last.iter().position(|byte| *byte == b'/') {
            // Every byte of an escaped path is below 0x7f.
            Some(slash) => [&last[..=slash], b"\x7f"].concat().max(last.clone()),
            None => {
                limit = MAX_PAGE_SIZE.min(2 * limit);
                last.clone()
            }
        };
    }
    Ok(found)
}
