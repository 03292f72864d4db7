//! Lists registers on a service that keeps its keys sorted.

use crate::contract::backend_error::BackendError;
use crate::contract::key_path::{KeyKind, KeyPath, Namespace};

/// The minimum page size. Without it, a few unrelated keys could force a second request.
const MIN_PAGE_SIZE: usize = 16;

/// The maximum number of keys per request.
const MAX_PAGE_SIZE: usize = 1000;

/// A request for one page of keys of a given kind.
///
/// Keys don't include the [prefix](KeyPath::prefix) for that kind. They are compared byte by byte.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyPage {
    /// The page starts after this key.
    pub after: Vec<u8>,
    /// The listing stops before this key. A backend that cannot stop there may also return keys
    /// beyond that point.
    pub before: String,
    /// The number of keys to return. Only the last page may have fewer.
    pub limit: usize,
}

/// Implements [`Session::registers`](crate::backend::Session::registers) over a sorted range of
/// keys.
///
/// `read_keys` must return one page of keys in sorted order. The scan ignores keys that are not in
/// leasehold's format. If it runs into another namespace nested inside this one, it skips that
/// namespace's remaining keys.
///
/// # Errors
/// Returns any error from `read_keys`.
///
/// # Cancel safety
/// Dropping the future cancels the pending call to `read_keys`.
pub async fn scan_registers<F>(
    namespace: &Namespace,
    kind: KeyKind,
    prefix: &str,
    after: &str,
    count: usize,
    read_keys: impl Fn(KeyPage) -> F,
) -> Result<Vec<KeyPath>, BackendError>
where
    F: Future<Output = Result<Vec<Vec<u8>>, BackendError>>,
{
    let parse = |key: &Vec<u8>| {
        let segment = std::str::from_utf8(key).ok()?;
        if !segment.starts_with(prefix) {
            return None;
        }
        KeyPath::from_listing(namespace, kind, segment)
    };
    // Every byte of an escaped path is below 0x7f.
    let before = format!("{prefix}\x7f");

    let mut found = Vec::new();
    let mut after = just_below(prefix).max(after.as_bytes().to_vec());
    let mut limit = count.clamp(MIN_PAGE_SIZE, MAX_PAGE_SIZE);
    while found.len() < count && after.as_slice() < before.as_bytes() {
        let keys = read_keys(KeyPage { after, before: before.clone(), limit }).await?;
        found.extend(keys.iter().filter_map(parse).take(count - found.len()));

        let is_last_page = keys.len() < limit;
        if is_last_page {
            break;
        }

        let Some(last) = keys.last() else { break };
        after = match last.iter().position(|byte| *byte == b'/') {
            // No register has a slash in its segment, so skip all keys below this slash.
            Some(slash) => [&last[..=slash], b"\x7f"].concat().max(last.clone()),
            None => {
                limit = MAX_PAGE_SIZE.min(2 * limit);
                last.clone()
            }
        };
    }

    Ok(found)
}

/// Returns a key that sorts just before `prefix`, with no escaped path in between.
pub(crate) fn just_below(prefix: &str) -> Vec<u8> {
    let mut key = prefix.as_bytes().to_vec();
    if let Some(last) = key.pop() {
        key.extend([last.saturating_sub(1), 0x7f]);
    }
    key
}
