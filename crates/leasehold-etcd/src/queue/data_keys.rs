//! Protects application data from a forced release.
//!
//! Any key below a shared path counts as an entry, even if the path is wrong and leads to something
//! like a service registry. A lock client always attaches a lease to its key, puts the key directly
//! below the path and [names it after that lease](crate::keys), so any other key may be data.

use std::iter;

use etcd_client::KeyValue;
use leasehold_core::backend::{AttemptId, BackendError, BackendErrorKind, quoted};

/// The lease ID that etcd reports for an ordinary key.
const NO_LEASE: i64 = 0;

const MAX_NAMED_KEYS: usize = 3;

/// Fails if no lock client would have written `found`. `listed` has all keys under `prefix`.
pub(super) fn check_not_data(
    prefix: &str,
    found: &KeyValue,
    listed: &[KeyValue],
) -> Result<(), BackendError> {
    let may_be_data = |kv: &KeyValue| !is_lock_key(prefix, kv.key(), kv.lease());
    if !may_be_data(found) {
        return Ok(());
    }

    let others = listed.iter().filter(|kv| may_be_data(kv) && kv.key() != found.key());
    let mut refused = iter::once(found).chain(others);
    let named = refused.by_ref().take(MAX_NAMED_KEYS);
    let names: Vec<_> = named.map(|kv| quoted(&String::from_utf8_lossy(kv.key()))).collect();
    let names = match refused.count() {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    };

    let kind = BackendErrorKind::Corrupt;
    let message =
        format!("refusing to delete keys that don't look like this lock's and may be data: {names}");
    let remedy = "check the lock's path, or delete them yourself with etcdctl del";
    Err(BackendError::new(kind, message).with_remedy(kind, remedy))
}

fn is_lock_key(prefix: &str, key: &[u8], lease: i64) -> bool {
    if lease == NO_LEASE {
        return false;
    }

    // A client can choose a negative ID, which Go formats with a sign.
    let sign = if lease < 0 { "-" } else { "" };
    let go_key = format!("{prefix}{sign}{:x}", lease.unsigned_abs());

    let Ok(key) = str::from_utf8(key) else { return false };
    match key.strip_prefix(&format!("{prefix}{lease:x}-")) {
        Some(attempt) => attempt.parse::<AttemptId>().is_ok(),
        None => key == go_key,
    }
}
