//! Detects a shared path that differs from the other client's name by a final slash.
//!
//! etcd's clients append a slash to the name, so a lock called `/jobs/` has its keys under
//! `/jobs//`. Those keys are also in the queue of `/jobs`, but not the other way round. We would
//! wait for that client, while it would take the lock from under us.
//!
//! If only our path has the slash, the other client's keys are outside our queue. Finding them
//! takes another request, so only a listing of an empty queue looks for them.

use etcd_client::{GetOptions, KeyValue};
use leasehold_core::backend::{AttemptId, BackendError, BackendErrorKind, KeyPath, quoted};

use crate::connection::{Connection, listing};
use crate::keys::Layout;

/// How many keys to read outside the queue, where they may be someone's large values.
const SAMPLE_SIZE: i64 = 16;

/// Fails if one of the `keys` in the queue at `path` belongs to a lock whose name is that path
/// followed by slashes.
pub(crate) fn check<'a>(
    layout: &Layout,
    path: &KeyPath,
    keys: impl IntoIterator<Item = &'a [u8]>,
) -> Result<(), BackendError> {
    if !layout.is_foreign() {
        return Ok(());
    }

    let mut names =
        keys.into_iter().filter_map(|key| str::from_utf8(key).ok()?.strip_prefix(layout.prefix()));
    let Some(slashes) = names.find_map(slashes_before_lease) else { return Ok(()) };

    Err(wrong_path(&format!("{}{slashes}", path.as_str()), "and wouldn't wait for this path"))
}

/// Fails if a client locks `path` without its final slash. Passes if we may not read its keys.
pub(crate) async fn check_without_slash(
    connection: &Connection,
    layout: &Layout,
    path: &KeyPath,
) -> Result<(), BackendError> {
    let right_path = path.as_str().strip_suffix('/').unwrap_or_default();
    if !layout.is_foreign() || right_path.is_empty() {
        return Ok(());
    }

    // That client's keys are named after their leases, in hexadecimal.
    let prefix = layout.prefix().trim_suffix('/');
    let from = format!("{prefix}0");
    let to = format!("{prefix}g");
    let options = GetOptions::new().with_limit(SAMPLE_SIZE);
    let sample = match listing::get(connection, "listing entries", from.as_bytes(), &to, options).await {
        Err(error) if error.kind() == BackendErrorKind::PermissionDenied => return Ok(()),
        sample => sample?,
    };

    let is_entry = |kv: &KeyValue| {
        kv.lease() != 0 && kv.key().starts_with(format!("{prefix}{:x}", kv.lease()).as_bytes())
    };
    if sample.kvs().iter().any(is_entry) {
        return Err(wrong_path(right_path, "and this path wouldn't wait for it"));
    }
    Ok(())
}

fn wrong_path(right_path: &str, effect: &str) -> BackendError {
    let kind = BackendErrorKind::Corrupt;
    let right_path = quoted(right_path);
    let message = format!("another client locks {right_path}, {effect}");
    let remedy = format!("stop every process that uses this path, and then use the path {right_path}");
    BackendError::new(kind, message).with_remedy(kind, &remedy)
}

/// Returns the slashes that `name` starts with, if the rest is what a lock client calls its key.
fn slashes_before_lease(name: &str) -> Option<&str> {
    let rest = name.strip_prefix('/')?.trim_start_matches('/');
    let lease = match rest.rsplit_once('-') {
        Some((lease, attempt)) if attempt.parse::<AttemptId>().is_ok() => lease,
        _ => rest,
    };

    i64::from_str_radix(lease, 16).ok()?;
    name.strip_suffix(rest)
}

#[cfg(test)]
#[test]
fn only_a_lease_behind_slashes_shows_a_final_slash() {
    let own = format!("/7f-{}", leasehold_core::backend::AttemptIds::new().unwrap().next());

    for (name, slashes) in [("/694d7a", "/"), ("/-1f", "/"), ("//7f", "//"), (&own, "/")] {
        assert_eq!(slashes_before_lease(name), Some(slashes), "{name}");
    }
    for name in ["694d7a", "nested/694d7a", "/nested/694d7a", "/settings", "/", &own[1..]] {
        assert_eq!(slashes_before_lease(name), None, "{name}");
    }
}
