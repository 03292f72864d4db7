//! The errors that applications see.

use std::error::Error as StdError;
use std::sync::Arc;
use std::{fmt, io};

use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::loss::{Loss, LossReason};
use crate::util::escape::{escape_text, quoted};

/// The error type returned by the closure that you run as a [leader](crate::Election::lead) or in a
/// [partition](crate::group::Partition::run).
///
/// The `?` operator converts standard library errors, `anyhow` errors, leasehold errors and strings
/// into this type.
pub type BoxError = Box<dyn StdError + Send + Sync>;

/// The category of an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A call such as `try_lock` did not get the lock because a holder or waiter was ahead of it.
    /// Nothing is held, and your closure did not run. See [`OptionalExt`].
    ///
    /// This error does not prove that the service is reachable. If a call finds the lock busy and
    /// then times out waiting for it, you get `Busy` even if the service went down in the meantime.
    Busy,
    /// A compare-and-swap or other conditional operation found an unexpected version or value.
    /// Nothing was changed. See [`OptionalExt`].
    Conflict,
    /// The call timed out while waiting for a barrier, a latch or a job. See [`OptionalExt`].
    ///
    /// If the service never replied to the call, you get [`Unavailable`](ErrorKind::Unavailable)
    /// instead.
    TimedOut,
    /// The name is empty, exceeds 255 bytes, contains a control character or isn't a valid path in
    /// another client's layout. The error's source gives the reason.
    InvalidName,
    /// The URL or an option is invalid, or the service isn't set up as leasehold requires. For
    /// example, a database or Kubernetes namespace is missing, or a Redis server may lose data.
    InvalidConfig,
    /// An argument is invalid. For example, the number of permits or parties is zero, a lock name
    /// appears twice, or you passed a lock that is held through another coordinator.
    InvalidArgument,
    /// Other clients have configured the same latch with a different count, or the same barrier
    /// with a different number of parties. Pick a new name whenever the number changes.
    Mismatch,
    /// One of the other parties at a double barrier died or disappeared without leaving the
    /// barrier. Start a new round with the survivors.
    PeerLost,
    /// The object is still in use and was not deleted. You can't delete a barrier that is set, a
    /// latch whose count is above zero, a double barrier that has parties, an occurrence that is
    /// running, or a schedule that has live replicas.
    InUse,
    /// The schedule that you tried to pause, resume or run doesn't exist. Nothing was changed.
    /// A schedule is created by its first leader.
    NotFound,
    /// Your task was asked to stop, or the lock is no longer held. See
    /// [`Hold::check_stop`](crate::Hold::check_stop). Return this error from your closure.
    Stopped,
    /// While this [`SingleFlight`](crate::SingleFlight#failed-loads) call was waiting, two other
    /// attempts to load the value failed. The loader that you passed to this call did not run. A
    /// later call will try again.
    LoadFailed,
    /// The reply to a write was lost, so the write may or may not have been applied. Read the state
    /// to find out. You also get this error if a barrier or latch disappears while you are waiting
    /// for it, but never when acquiring a lock.
    ///
    /// If you get this error when releasing a lock, the service did not confirm the release in
    /// time. The release continues in the background, and the lock is freed no later than the end
    /// of the session.
    Indeterminate,
    /// No backend is registered for the URL's scheme.
    UnknownScheme,
    /// Another backend already uses this scheme.
    SchemeTaken,
    /// The backend for the URL's scheme was not compiled in. Enable its Cargo feature.
    FeatureNotEnabled,
    /// The service was unreachable, was at capacity or did not reply in time. The call had no
    /// effect, and nothing is held. Check that the service has a leader and free space, then retry.
    ///
    /// If you get this error from `shutdown`, a lock or a pending request outlived the grace
    /// period.
    Unavailable,
    /// The server's certificate was rejected: it is signed by an untrusted authority, is for
    /// another host, or has expired. No request was sent to the server. Check the `tls_ca` or
    /// `sslrootcert` option.
    Untrusted,
    /// The password or client certificate is wrong or missing, or the server rejected the TLS
    /// handshake without explanation. A password in a URL must be percent-encoded.
    Unauthenticated,
    /// The user does not have permission to perform the operation. With ZooKeeper's digest scheme,
    /// a wrong password also causes this error.
    PermissionDenied,
    /// The call would change data, but the coordinator is
    /// [read-only](crate::CoordinatorBuilder::read_only). Nothing was changed.
    ReadOnly,
    /// A value exceeds the service's size limit, or the session has reached its maximum number of
    /// locks. In the latter case, [open another coordinator](crate::Coordinator::to_builder).
    TooLarge,
    /// The lock is no longer held. [`Error::loss`] explains why.
    Lost,
    /// The coordinator is shut down or shutting down.
    Closed,
    /// The operation is not supported, either by the service or by the object that you called it
    /// on. Check the server's version and the backend's
    /// [capabilities](crate::backend::Capabilities).
    Unsupported,
    /// The service returned data that leasehold didn't write, or a typed register holds the wrong
    /// type. Only leasehold may write to its namespace. Other causes include a lagging PostgreSQL
    /// sequence, a damaged SQLite file and etcd's `CORRUPT` alarm.
    Corrupt,
    /// The driver, which sends all requests to the service, is not running: either its runtime has
    /// shut down or its thread could not be started. Any operation that needs the service can fail
    /// with this kind of error. Make sure that any custom runtime outlives the coordinator.
    DriverGone,
}

/// The error returned by leasehold operations.
///
/// Use [`Error::kind`] to decide how to handle an error. Errors also carry the names of the lock
/// and the backend, where known.
///
/// `Display` prints a single line that explains the failure. When a backend fails, you can usually
/// get the original error from [`std::error::Error::source`] and downcast it. If you print both
/// errors, some of the text may appear twice.
#[derive(Clone)]
pub struct Error(Box<Inner>);

/// Boxed, because the error would otherwise enlarge the result of every successful call.
#[derive(Clone)]
struct Inner {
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
        let detail = detail.into();
        Self(Box::new(Inner { kind, operation, detail, name: None, backend: None, loss: None, source: None }))
    }

    /// Wraps a backend error and maps its kind to an [`ErrorKind`].
    ///
    /// This method is part of the unstable [backend API](crate::backend#stability).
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

        let mut converted = Self::new(kind, operation, error.to_string());
        converted.0.source = Some(error);
        converted
    }

    /// Creates the error for an operation on a lock that is no longer held.
    pub fn lost(operation: &'static str, loss: impl Into<Loss>) -> Self {
        let loss = loss.into();
        let mut error = Self::new(ErrorKind::Lost, operation, loss.to_string());
        error.0.loss = Some(loss);
        error
    }

    /// Creates the error for an attempt that gave up because other contenders were ahead.
    pub(crate) fn busy(operation: &'static str) -> Self {
        Self::new(ErrorKind::Busy, operation, "the lock is busy")
    }

    /// Creates the error for work that was asked to stop.
    pub(crate) fn stop_requested() -> Self {
        Self::new(ErrorKind::Stopped, "work", "asked to stop")
    }

    /// Converts the error for a lock that is no longer held into a `Stopped` error.
    pub(crate) fn into_stopped(mut self) -> Self {
        self.0.kind = ErrorKind::Stopped;
        self.0.operation = "work";
        self.0.detail = format!("the lock is no longer held: {}", self.0.detail);
        self
    }

    /// Sets the lock name.
    #[must_use]
    pub fn with_name(mut self, name: impl Into<Arc<str>>) -> Self {
        self.0.name = Some(name.into());
        self
    }

    pub(crate) fn with_operation(mut self, operation: &'static str) -> Self {
        self.0.operation = operation;
        self
    }

    /// Prefixes the detail with the label of the failed member lock.
    pub(crate) fn with_member(mut self, label: &str) -> Self {
        self.0.detail = format!("member {}: {}", TruncatedName(label), self.0.detail);
        self
    }

    /// Sets the backend name.
    #[must_use]
    pub fn with_backend(mut self, backend: &'static str) -> Self {
        self.0.backend = Some(backend);
        self
    }

    /// Sets the underlying cause.
    #[must_use]
    pub fn with_source(mut self, source: impl StdError + Send + Sync + 'static) -> Self {
        self.0.source = Some(Arc::new(source));
        self
    }

    /// Returns the kind of the error.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns `true` if the fault may be transient, meaning that the kind is
    /// [`Unavailable`](ErrorKind::Unavailable) or [`Lost`](ErrorKind::Lost).
    ///
    /// It returns `false` for `Busy`, `Conflict` and `TimedOut`, which are normal outcomes rather
    /// than faults.
    ///
    /// A retryable error does not mean that nothing happened. After a `Lost` error, your code may
    /// already have done some or all of its work, so retry only if that work is safe to repeat.
    pub fn is_retryable(&self) -> bool {
        matches!(self.0.kind, ErrorKind::Unavailable | ErrorKind::Lost)
    }

    /// Returns the message without the operation, lock name and backend that `Display` adds.
    pub fn detail(&self) -> &str {
        &self.0.detail
    }

    /// Returns the suggested fix, if there is one.
    ///
    /// The same text appears at the end of [`Error::detail`], after a semicolon.
    pub fn remedy(&self) -> Option<&str> {
        match &self.0.loss {
            Some(loss) => loss.remedy(),
            None => self.backend_error()?.remedy(),
        }
    }

    /// Returns the kind of the backend error, or `None` if the error came from a recipe.
    pub(crate) fn backend_kind(&self) -> Option<BackendErrorKind> {
        self.backend_error().map(BackendError::kind)
    }

    fn backend_error(&self) -> Option<&BackendError> {
        self.0.source.as_deref()?.downcast_ref()
    }

    pub(crate) fn with_detail(mut self, detail: impl Into<String>) -> Self {
        self.0.detail = detail.into();
        self
    }

    /// Returns the lock name.
    pub fn name(&self) -> Option<&str> {
        self.0.name.as_deref()
    }

    /// Returns the backend name.
    pub fn backend(&self) -> Option<&'static str> {
        self.0.backend
    }

    /// Returns details of how the lock was lost.
    ///
    /// The details are available if the error's kind is [`ErrorKind::Lost`], or if your task was
    /// [stopped](ErrorKind::Stopped) because it lost the lock.
    pub fn loss(&self) -> Option<&Loss> {
        self.0.loss.as_ref()
    }

    /// Returns the reason for the [loss](Error::loss), if any.
    pub fn loss_reason(&self) -> Option<LossReason> {
        self.0.loss.as_ref().map(Loss::reason)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.operation)?;
        if let Some(name) = &self.0.name {
            write!(f, " {}", TruncatedName(name))?;
        }
        if let Some(backend) = self.0.backend {
            write!(f, " on {backend}")?;
        }
        write!(f, ": {}", escape_text(&self.0.detail))
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Error({:?}: {self}", self.0.kind)?;

        let mut source = self.source();
        while let Some(cause) = source {
            write!(f, ": {}", escape_text(&cause.to_string()))?;
            source = cause.source();
        }

        f.write_str(")")
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        // Skip a backend error, because its text is already in `detail`.
        let source = self.0.source.as_deref()?;
        match source.downcast_ref::<BackendError>() {
            Some(error) => error.source(),
            None => Some(source),
        }
    }
}

/// Lets you use `?` on leasehold errors in code that returns `io::Result`. The resulting error's
/// kind is always [`Other`](io::ErrorKind::Other), because many I/O loops would automatically retry
/// if it were `Interrupted` or `TimedOut`.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

/// An extension trait that turns a busy lock, a conflict or a timeout into `None`.
///
/// These outcomes are reported as errors so that code using `?` never carries on after failing to
/// take a lock or write a value. If you expect them, call [`optional`](OptionalExt::optional) or
/// match on the [kind](Error::kind). Don't use `.ok()` or `if let Ok(…)`, which would hide an
/// outage as well.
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
    /// Methods such as [`Once::try_run`](crate::Once::try_run) return your closure's `Result`
    /// nested inside their own. For those, write `.optional()?.transpose()?`. With `.optional()?`
    /// alone, your closure's error ends up inside an `Option`, and the compiler won't warn you if
    /// you ignore it.
    ///
    /// # Errors
    /// Errors of any other kind are returned unchanged.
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

/// A name, quoted and truncated for error messages.
struct TruncatedName<'a>(&'a str);

impl fmt::Display for TruncatedName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MAX_CHARS: usize = 80;

        match self.0.char_indices().nth(MAX_CHARS) {
            Some((end, _)) => write!(f, "{}…", quoted(&self.0[..end])),
            None => f.write_str(&quoted(self.0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_shows_the_operation_lock_backend_and_cause_once() {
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
    fn optional_maps_only_busy_conflict_and_timed_out_to_none() {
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
    fn display_and_debug_escape_the_detail_and_its_causes() {
        const RAW: &str = "a\x1b[2J\u{202e}b";
        let kind = BackendErrorKind::Unavailable;
        let backend = BackendError::new(kind, RAW).with_remedy(kind, RAW).with_source(RAW);
        let own = Error::new(ErrorKind::Corrupt, "read", RAW).with_source(io::Error::other(RAW));

        for line in [format!("{backend}"), format!("{backend:?}"), format!("{own}"), format!("{own:?}")] {
            assert!(line.is_ascii() && line.contains(r"a\u{1b}[2J\u{202e}b"), "{line:?}");
        }
    }

    #[test]
    fn display_escapes_and_truncates_the_lock_name() {
        let error = Error::new(ErrorKind::InvalidName, "lock", "bad")
            .with_name("a\nb".to_string() + &"x".repeat(10_000));
        let line = error.to_string();
        assert!(!line.contains('\n') && line.len() < 120, "{line}");
    }
}
