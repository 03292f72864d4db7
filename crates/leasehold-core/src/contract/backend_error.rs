//! The errors of backend operations.

use std::error::Error as StdError;
use std::fmt;

/// The category of a [`BackendError`], which determines how the engine continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum BackendErrorKind {
    /// The service was unreachable, is full, or rejected the request early. The request was
    /// certainly not applied and can be retried.
    Unavailable,
    /// The reply was lost. The request may have been applied, or may still be applied later.
    Indeterminate,
    /// The session has ended.
    SessionLost,
    /// The attempt was already withdrawn. This enqueue was not applied and never will be.
    Withdrawn,
    /// The attempt has no entry.
    NoEntry,
    /// The server's certificate was rejected.
    Untrusted,
    /// The service does not accept the credentials.
    Unauthenticated,
    /// The service denies this user the operation.
    PermissionDenied,
    /// The connection is [read-only](crate::backend::read_only). The request was not sent.
    ReadOnly,
    /// A value exceeds the service's size limit.
    TooLarge,
    /// The session has reached its maximum number of entries. A withdrawal makes room.
    SessionFull,
    /// The configuration is invalid, such as a malformed host name or a TTL the service rejects.
    InvalidConfig,
    /// The service violated its protocol, or stores data that leasehold did not write.
    Corrupt,
    /// The service does not support the operation. See the backend's capabilities.
    Unsupported,
}

/// The effect of a request, which determines how to handle a lost reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Idempotency {
    /// The request changes nothing.
    ReadOnly,
    /// The request changes data. The caller repeats it until a reply arrives.
    Idempotent,
    /// The request changes data. It is repeated only if it was certainly not applied.
    AtMostOnce,
}

impl Idempotency {
    /// Returns the error kind for a request without a reply.
    pub fn no_response_kind(self) -> BackendErrorKind {
        match self {
            Idempotency::ReadOnly => BackendErrorKind::Unavailable,
            Idempotency::Idempotent | Idempotency::AtMostOnce => BackendErrorKind::Indeterminate,
        }
    }
}

/// The failure of a backend's operation.
///
/// A backend maps every client error explicitly. If the request may have been applied, the kind is
/// [`BackendErrorKind::Indeterminate`], never [`BackendErrorKind::Unavailable`].
///
/// `Display` prints one line of at most 300 characters. It omits the middle of a longer message,
/// such as a long list of hosts, but never a part of the advice. `Debug` omits nothing.
pub struct BackendError {
    kind: BackendErrorKind,
    message: String,
    remedy: Option<String>,
    source: Option<Box<dyn StdError + Send + Sync>>,
}

/// The maximum length of an error's line, in characters.
const MAX_LINE_CHARS: usize = 300;

/// The characters that remain of a message, even beside very long advice.
const MIN_MESSAGE_CHARS: usize = 100;

/// Fragments of connection errors from operating systems and client crates, with their remedies.
const CONNECT_REMEDIES: [(&str, &str); 7] = [
    ("failed to lookup address", "check the spelling of the host name and its DNS record"),
    ("tls handshake eof", NO_TLS_REMEDY),
    ("ended before it was secured", NO_TLS_REMEDY),
    ("does not speak TLS", NO_TLS_REMEDY),
    // The peer does not speak HTTP/2.
    ("frame with invalid size", WRONG_PROTOCOL_REMEDY),
    ("broken pipe", WRONG_PROTOCOL_REMEDY),
    ("Connection reset by peer", WRONG_PROTOCOL_REMEDY),
];
const NO_TLS_REMEDY: &str = "check whether this port uses TLS and the server accepts more connections; \
    to connect without TLS, omit the final s from the URL's scheme";
const WRONG_PROTOCOL_REMEDY: &str =
    "check which program is listening on this port; for TLS, append an s to the URL's scheme";

impl BackendError {
    /// Creates an error. `message` names the operation and the failure, and must contain no secret.
    pub fn new(kind: BackendErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), remedy: None, source: None }
    }

    /// Creates the error for an operation on an ended session.
    pub fn session_ended(operation: &str) -> Self {
        Self::new(BackendErrorKind::SessionLost, format!("{operation}: the session has ended"))
    }

    /// Creates the error for a change through a read-only connection.
    pub fn read_only(operation: &str) -> Self {
        let kind = BackendErrorKind::ReadOnly;
        Self::new(kind, format!("{operation}: the connection is read-only"))
            .with_remedy(kind, "connect without the read_only option")
    }

    /// Checks that `value` has at most `max_bytes` bytes.
    ///
    /// # Errors
    /// [`TooLarge`](BackendErrorKind::TooLarge).
    pub fn check_size(operation: &str, value: &[u8], max_bytes: usize) -> Result<(), Self> {
        if value.len() <= max_bytes {
            return Ok(());
        }

        let message = format!(
            "{operation}: a value of {} bytes exceeds the service's limit of {max_bytes}",
            value.len()
        );
        Err(Self::new(BackendErrorKind::TooLarge, message))
    }

    /// Sets the underlying client error.
    #[must_use]
    pub fn with_source(mut self, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        self.source = Some(source.into());
        self
    }

    /// Sets the advice shown after the message, if the error has the given kind.
    #[must_use]
    pub fn with_remedy(mut self, kind: BackendErrorKind, remedy: &str) -> Self {
        if self.kind == kind && !remedy.is_empty() {
            self.remedy = Some(remedy.to_owned());
        }
        self
    }

    /// Adds advice for a known connection error, unless the error already has advice.
    #[must_use]
    pub(crate) fn with_connect_remedy(mut self) -> Self {
        let known = CONNECT_REMEDIES.iter().find(|(words, _)| self.message.contains(words));
        if self.remedy.is_none() {
            self.remedy = known.map(|(_, remedy)| (*remedy).to_owned());
        }
        self
    }

    /// Changes the kind to `Unavailable`, for a request that was certainly not applied.
    #[must_use]
    pub(crate) fn into_unavailable(self) -> Self {
        Self { kind: BackendErrorKind::Unavailable, ..self }
    }

    /// Returns the whole message, without the advice.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns a copy without the source, to report the same failure to several waiters.
    #[must_use]
    pub fn duplicate(&self) -> Self {
        self.reworded(self.kind, &self.message)
    }

    /// Returns an error with the same advice, but another kind and message, and no source.
    #[must_use]
    pub fn reworded(&self, kind: BackendErrorKind, message: impl Into<String>) -> Self {
        Self { remedy: self.remedy.clone(), ..Self::new(kind, message) }
    }

    /// Returns the backend's advice, if any.
    pub fn remedy(&self) -> Option<&str> {
        self.remedy.as_deref()
    }

    /// Returns the text that follows the message.
    fn advice(&self) -> String {
        match &self.remedy {
            Some(remedy) => format!("; {remedy}"),
            None => String::new(),
        }
    }

    /// Returns the kind of the error.
    pub fn kind(&self) -> BackendErrorKind {
        self.kind
    }

    /// Returns `true` if the same request may succeed later on the same session.
    pub fn is_transient(&self) -> bool {
        matches!(self.kind, BackendErrorKind::Unavailable | BackendErrorKind::Indeterminate)
    }
}

impl fmt::Display for BackendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let advice = self.advice();
        let room = MAX_LINE_CHARS.saturating_sub(advice.chars().count()).max(MIN_MESSAGE_CHARS);
        let message = shorten(&self.message, room).replace(char::is_control, " ");
        write!(f, "{message}{advice}")
    }
}

/// Returns at most `limit` characters of `text`. Keeps whole words at the start, which names the
/// operation, and at the end, which names the cause.
fn shorten(text: &str, limit: usize) -> String {
    const GAP: &str = " … ";
    const SEPARATORS: [char; 2] = [' ', ','];

    let starts: Vec<usize> = text.char_indices().map(|(start, _)| start).collect();
    if starts.len() <= limit {
        return text.to_owned();
    }

    let half = (limit - GAP.chars().count()) / 2;
    let head = &text[..starts[half]];
    let tail = &text[starts[starts.len() - half]..];

    let head = head.rsplit_once(SEPARATORS).map_or(head, |(words, _)| words);
    let tail = tail.split_once(SEPARATORS).map_or(tail, |(_, words)| words);
    format!("{}{GAP}{}", head.trim_end(), tail.trim_start())
}

impl fmt::Debug for BackendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BackendError({:?}: {}{}", self.kind, self.message, self.advice())?;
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

    #[test]
    fn a_long_message_keeps_its_operation_cause_and_remedy_in_one_short_line() {
        let kind = BackendErrorKind::Unavailable;
        for middle in [["größe.example:2379"; 50].join(","), "ä".repeat(1000), "a\nb\r".repeat(100)] {
            let error = BackendError::new(kind, format!("write: at {middle}: no space"))
                .with_remedy(kind, "free space");
            let line = error.to_string();

            assert!(line.starts_with("write: at") && line.ends_with("no space; free space"), "{line}");
            assert!(line.chars().count() <= MAX_LINE_CHARS && !line.contains(char::is_control), "{line}");
            assert!(format!("{error:?}").contains(&middle));
        }

        let longest = "a".repeat(MAX_LINE_CHARS);
        assert_eq!(BackendError::new(kind, &longest).to_string(), longest);
    }

    /// Redis at `maxclients` resets the connection during the handshake.
    #[test]
    fn a_reset_during_the_tls_handshake_names_the_connection_limit() {
        let message = "the connection ended before it was secured: Connection reset by peer";
        let error = BackendError::new(BackendErrorKind::Unavailable, message).with_connect_remedy();
        assert!(error.remedy.unwrap().contains("more connections"));
    }
}
