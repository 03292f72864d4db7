//! What a backend's operation can fail with.

use std::error::Error as StdError;
use std::fmt;

/// How an operation of a backend failed, and so what the engine may do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum BackendErrorKind {
    /// The service was not reached, or refused before doing anything: certainly not applied, worth another try.
    Unavailable,
    /// The request may have been applied, or may still be applied later: its reply was lost.
    Indeterminate,
    /// The session is over.
    SessionLost,
    /// The attempt was withdrawn before; its enqueue has not been and will not be applied.
    Withdrawn,
    /// The attempt has no entry (any more).
    NoEntry,
    /// The server could not prove to be the one that was meant: by its certificate.
    Untrusted,
    /// The service does not accept who we are.
    Unauthenticated,
    /// The service does not allow it to us.
    PermissionDenied,
    /// A value is larger than the service takes, the service is full, or the session has as many entries as it can have.
    TooLarge,
    /// The configuration cannot work: no such host name syntax, a TTL that the service refuses.
    InvalidConfig,
    /// The service answered something that breaks its protocol, or holds data that is not of our making.
    Corrupt,
    /// The service cannot do this; see the backend's capabilities.
    Unsupported,
}

/// What a request does at the service, and so what a lost reply means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Idempotency {
    /// It changes nothing.
    ReadOnly,
    /// It changes something, and its caller repeats it until there is an answer.
    Idempotent,
    /// It changes something, and is not repeated unless it certainly was not applied.
    AtMostOnce,
}

impl Idempotency {
    /// Returns the kind of error of a request without an answer.
    pub fn no_response_kind(self) -> BackendErrorKind {
        match self {
            Idempotency::ReadOnly => BackendErrorKind::Unavailable,
            Idempotency::Idempotent | Idempotency::AtMostOnce => BackendErrorKind::Indeterminate,
        }
    }
}

/// The failure of a backend's operation.
///
/// Every client error is mapped explicitly; what cannot be told apart from "applied" is
/// [`BackendErrorKind::Indeterminate`], never [`BackendErrorKind::Unavailable`].
pub struct BackendError {
    kind: BackendErrorKind,
    message: String,
    remedy: Option<String>,
    source: Option<Box<dyn StdError + Send + Sync>>,
}

/// What systems and client crates say of a service that is not reached, and what helps.
const CONNECT_REMEDIES: [(&str, &str); 7] = [
    ("failed to lookup address", "see how the host is spelt, and whether the DNS knows it"),
    ("tls handshake eof", NO_TLS_REMEDY),
    ("ended before it was secured", NO_TLS_REMEDY),
    ("does not speak TLS", NO_TLS_REMEDY),
    // What answers does not speak HTTP/2.
    ("frame with invalid size", WRONG_PROTOCOL_REMEDY),
    ("broken pipe", WRONG_PROTOCOL_REMEDY),
    ("Connection reset by peer", WRONG_PROTOCOL_REMEDY),
];
const NO_TLS_REMEDY: &str = "see whether this port uses TLS, and whether the server takes more connections; without TLS the scheme of the URL has no s at its end";
const WRONG_PROTOCOL_REMEDY: &str =
    "see which program answers at this port; with TLS the scheme of the URL has an s at its end";

impl BackendError {
    /// An error that says what was tried and what went wrong. Secrets never belong into `message`.
    pub fn new(kind: BackendErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), remedy: None, source: None }
    }

    /// The error of an operation on a session that has ended.
    pub fn session_ended(operation: &str) -> Self {
        Self::new(BackendErrorKind::SessionLost, format!("{operation}: the session has ended"))
    }

    /// Refuses a value that has more than `max_bytes` bytes.
    ///
    /// # Errors
    /// [`TooLarge`](BackendErrorKind::TooLarge).
    pub fn check_size(operation: &str, value: &[u8], max_bytes: usize) -> Result<(), Self> {
        if value.len() <= max_bytes {
            return Ok(());
        }
        let message = format!("{operation}: a value of {} bytes; the service takes {max_bytes}", value.len());
        Err(Self::new(BackendErrorKind::TooLarge, message))
    }

    /// The same with the client's error behind it.
    #[must_use]
    pub fn with_source(mut self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        self.source = Some(source.into());
        self
    }

    /// Adds what helps, if the error is of this kind. It stands behind the message.
    #[must_use]
    pub fn with_remedy(mut self, kind: BackendErrorKind, remedy: &str) -> Self {
        if self.kind == kind && !remedy.is_empty() {
            self.remedy = Some(remedy.to_owned());
        }
        self
    }

    /// Adds what helps against a service that is not reached, by the words of systems and client crates, if nothing is known that helps.
    #[must_use]
    pub(crate) fn with_connect_remedy(mut self) -> Self {
        let known = CONNECT_REMEDIES.iter().find(|(words, _)| self.message.contains(words));
        self.remedy = self.remedy.or_else(|| known.map(|(_, remedy)| (*remedy).to_owned()));
        self
    }

    /// Returns what went wrong, without what helps.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// The same kind and message, for another one who waits for the same. The client's error stays with the first.
    #[must_use]
    pub fn duplicate(&self) -> Self {
        Self { remedy: self.remedy.clone(), ..Self::new(self.kind, self.message.clone()) }
    }

    /// Returns what helps, where the backend knows it.
    pub fn remedy(&self) -> Option<&str> {
        self.remedy.as_deref()
    }

    /// How it failed.
    pub fn kind(&self) -> BackendErrorKind {
        self.kind
    }

    /// Whether the same request may succeed later on the same session.
    pub fn is_transient(&self) -> bool {
        matches!(self.kind, BackendErrorKind::Unavailable | BackendErrorKind::Indeterminate)
    }
}

impl fmt::Display for BackendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        self.remedy.iter().try_for_each(|remedy| write!(f, "; {remedy}"))
    }
}

impl fmt::Debug for BackendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BackendError({:?}: {self}", self.kind)?;
        if let Some(source) = &self.source {
            write!(f, ": {source}")?;
        }
        f.write_str(")")
    }
}

impl StdError for BackendError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.source.as_deref().map(|source| source as _)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Redis at `maxclients` resets the connection during the handshake.
    #[test]
    fn a_reset_during_the_tls_handshake_names_the_connection_limit() {
        let message = "the connection ended before it was secured: Connection reset by peer";
        let error = BackendError::new(BackendErrorKind::Unavailable, message).with_connect_remedy();
        assert!(error.remedy.unwrap().contains("more connections"));
    }
}
