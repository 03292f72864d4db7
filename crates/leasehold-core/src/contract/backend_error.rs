//! Errors returned by backends.

use std::error::Error as StdError;
use std::fmt;

use crate::util::escape::escape_text;

/// The category of a [`BackendError`], which determines what the engine does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum BackendErrorKind {
    /// The service was unreachable, was at capacity or rejected the request before processing it.
    /// The request was definitely not applied and can be retried.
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
    /// The service rejected the credentials.
    Unauthenticated,
    /// The user does not have permission to perform the operation.
    PermissionDenied,
    /// The connection is [read-only](crate::backend::read_only). The request was not sent.
    ReadOnly,
    /// A value exceeds the service's size limit.
    TooLarge,
    /// The session has reached its maximum number of entries. Withdrawing one makes room for
    /// another.
    SessionFull,
    /// The configuration is invalid, for example because a host name is malformed or the service
    /// rejects the TTL.
    InvalidConfig,
    /// The service violated its protocol, or it contains data that leasehold did not write.
    Corrupt,
    /// The service does not support the operation. See the backend's capabilities.
    Unsupported,
}

/// The effect of a request, which determines how to handle a lost reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Idempotency {
    /// The request is safe to repeat, and the caller doesn't need to know whether it was applied.
    ///
    /// Besides reads, this covers housekeeping writes, such as creating a schema, opening or
    /// renewing a session, and removing expired entries.
    ReadOnly,
    /// The request changes data, and the caller retries it until a reply arrives.
    Idempotent,
    /// The request changes data and is only retried if it was definitely not applied.
    AtMostOnce,
}

impl Idempotency {
    /// Returns the error kind to report when a request gets no reply.
    pub fn no_response_kind(self) -> BackendErrorKind {
        match self {
            Idempotency::ReadOnly => BackendErrorKind::Unavailable,
            Idempotency::Idempotent | Idempotency::AtMostOnce => BackendErrorKind::Indeterminate,
        }
    }
}

/// The error returned by a backend operation.
///
/// A backend must map each of its client library's errors explicitly to a [`BackendErrorKind`]. If
/// the request may have been applied, use [`BackendErrorKind::Indeterminate`], never
/// [`BackendErrorKind::Unavailable`].
///
/// `Display` prints one line of at most 300 characters. A longer message, such as one that lists
/// many hosts, is shortened in the middle, but the suggested fix is always kept intact. `Debug`
/// prints everything.
pub struct BackendError(Box<Inner>);

/// Boxed, because the error would otherwise enlarge the result of every successful request.
struct Inner {
    kind: BackendErrorKind,
    message: String,
    remedy: Option<String>,
    source: Option<Box<dyn StdError + Send + Sync>>,
}

/// The maximum length of an error's `Display` output, in characters.
const MAX_LINE_CHARS: usize = 300;

/// The number of characters reserved for the message, no matter how long the suggested fix is.
const MIN_MESSAGE_CHARS: usize = 100;

/// Substrings to look for in connection errors from the operating system or a client crate, each
/// paired with a suggested fix.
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
    to connect without TLS, which exposes any password, omit the final s from the URL's scheme";
const WRONG_PROTOCOL_REMEDY: &str =
    "check which program is listening on this port; for TLS, append an s to the URL's scheme";

impl BackendError {
    /// Creates an error. `message` should say which operation failed and why, and must not contain
    /// secrets.
    pub fn new(kind: BackendErrorKind, message: impl Into<String>) -> Self {
        Self(Box::new(Inner { kind, message: message.into(), remedy: None, source: None }))
    }

    /// Creates the error for an operation on a session that has ended.
    pub fn session_ended(operation: &str) -> Self {
        Self::new(BackendErrorKind::SessionLost, format!("{operation}: the session has ended"))
    }

    /// Creates the error for an attempt to write through a read-only connection.
    pub fn read_only(operation: &str) -> Self {
        let kind = BackendErrorKind::ReadOnly;
        Self::new(kind, format!("{operation}: the connection is read-only"))
            .with_remedy(kind, "connect without the read_only option")
    }

    /// Checks that `value` is at most `max_bytes` bytes long.
    ///
    /// # Errors
    /// Returns [`TooLarge`](BackendErrorKind::TooLarge) if `value` exceeds that limit.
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
        self.0.source = Some(source.into());
        self
    }

    /// Sets the suggested fix if the error is of the given kind. The fix is shown after the
    /// message.
    #[must_use]
    pub fn with_remedy(mut self, kind: BackendErrorKind, remedy: &str) -> Self {
        if self.0.kind == kind && !remedy.is_empty() {
            self.0.remedy = Some(remedy.to_owned());
        }
        self
    }

    /// Attaches a suggested fix to a known connection error, unless the error already has one.
    #[must_use]
    pub(crate) fn with_connect_remedy(mut self) -> Self {
        let known = CONNECT_REMEDIES.iter().find(|(words, _)| self.0.message.contains(words));
        if self.0.remedy.is_none() {
            self.0.remedy = known.map(|(_, remedy)| (*remedy).to_owned());
        }
        self
    }

    /// Changes the kind to `Unavailable`. Use this when the request was definitely not applied.
    #[must_use]
    pub(crate) fn into_unavailable(mut self) -> Self {
        self.0.kind = BackendErrorKind::Unavailable;
        self
    }

    /// Returns the full message without the suggested fix.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// Returns a copy of the error without its source. Use this to report the same failure to
    /// several waiters.
    #[must_use]
    pub fn duplicate(&self) -> Self {
        self.reworded(self.0.kind, &self.0.message)
    }

    /// Returns an error with a new kind and message, keeping the suggested fix but not the source.
    #[must_use]
    pub fn reworded(&self, kind: BackendErrorKind, message: impl Into<String>) -> Self {
        let mut error = Self::new(kind, message);
        error.0.remedy.clone_from(&self.0.remedy);
        error
    }

    /// Returns the backend's suggested fix, if there is one.
    pub fn remedy(&self) -> Option<&str> {
        self.0.remedy.as_deref()
    }

    /// Returns the text that follows the message.
    fn advice(&self) -> String {
        match &self.0.remedy {
            Some(remedy) => format!("; {}", escape_text(remedy)),
            None => String::new(),
        }
    }

    /// Returns the kind of the error.
    pub fn kind(&self) -> BackendErrorKind {
        self.0.kind
    }

    /// Returns `true` if the same request may succeed later on the same session.
    pub fn is_transient(&self) -> bool {
        matches!(self.0.kind, BackendErrorKind::Unavailable | BackendErrorKind::Indeterminate)
    }
}

impl fmt::Display for BackendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let advice = self.advice();
        let room = MAX_LINE_CHARS.saturating_sub(advice.chars().count()).max(MIN_MESSAGE_CHARS);

        // A server's message can have several lines, which read best as a single sentence.
        let line = self.0.message.replace(['\n', '\r', '\t'], " ");
        write!(f, "{}{advice}", shorten(&escape_text(&line), room))
    }
}

/// Shortens `text` to at most `limit` characters by cutting words from the middle. This preserves
/// the operation at the start and the cause at the end.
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
        write!(f, "BackendError({:?}: {}{}", self.0.kind, escape_text(&self.0.message), self.advice())?;
        if let Some(source) = &self.0.source {
            write!(f, ": {}", escape_text(&source.to_string()))?;
        }
        f.write_str(")")
    }
}

impl StdError for BackendError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source.as_deref().map(|source| source as _)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncation_keeps_the_start_and_end_of_the_message_and_the_remedy() {
        let kind = BackendErrorKind::Unavailable;
        for middle in [["größe.example:2379"; 50].join(","), "ä".repeat(1000), "a\nb\r".repeat(100)] {
            let error = BackendError::new(kind, format!("write: at {middle}: no space"))
                .with_remedy(kind, "free space");
            let line = error.to_string();

            assert!(line.starts_with("write: at") && line.ends_with("no space; free space"), "{line}");
            assert!(line.chars().count() <= MAX_LINE_CHARS && !line.contains(char::is_control), "{line}");
            assert!(format!("{error:?}").contains(&*escape_text(&middle)));
        }

        let longest = "a".repeat(MAX_LINE_CHARS);
        assert_eq!(BackendError::new(kind, &longest).to_string(), longest);
    }

    /// When Redis has reached `maxclients`, it resets the connection during the handshake.
    #[test]
    fn tls_handshake_reset_hints_at_the_connection_limit() {
        let message = "the connection ended before it was secured: Connection reset by peer";
        let error = BackendError::new(BackendErrorKind::Unavailable, message).with_connect_remedy();
        assert!(error.remedy().unwrap().contains("more connections"));
    }
}
