//! Replies that don't come from the API, such as a proxy's error page.
//!
//! Such a page tells us nothing about the Lease or the user, and the proxy may have forwarded the
//! request, so the reply is treated as lost. A page can only indicate a misconfiguration if the
//! backend has yet to open its first session.

use std::error::Error;
use std::fmt;

use http::header::CONTENT_TYPE;
use http::{Method, Response, StatusCode};
use kube::client::Body;
use leasehold_core::backend::BackendErrorKind::{InvalidConfig, Unauthenticated};
use leasehold_core::backend::{BackendError, BackendErrorKind};
use serde_json::Value;

use super::error::{catch_panic, no_reply_kind};
use crate::Result;

const REMEDY: &str = "check that the address points to an API server, and check any proxy in between";

/// The suffix shared by all 429 messages from the API server's filters.
const RETRY_TEXT: &[u8] = b", please try again later.";

/// An error page's status code, which serves as the source of the resulting error.
#[derive(Debug, Clone, Copy)]
pub(super) struct ErrorPage(pub(super) StatusCode);

impl ErrorPage {
    /// Returns the error for a request with `method`.
    ///
    /// A proxy that rejects the credentials doesn't forward the request. A 401 is therefore treated
    /// as `Unauthenticated` until [`finalize_error`] is called, which lets the pool try newer
    /// credentials first.
    pub(super) fn to_error(self, method: &Method) -> BackendError {
        match self.0 {
            StatusCode::UNAUTHORIZED => self.with_kind(Unauthenticated),
            _ => self.with_kind(no_reply_kind(method)),
        }
    }

    fn with_kind(self, kind: BackendErrorKind) -> BackendError {
        BackendError::new(kind, self.to_string()).with_remedy(kind, REMEDY).with_source(self)
    }
}

impl fmt::Display for ErrorPage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a reply with HTTP status {} is not JSON from an API server", self.0)
    }
}

impl Error for ErrorPage {}

/// Returns the response unless it is an error page. The body is only read for an error status, so
/// the caller must still validate the JSON in a successful response.
pub(super) async fn reject(response: Response<Body>, method: &Method) -> Result<Response<Body>> {
    let code = response.status();
    if code.is_success() {
        let content_type = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let may_be_json = content_type.is_none_or(|content_type| content_type.contains("json"));
        return if may_be_json { Ok(response) } else { Err(ErrorPage(code).to_error(method)) };
    }

    let (head, body) = response.into_parts();
    let body = catch_panic(body.collect_bytes()).await.unwrap_or_default();
    if !is_api_server_error(code, &body) {
        return Err(ErrorPage(code).to_error(method));
    }

    Ok(Response::from_parts(head, body.into()))
}

fn is_api_server_error(code: StatusCode, body: &[u8]) -> bool {
    let is_status = serde_json::from_slice::<Value>(body).is_ok_and(|json| json["kind"] == "Status");
    is_status || (code == StatusCode::TOO_MANY_REQUESTS && body.trim_ascii_end().ends_with(RETRY_TEXT))
}

/// Assigns the final kind to an error caused by an error page. Other errors are returned unchanged.
pub(super) fn finalize_error(error: BackendError, method: &Method, had_session: bool) -> BackendError {
    let Some(&page) = error.source().and_then(|source| source.downcast_ref::<ErrorPage>()) else {
        return error;
    };

    let ErrorPage(status) = page;
    let kind = match status.as_u16() {
        401 if !had_session => Unauthenticated,
        // A redirect, or plain HTTP on a TLS port.
        300..=400 if !had_session => InvalidConfig,
        _ => no_reply_kind(method),
    };
    page.with_kind(kind)
}

#[cfg(test)]
mod tests {
    use leasehold_core::backend::BackendErrorKind::{Indeterminate, Unavailable};

    use super::*;

    fn response(code: u16, content_type: &str, body: &str) -> Response<Body> {
        let body = Body::from(body.as_bytes().to_vec());
        Response::builder().status(code).header(CONTENT_TYPE, content_type).body(body).unwrap()
    }

    async fn error_of(page: Response<Body>, method: &Method, had_session: bool) -> BackendError {
        let Err(error) = reject(page, method).await else { panic!("the error page was accepted") };
        finalize_error(error, method, had_session)
    }

    #[tokio::test]
    async fn error_pages_count_as_lost_replies_after_the_first_session() {
        let bodies = ["", "<html>denied</html>", r#"{"message":"denied","details":{"kind":"leases"}}"#];
        for code in 200..600 {
            for body in bodies {
                let read = error_of(response(code, "text/html", body), &Method::GET, true).await;
                let write = error_of(response(code, "text/html", body), &Method::PATCH, true).await;

                assert_eq!(read.kind(), Unavailable, "{read}");
                assert_eq!(write.kind(), Indeterminate, "{write}");
                assert!(read.message().contains(&format!("HTTP status {code}")), "{read}");
            }
        }
    }

    #[tokio::test]
    async fn a_302_400_or_401_page_is_fatal_before_the_first_session() {
        for (code, kind) in [
            (302, InvalidConfig),
            (400, InvalidConfig),
            (401, Unauthenticated),
            (404, Unavailable),
            (502, Unavailable),
        ] {
            let error = error_of(response(code, "text/plain", "no"), &Method::GET, false).await;
            assert_eq!(error.kind(), kind, "{error}");
        }
    }

    #[tokio::test]
    async fn api_server_responses_pass_through_unchanged() {
        for (code, content_type, body) in [
            (200, "application/json", r#"{"kind":"Lease"}"#),
            (404, "application/json", r#"{"kind":"Status","details":{"kind":"leases"}}"#),
            (429, "text/plain", "Too many requests, please try again later.\n"),
            (429, "text/plain", "The apiserver is shutting down, please try again later.\n"),
        ] {
            let passed = reject(response(code, content_type, body), &Method::POST).await.unwrap();
            assert_eq!(passed.into_body().collect_bytes().await.unwrap(), body);
        }
    }
}
