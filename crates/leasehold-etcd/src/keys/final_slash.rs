//! Detects a shared path that lacks the final slash of the other client's name.
//!
//! etcd's clients append a slash to the name, so a lock called `/jobs/` has its keys under
//! `/jobs//`. Those keys are also in the queue of `/jobs`, but not the other way round. We would
//! wait for that client, while it would take the lock from under us.

use leasehold_core::backend::{AttemptId, BackendError, BackendErrorKind, KeyPath, quoted};

use crate::keys::Layout;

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

    let kind = BackendErrorKind::Corrupt;
    let right_path = quoted(&format!("{}{slashes}", path.as_str()));
    let message = format!("another client locks {right_path}, and wouldn't wait for this path");
    let remedy = format!("stop every process that uses this path, and then use the path {right_path}");
    Err(BackendError::new(kind, message).with_remedy(kind, &remedy))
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
