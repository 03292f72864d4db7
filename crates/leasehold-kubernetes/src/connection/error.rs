//! Maps each failure to an error kind and a suggested fix.

use std::error::Error;
use std::fmt::Display;
use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use http::{Method, StatusCode};
use kube::client::RustlsTlsError::{InvalidIdentityPem, MissingCertificate, MissingPrivateKey};
use leasehold_core::backend::BackendErrorKind::{
    Indeterminate, InvalidConfig, PermissionDenied, TooLarge, Unauthenticated, Unavailable, Untrusted,
};
use leasehold_core::backend::{BackendError, BackendErrorKind};
use leasehold_tls::CertificateFlaw;
use serde_json::Value;

const PERMISSIONS_REMEDY: &str =
    "check the namespace, and grant get, list, watch, create, patch and delete on leases";
const TERMINATING_REMEDY: &str =
    "recreate the namespace once it has been deleted, or stop all processes and move them to another one";
const NO_SPACE_REMEDY: &str = "compact the cluster's etcd, defragment one member at a time (on the leader, \
    run etcdctl move-leader first), and clear its alarm";

fn with_remedy(kind: BackendErrorKind, message: impl Into<String>, remedy: &str) -> BackendError {
    BackendError::new(kind, message).with_remedy(kind, remedy)
}

/// Returns the error kind for a request that may have reached the server.
pub(super) fn no_reply_kind(method: &Method) -> BackendErrorKind {
    if method == Method::GET { Unavailable } else { Indeterminate }
}

pub(super) fn invalid_config(cause: impl Display) -> BackendError {
    let remedy = "check KUBECONFIG and its context, or run in a Pod with a service account token";
    with_remedy(InvalidConfig, format!("no usable configuration: {cause}"), remedy)
}

pub(super) fn unauthenticated(message: &str) -> BackendError {
    with_remedy(Unauthenticated, message, "check the token or the kubeconfig with `kubectl auth whoami`")
}

pub(super) fn from_setup(error: kube::Error) -> BackendError {
    if let Some(flaw) = CertificateFlaw::of(&error) {
        return with_remedy(InvalidConfig, format!("the client certificate {flaw}"), flaw.remedy());
    }

    match error {
        kube::Error::Auth(_) => from_transport(&error, &Method::GET),
        // A key on a single line can cause any of these, and the first one quotes it.
        kube::Error::RustlsTls(InvalidIdentityPem(_) | MissingPrivateKey | MissingCertificate) => {
            invalid_config(
                "the client certificate or its key is missing or not valid PEM; check the line breaks",
            )
        }
        // These errors quote the proxy's password.
        kube::Error::ProxyProtocolUnsupported { .. } | kube::Error::ProxyProtocolDisabled { .. } => {
            invalid_config("the proxy's URL must start with http:// or https://")
        }
        error => invalid_config(error),
    }
}

/// Treats a panic in `call` like a broken connection.
///
/// kube logs an error whenever a request or a response body fails. If the application's logger
/// panics, as it can on a full disk, the panic must not kill the task that renews the session.
pub(super) async fn catch_panic<T>(call: impl Future<Output = kube::Result<T>>) -> kube::Result<T> {
    let outcome = AssertUnwindSafe(call).catch_unwind().await;
    outcome.unwrap_or_else(|_| Err(kube::Error::Service("the client or its logger panicked".into())))
}

pub(super) fn from_transport(error: &kube::Error, method: &Method) -> BackendError {
    let causes = || std::iter::successors(Some(error as &(dyn Error + 'static)), |error| (*error).source());

    // Such an error quotes the plugin's environment and output.
    match causes().find_map(|cause| cause.downcast_ref()) {
        Some(kube::client::AuthError::AuthExecStart(cause)) => {
            return unauthenticated(&format!("the credential plugin cannot be started: {cause}"));
        }
        Some(_) => return unauthenticated("the credential plugin failed"),
        None => {}
    }

    if let Some(flaw) = CertificateFlaw::of(error) {
        return with_remedy(Untrusted, format!("the server's certificate {flaw}"), flaw.remedy());
    }

    let cause = causes().last().map(ToString::to_string).unwrap_or_default();
    if cause.contains("invalid peer certificate") {
        return with_remedy(
            Untrusted,
            cause,
            "check the server and the certificate authority in the kubeconfig",
        );
    }

    let is_connect_error =
        causes().filter_map(|cause| cause.downcast_ref()).any(hyper_util::client::legacy::Error::is_connect);
    if is_connect_error {
        with_remedy(Unavailable, cause, "check the server's address, and any NetworkPolicy")
    } else {
        BackendError::new(no_reply_kind(method), cause)
    }
}

/// An error response from the API server. The body is a `Status`, or plain text for a 429.
pub(super) struct Refusal {
    pub(super) code: StatusCode,
    status: Value,
}

impl Refusal {
    pub(super) fn new(code: StatusCode, body: &[u8]) -> Self {
        Self { code, status: serde_json::from_slice(body).unwrap_or_default() }
    }

    fn message(&self) -> &str {
        self.status["message"].as_str().unwrap_or_default()
    }

    /// Returns `true` if the Lease is missing, exists already, or fails a precondition. A 404
    /// without the Lease's kind, as from a starting server, says nothing about the Lease.
    pub(super) fn is_mismatch(&self, method: &Method) -> bool {
        match (self.code.as_u16(), self.status["details"]["kind"].as_str()) {
            (404 | 409, Some("leases" | "Lease")) => true,
            (404, Some("namespaces")) => method != Method::POST,
            (422, _) => self.status["details"]["causes"][0]["field"] == "metadata.uid",
            _ => false,
        }
    }

    pub(super) fn to_error(&self, method: &Method) -> BackendError {
        let message = self.message();
        let (kind, remedy) = match self.code.as_u16() {
            404 if self.status["details"]["kind"] == "namespaces" => {
                (InvalidConfig, "create the namespace, or correct the URL")
            }
            403 if self.status["details"]["causes"][0]["reason"] == "NamespaceTerminating" => {
                (InvalidConfig, TERMINATING_REMEDY)
            }
            403 if message.contains("quota: ") => (Unavailable, "raise the ResourceQuota for Leases"),
            400..499 if message.contains("denied") => {
                (PermissionDenied, "exempt this namespace from the policy")
            }
            403 => (PermissionDenied, PERMISSIONS_REMEDY),
            404 => (no_reply_kind(method), "check that the address points to an API server"),
            409 | 410 => (Unavailable, ""),
            413 => (TooLarge, ""),
            422 if message.contains("Too long") => {
                (TooLarge, "remove third-party annotations from the Lease")
            }
            429 => (Unavailable, "reduce the load, or give the Leases priority with a FlowSchema"),
            500 if message.contains("database space exceeded") => (no_reply_kind(method), NO_SPACE_REMEDY),
            // A write can still be applied after a 504.
            408 | 499.. => (no_reply_kind(method), ""),
            _ => (InvalidConfig, "check that the address points to an API server"),
        };

        let cause = if message.is_empty() { self.code.to_string() } else { message.into() };
        with_remedy(kind, cause, remedy)
    }
}
