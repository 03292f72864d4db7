//! The errors that applications see.

use std::error::Error as StdError;
use std::sync::Arc;
use std::{fmt, io};

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::loss::{Loss, LossReason};

/// The error of the work of a [leader](crate::Election::lead) or of a
/// [partition](crate::group::Partition::run).
///
/// `?` converts any error of the standard library, of `anyhow` and of leasehold, and any text.
pub type BoxError = Box<dyn StdError + Send + Sync>;

/// The category of an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A try did not get the lock, because a holder or a waiter was ahead. The call holds nothing,
    /// and its work did not run. See [`OptionalExt`].
    ///
    /// A wait that has seen the lock busy ends with this kind even if an outage began later. So the
    /// kind does not prove that the service is reachable.
    Busy,
    /// A comparison has failed: the stored version or value is not the expected one. Nothing was
    /// changed. See [`OptionalExt`].
    Conflict,
    /// A wait for a barrier, a latch or a job has reached its timeout. See [`OptionalExt`].
    ///
    /// A service that did not reply to the wait at all gives
    /// [`Unavailable`](ErrorKind::Unavailable).
    TimedOut,
    /// The name is invalid. The error's source gives the reason.
    InvalidName,
    /// The URL or an option is invalid.
    InvalidConfig,
    /// An argument is invalid: zero permits, zero parties, a duplicate lock name, or a hold from
    /// another coordinator.
    InvalidArgument,
    /// Other clients use the name with a different latch count or number of parties.
    Mismatch,
    /// A required peer is gone: a party of a barrier died.
    PeerLost,
    /// The object cannot be deleted now: a barrier is set, a latch is above zero, a double barrier
    /// has parties, an occurrence is running, or a schedule has replicas. Nothing was deleted.
    InUse,
    /// There is no schedule to pause, resume or run. Nothing was changed.
    NotFound,
    /// The work was asked to stop, or its hold has ended. See
    /// [`Hold::check_stop`](crate::Hold::check_stop).
    Stopped,
    /// Two loads of a [`SingleFlight`](crate::SingleFlight#failed-loads) failed while the call was
    /// waiting. The call's own load did not run.
    LoadFailed,
    /// The reply to a write was lost, so the write may or may not have been applied. A recipe's
    /// acquisition never fails with this kind.
    ///
    /// For a release: the service did not confirm in time. The release continues in the background.
    /// At the latest, the lock is free when the session ends.
    Indeterminate,
    /// No backend has the URL's scheme.
    UnknownScheme,
    /// Two backends would have the same scheme.
    SchemeTaken,
    /// The backend of the URL's scheme was not compiled in.
    FeatureNotEnabled,
    /// The service was unreachable, is full, or did not reply in time. The call had no effect and
    /// holds nothing.
    ///
    /// For a shutdown: a lock was still held at the end of the grace period.
    Unavailable,
    /// The server's certificate was rejected: it is signed by an untrusted authority, is for
    /// another host, or has expired. No request was sent to the server.
    Untrusted,
    /// The service does not accept the credentials.
    Unauthenticated,
    /// The service denies this user the operation.
    PermissionDenied,
    /// The call would change data, but the coordinator is
    /// [read-only](crate::CoordinatorBuilder::read_only). Nothing was changed.
    ReadOnly,
    /// A value exceeds the service's size limit, or the session has reached its maximum number of
    /// locks.
    TooLarge,
    /// The lock is no longer held.
    Lost,
    /// The coordinator is shut down or shutting down.
    Closed,
    /// The service, or the target of the call, does not support the operation.
    Unsupported,
    /// The service returned invalid data.
    Corrupt,
    /// The driver's runtime has shut down, or the driver thread could not be started. Any operation
    /// that needs the service can fail with this kind.
    DriverGone,
}

/// The error of a failed operation, with its kind, lock name and backend.
///
/// `Display` prints a single line that explains the failure. When a backend fails, the original
/// error is usually available through [`std::error::Error::source`] so that you can downcast it,
/// and its text may repeat part of that line.
#[derive(Clone)]
pub struct Error {
    kind: ErrorKind,
    operation: &'static str,
    detail: String,
    name: Option<Arc<str>>,
    backend: Option<&'static str>,
    loss: Option<Loss>,
    source: Option<Arc<dyn StdError + Send + Sync>>,
}

impl Error {
    /// Creates an error for an operation such as `connect`.
    pub fn new(kind: ErrorKind, operation: &'static str, detail: impl Into<String>) -> Self {
        Self { kind, operation, detail: detail.into(), name: None, backend: None, loss: None, source: None }
    }

    /// Wraps a backend error and maps its kind to an [`ErrorKind`].
    ///
    /// Belongs to the unstable [API for backends](crate::backend#stability).
    pub fn from_backend(operation: &'static str, error: Arc<BackendError>) -> Self {
        let kind = match error.kind() {
            BackendErrorKind::Unavailable => ErrorKind::Unavailable,
            // The engine resolves lost replies for entries, but not always for register writes.
            BackendErrorKind::Indeterminate => ErrorKind::Indeterminate,
            BackendErrorKind::SessionLost | BackendErrorKind::Withdrawn | BackendErrorKind::NoEntry => {
                ErrorKind::Lost
            }
            BackendErrorKind::Untrusted => ErrorKind::Untrusted,
            BackendErrorKind::Unauthenticated => ErrorKind::Unauthenticated,
            BackendErrorKind::PermissionDenied => ErrorKind::PermissionDenied,
            BackendErrorKind::ReadOnly => ErrorKind::ReadOnly,
            BackendErrorKind::TooLarge | BackendErrorKind::SessionFull => ErrorKind::TooLarge,
            BackendErrorKind::InvalidConfig => ErrorKind::InvalidConfig,
            BackendErrorKind::Corrupt => ErrorKind::Corrupt,
            BackendErrorKind::Unsupported => ErrorKind::Unsupported,
        };

        let detail = error.to_string();
        Self { source: Some(error), ..Self::new(kind, operation, detail) }
    }

    /// Creates the error for an operation on a lock that is no longer held.
    pub fn lost(operation: &'static str, loss: impl Into<Loss>) -> Self {
        let loss = loss.into();
        let error = Self::new(ErrorKind::Lost, operation, loss.to_string());
        Self { loss: Some(loss), ..error }
    }

    /// Creates the error for a try that contenders were ahead of.
    pub(crate) fn busy(operation: &'static str) -> Self {
        Self::new(ErrorKind::Busy, operation, "the lock is busy")
    }

    /// Creates the error for work that was asked to stop.
    pub(crate) fn stop_requested() -> Self {
        Self::new(ErrorKind::Stopped, "work", "asked to stop")
    }

    /// Turns the error of an ended hold into the error for its work.
    pub(crate) fn into_stopped(self) -> Self {
        let detail = format!("the lock is no longer held: {}", self.detail);
        Self { kind: ErrorKind::Stopped, operation: "work", detail, ..self }
    }

    /// Sets the lock name.
    #[must_use]
    pub fn with_name(mut self, name: impl Into<Arc<str>>) -> Self {
        self.name = Some(name.into());
        self
    }

    pub(crate) fn with_operation(mut self, operation: &'static str) -> Self {
        self.operation = operation;
        self
    }

    /// Prefixes the detail with the label of the failed member lock.
    pub(crate) fn with_member(mut self, label: &str) -> Self {
        self.detail = format!("member {:?}: {}", TruncatedName(label), self.detail);
        self
    }

    /// Sets the backend name.
    #[must_use]
    pub fn with_backend(mut self, backend: &'static str) -> Self {
        self.backend = Some(backend);
        self
    }

    /// Sets the underlying cause.
    #[must_use]
    pub fn with_source(mut self, source: impl StdError + Send + Sync + 'static) -> Self {
        self.source = Some(Arc::new(source));
        self
    }

    /// Returns the kind of the error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns `true` after a fault that may pass: the kind is
    /// [`Unavailable`](ErrorKind::Unavailable) or [`Lost`](ErrorKind::Lost).
    ///
    /// `Busy`, `Conflict` and `TimedOut` are answers and no faults, so they give `false`.
    ///
    /// A retryable error does not mean that nothing happened. After `Lost`, your work may have run
    /// partly or even completely, so retry it only if it is safe to repeat.
    pub fn is_retryable(&self) -> bool {
        matches!(self.kind, ErrorKind::Unavailable | ErrorKind::Lost)
    }

    /// Returns the message without the operation, lock name and backend that `Display` adds.
    pub fn detail(&self) -> &str {
        &self.detail
    }

    /// Returns the advice, if any. The advice also ends [`Error::detail`], after a semicolon.
    pub fn remedy(&self) -> Option<&str> {
        match &self.loss {
            Some(loss) => loss.remedy(),
            None => self.backend_error()?.remedy(),
        }
    }

    /// Returns the kind of the backend's error, or `None` if a recipe has caused the error.
    pub(crate) fn backend_kind(&self) -> Option<BackendErrorKind> {
        self.backend_error().map(BackendError::kind)
    }

    fn backend_error(&self) -> Option<&BackendError> {
        self.source.as_deref()?.downcast_ref()
    }

    pub(crate) fn with_detail(mut self, detail: impl Into<String>) -> Self {
        self.detail = detail.into();
        self
    }

    /// Returns the lock name.
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    /// Returns the backend name.
    pub fn backend(&self) -> Option<&'static str> {
        self.backend
    }

    /// Returns the loss with its cause, if the kind is [`ErrorKind::Lost`], or if a loss has
    /// [stopped](ErrorKind::Stopped) the work.
    pub fn loss(&self) -> Option<&Loss> {
        self.loss.as_ref()
    }

    /// Returns the reason of the [loss](Error::loss).
    pub fn loss_reason(&self) -> Option<LossReason> {
        self.loss.as_ref().map(Loss::reason)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.operation)?;
        if let Some(name) = &self.name {
            write!(f, " {:?}", TruncatedName(name))?;
        }
        if let Some(backend) = self.backend {
            write!(f, " on {backend}")?;
        }
        write!(f, ": {}", self.detail)
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Error({:?}: {self}", self.kind)?;

        let mut source = self.source();
        while let Some(cause) = source {
            write!(f, ": {cause}")?;
            source = cause.source();
        }

        f.write_str(")")
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        // Skip a backend error, because its text is already in `detail`.
        let source = self.source.as_deref()?;
        match source.downcast_ref::<BackendError>() {
            Some(error) => error.source(),
            None => Some(source),
        }
    }
}

/// Lets work with an I/O error use `?` on the errors of leasehold. The kind is always
/// [`Other`](io::ErrorKind::Other), because many loops retry after `Interrupted` or `TimedOut`.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

/// An adapter for callers that expect a busy lock, a conflict or the end of a timeout.
///
/// These outcomes are errors, so that `?` never continues without the lock or the write. To handle
/// them, call [`optional`](OptionalExt::optional) or match on the [kind](Error::kind). Do not use
/// `.ok()` or `if let Ok(…)`, which would also hide an outage.
///
/// ```
/// # extern crate leasehold_core as leasehold;
/// use leasehold::OptionalExt;
///
/// # async fn example(mutex: leasehold::Mutex) -> Result<(), leasehold::Error> {
/// match mutex.try_lock().await.optional()? {
///     Some(guard) => guard.with(async |_held| println!("compacting")).await?,
///     None => println!("another process is compacting"),
/// }
/// # Ok(()) }
/// ```
pub trait OptionalExt<T> {
    /// Converts [`Busy`](ErrorKind::Busy), [`Conflict`](ErrorKind::Conflict) and
    /// [`TimedOut`](ErrorKind::TimedOut) into `Ok(None)`, and a value into `Ok(Some(value))`.
    ///
    /// On a nested result, such as that of [`Once::try_run`](crate::Once::try_run), write
    /// `.optional()?.transpose()?`. With `.optional()?` alone, your closure's error ends up inside
    /// an `Option`, which can be discarded without a compiler warning.
    ///
    /// # Errors
    /// An error of any further kind, unchanged.
    fn optional(self) -> Result<Option<T>, Error>;
}

impl<T> OptionalExt<T> for Result<T, Error> {
    fn optional(self) -> Result<Option<T>, Error> {
        match self {
            Ok(value) => Ok(Some(value)),
            Err(error) => match error.kind() {
                ErrorKind::Busy | ErrorKind::Conflict | ErrorKind::TimedOut => Ok(None),
                _ => Err(error),
            },
        }
    }
}

/// A name, truncated for error messages.
struct TruncatedName<'a>(&'a str);

impl fmt::Debug for TruncatedName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MAX_CHARS: usize = 80;

        match self.0.char_indices().nth(MAX_CHARS) {
            Some((end, _)) => write!(f, "{:?}…", &self.0[..end]),
            None => fmt::Debug::fmt(self.0, f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_names_operation_lock_backend_and_cause_once() {
        let client = std::io::Error::other("connection refused");
        let backend = BackendError::new(BackendErrorKind::Unavailable, "no answer from 127.0.0.1:1")
            .with_source(client);
        let error = Error::from_backend("lock", Arc::new(backend)).with_name("users").with_backend("etcd");

        assert_eq!(error.to_string(), "lock \"users\" on etcd: no answer from 127.0.0.1:1");
        assert_eq!(error.source().unwrap().to_string(), "connection refused");
        assert!(error.is_retryable() && error.kind() == ErrorKind::Unavailable);
        assert_eq!((error.name(), error.backend()), (Some("users"), Some("etcd")));
    }

    #[test]
    fn optional_hides_only_the_three_answers_of_the_outer_error() {
        let failed = |kind| Err::<(), _>(Error::new(kind, "call", "failed"));

        for kind in [ErrorKind::Busy, ErrorKind::Conflict, ErrorKind::TimedOut] {
            assert_eq!(failed(kind).optional().unwrap(), None);

            let of_work = Ok(failed(kind)).optional().unwrap().unwrap();
            assert_eq!(of_work.unwrap_err().kind(), kind);
        }
        for kind in [
            ErrorKind::Unavailable,
            ErrorKind::Indeterminate,
            ErrorKind::Lost,
            ErrorKind::InUse,
            ErrorKind::Closed,
        ] {
            assert_eq!(failed(kind).optional().unwrap_err().kind(), kind);
        }
    }

    #[test]
    fn a_name_cannot_break_the_line_or_flood_it() {
        let error = Error::new(ErrorKind::InvalidName, "lock", "bad")
            .with_name("a\nb".to_string() + &"x".repeat(10_000));
        let line = error.to_string();
        assert!(!line.contains('\n') && line.len() < 120, "{line}");
    }
}
