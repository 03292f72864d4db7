//! Replies that did not come from etcd, such as a proxy's error page.
//!
//! Such a reply is treated as a lost reply, because it says nothing about a key, a lease or the
//! user, and the proxy may have forwarded the request. The one exception is a reply that rejects
//! the credentials before a backend's first session, which most likely means that they are wrong.
//!
//! We can't access the channel of a client supplied by the application, so we recognise error pages
//! from tonic's error message. It includes the HTTP status unless the page is only one to four
//! bytes long.

use std::error::Error as StdError;
use std::fmt;

use etcd_client::Error;
use leasehold_core::backend::{BackendError, BackendErrorKind};
use tonic::codegen::http::StatusCode;
use tonic::{Code, Status};

use crate::error::is_from_etcd;

pub(crate) const REMEDY: &str = "check that the address points to etcd, and check any proxy in between";

/// The text that precedes the HTTP status in tonic's errors, for pages with and without a body.
const HTTP_STATUS_PREFIXES: [&str; 2] = ["response with status: ", "mapped from HTTP status code "];

/// A reply that matches none of etcd's messages. `Display` shows its HTTP or gRPC status.
pub(crate) struct ForeignReply<'a> {
    status: &'a Status,
}

impl<'a> ForeignReply<'a> {
    /// Returns `None` if the error came from etcd, the transport or the client.
    pub(crate) fn of(error: &'a Error) -> Option<Self> {
        match error {
            Error::GRpcStatus(status) if status.source().is_none() && !is_from_etcd(status) => {
                Some(Self { status })
            }
            _ => None,
        }
    }

    fn http_status(&self) -> Option<StatusCode> {
        let (_, rest) =
            HTTP_STATUS_PREFIXES.iter().find_map(|words| self.status.message().split_once(words))?;
        let digits = rest.get(..3)?;
        digits.parse().ok()
    }
}

impl fmt::Display for ForeignReply<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(status) = self.http_status() {
            return write!(f, "a reply with HTTP status {status} is not gRPC");
        }

        let code = self.status.code();
        write!(f, "gRPC status {} ({code:?})", code as i32)?;
        match self.status.message() {
            "" => Ok(()),
            message => write!(f, ": {message}"),
        }
    }
}

/// Makes a failure to open the first session permanent if a foreign reply rejected the credentials.
/// This includes an empty 401 or 403, which tonic maps to the same gRPC codes.
///
/// `UNIMPLEMENTED` and 404 stay transient, because proxies send them until they have a route.
pub(crate) fn make_auth_failure_permanent(error: BackendError) -> BackendError {
    let cause = error.source().and_then(|source| source.downcast_ref::<Error>());
    let Some(ForeignReply { status }) = cause.and_then(ForeignReply::of) else { return error };

    let kind = match status.code() {
        Code::Unauthenticated => BackendErrorKind::Unauthenticated,
        Code::PermissionDenied => BackendErrorKind::PermissionDenied,
        _ => return error,
    };
    error.reworded(kind, error.message()).with_source(Error::GRpcStatus(status.clone()))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tonic::Streaming;
    use tonic::codec::Codec;
    use tonic_prost::ProstCodec;

    use super::*;
    use crate::error::{ErrorClass, Idempotency, backend_error};
    use BackendErrorKind as Kind;

    fn convert(status: &Status, idempotency: Idempotency) -> BackendError {
        backend_error("request", "a:1", Error::GRpcStatus(status.clone()).into(), idempotency)
    }

    /// Returns a real error from tonic's decoder, so the tests fail if its wording changes.
    async fn page(http_status: u16, body: &'static str) -> Status {
        let decoder = ProstCodec::<(), Bytes>::default().decoder();
        let http_status = StatusCode::from_u16(http_status).unwrap();
        let mut replies = Streaming::new_response(decoder, body.to_owned(), http_status, None, None);
        replies.message().await.unwrap_err()
    }

    #[track_caller]
    fn assert_lost_reply(status: &Status, text: &str) {
        let read = convert(status, Idempotency::ReadOnly);
        assert_eq!(read.kind(), Kind::Unavailable, "{read}");
        assert!(read.message().contains(text), "{read}");
        assert_eq!(read.remedy(), Some(REMEDY));

        assert_eq!(convert(status, Idempotency::AtMostOnce).kind(), Kind::Indeterminate, "{read}");
        assert_eq!(ErrorClass::of(&Error::GRpcStatus(status.clone())), ErrorClass::Unanswered, "{read}");
    }

    #[tokio::test]
    async fn non_grpc_responses_count_as_lost_replies_and_report_the_http_status() {
        for http_status in 200..600 {
            let text = format!("HTTP status {http_status}");
            for body in ["<html>Sorry</html>", r#"{"error":"no route"}"#, "etcdserver: no leader"] {
                assert_lost_reply(&page(http_status, body).await, &text);
            }
            if http_status != 200 {
                assert_lost_reply(&page(http_status, "").await, &text);
            }
        }

        assert_lost_reply(&page(200, "").await, "missing grpc-status");
        assert_lost_reply(&page(503, "no").await, "Unexpected EOF");
    }

    #[tokio::test]
    async fn an_oversized_reply_is_not_mistaken_for_a_proxy_error() {
        // The header of a 5 MiB message.
        let status = page(200, "\0\0\x50\0\0").await;

        assert_eq!(convert(&status, Idempotency::ReadOnly).kind(), Kind::Corrupt);
    }

    #[test]
    fn non_etcd_grpc_errors_are_treated_as_lost_replies() {
        for code in 1..=16 {
            for message in ["", "no route", "requested lease not found"] {
                assert_lost_reply(&Status::new(code.into(), message), &format!("gRPC status {code} ("));
            }
        }
    }

    #[tokio::test]
    async fn only_auth_errors_from_a_proxy_are_permanent_on_first_connect() {
        for (status, kind) in [
            (Status::unimplemented("unknown service etcdserverpb.Lease"), Kind::Unavailable),
            (Status::not_found(""), Kind::Unavailable),
            (page(404, "").await, Kind::Unavailable),
            (page(401, "").await, Kind::Unauthenticated),
            (page(403, "").await, Kind::PermissionDenied),
            (page(502, "<html>Sorry</html>").await, Kind::Unavailable),
            (Status::unavailable(""), Kind::Unavailable),
            (Status::unauthenticated("etcdserver: invalid auth token"), Kind::Unavailable),
            (Status::not_found("etcdserver: requested lease not found"), Kind::SessionLost),
        ] {
            let error = convert(&status, Idempotency::ReadOnly);
            let line = error.to_string();

            let refused = make_auth_failure_permanent(error);

            assert_eq!(refused.kind(), kind, "{line}");
            assert_eq!(refused.to_string(), line);
        }
    }
}
