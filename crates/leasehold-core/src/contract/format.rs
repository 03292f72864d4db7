//! Checks the format version so that incompatible builds cannot share a namespace.
//!
//! # Implementation
//!
//! 1. The `<namespace>/!format` register contains the format version, a space and the name of the
//!    build that wrote it. All future formats must keep this register readable.
//! 2. The register is only written if it doesn't exist yet. When several sessions race to create
//!    it, exactly one write succeeds, even if a write arrives late.
//! 3. After a failed write or a lost reply, the session reads the register again.
//! 4. The session is not handed to the engine until the check has passed, so a rejected session
//!    never has any entries.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::key_path::{FORMAT_SEGMENT, KeyPath, Namespace};
use crate::contract::session::{RegisterWrite, RegisterWriteOutcome, Session};
use crate::util::environment::Backoff;
use crate::util::escape::escape_text;

const THIS_BUILD: &str = concat!("leasehold ", env!("CARGO_PKG_VERSION"));

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(10);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Error messages truncate the stored build name to this length.
const MAX_WRITER_CHARS: usize = 60;

/// Checks that the namespace uses format `version`, and returns `session` if it does.
///
/// A new namespace is initialised with this version. If your backend talks to a server, call this
/// function as the last step of [`open_session`](crate::backend::LockBackend::open_session),
/// passing what is left of the connect timeout as `limit`. Increase `version` whenever you change
/// the stored data in a way that is incompatible with older builds.
///
/// # Errors
/// Returns `Unsupported` if the format version doesn't match, `Corrupt` if the version is
/// unreadable and `Unavailable` if `limit` elapses. Permanent [`Session`] errors are passed on. In
/// each case the session is closed or left to expire.
///
/// # Cancel safety
/// Dropping the future drops the session. The version may still be written.
pub async fn check_format(
    session: Arc<dyn Session>,
    namespace: &Namespace,
    version: u32,
    limit: Duration,
) -> Result<Arc<dyn Session>, BackendError> {
    let path = KeyPath::format_version(namespace);
    let begun = Instant::now();
    let mut reason = BackendError::new(
        BackendErrorKind::Unavailable,
        "the service did not reply within the connect timeout",
    );

    let checked = timeout(limit, async {
        let mut backoff = Backoff::new(FIRST_RETRY_DELAY, MAX_RETRY_DELAY);
        loop {
            match read_or_create(&*session, &path, version).await {
                Err(error) if error.is_transient() => reason = error,
                checked => return checked,
            }
            sleep(backoff.next_delay()).await;
        }
    });

    match checked.await {
        Ok(Ok(())) => Ok(session),
        Ok(Err(error)) => {
            let time_left = limit.saturating_sub(begun.elapsed());
            let _ = timeout(time_left, session.close()).await;

            let remedy = match error.remedy() {
                Some(remedy) => remedy.to_owned(),
                None => format!("the user needs permission to read and create the register {path}"),
            };
            Err(error.with_remedy(BackendErrorKind::PermissionDenied, &remedy))
        }
        Err(_) => {
            let message = format!("checking {path}: {}", reason.message());
            Err(reason.reworded(BackendErrorKind::Unavailable, message))
        }
    }
}

/// Checks that [`Session::delete`] may delete `register`. Every backend calls this function before
/// deleting a register.
///
/// # Errors
/// Returns `Unsupported` for the register that stores the format version. Deleting that register
/// would let an incompatible build use the namespace alongside the sessions that are already
/// running.
pub fn check_deletable(register: &KeyPath) -> Result<(), BackendError> {
    if register.last_segment() != FORMAT_SEGMENT {
        return Ok(());
    }

    let message = format!("{register} stores the namespace's format version and cannot be deleted");
    Err(BackendError::new(BackendErrorKind::Unsupported, message))
}

async fn read_or_create(session: &dyn Session, path: &KeyPath, version: u32) -> Result<(), BackendError> {
    loop {
        if let Some(stored) = session.read(path).await? {
            return compare_format(path, &stored.value, version);
        }

        let value = format!("{version} {THIS_BUILD}").into();
        let write = RegisterWrite { value, if_version: Some(0), if_held: None };
        let outcome = session.write(path, write).await?;
        if let RegisterWriteOutcome::Written { .. } = outcome {
            return Ok(());
        }
    }
}

pub(crate) fn compare_format(path: &KeyPath, stored: &[u8], supported: u32) -> Result<(), BackendError> {
    let stored = &*String::from_utf8_lossy(stored);
    let (version, writer) = stored.split_once(' ').unwrap_or((stored, "an unknown build"));
    let writer = escape_text(writer).chars().take(MAX_WRITER_CHARS).collect::<String>();

    let (kind, message, remedy) = match version.parse::<u32>() {
        Ok(version) if version == supported => return Ok(()),
        Ok(version) => (
            BackendErrorKind::Unsupported,
            format!(
                "{path} has format {version}, written by {writer}, but {THIS_BUILD} supports only format {supported}"
            ),
            format!("all processes in this namespace must use a version that supports format {version}"),
        ),
        Err(_) => (
            BackendErrorKind::Corrupt,
            format!("{path} contains no format version"),
            "stop all processes in this namespace and delete this register".to_owned(),
        ),
    };

    Err(BackendError::new(kind, message).with_remedy(kind, &remedy))
}
