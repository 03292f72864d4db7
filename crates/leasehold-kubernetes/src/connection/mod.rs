//! Sends a session's requests to the API server.
//!
//! # Implementation
//!
//! 1. A session has its own pool of HTTP/1.1 connections, with a connection per running request.
//! 2. A [`Call`] is an operation that consists of several requests. In a call made for the
//!    application, each successful request restarts the timeout. The engine limits these calls.
//! 3. A request is only retried after a refusal proves that it wasn't applied. An [error
//!    page](error_page) is not such proof.
//! 4. Idle connections can die silently, so the pool is discarded after a timeout, a slow renewal,
//!    a server error or an error page. Running requests keep their connections.
//! 5. A single call creates the next pool. Renewals do not wait for that call, which may hang.
//! 6. Dropping a request closes its connection. A write may still be applied.

mod connector;
mod empty_fields;
mod error;
mod error_page;
mod kubeconfig;
mod plugin;
mod watch;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::header::{CONTENT_TYPE, DATE, RETRY_AFTER, USER_AGENT};
use http::{Method, Request, Response, StatusCode};
use kube::client::Body;
use leasehold_core::Bytes;
use leasehold_core::backend::BackendErrorKind::{PermissionDenied, Unauthenticated, Unavailable};
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, BackendErrorKind, renewal_timeout};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout_at};

pub(crate) use self::connector::Connector;
use self::connector::Pool;
use self::error::{Refusal, no_reply_kind};
use self::error_page::ErrorPage;
pub(crate) use self::watch::{Event, Watch};
use crate::Result;
use crate::lease::{Lease, Object};

/// The maximum number of concurrent calls of each kind. Every call needs its own connection.
pub(crate) const MAX_CALLS: usize = 16;

/// The verbs that a session needs on Leases.
pub(crate) const VERBS: [&str; 6] = ["get", "list", "watch", "create", "patch", "delete"];

/// The only path that the API server answers with plain text.
const READINESS_PATH: &str = "/readyz";

/// A session's access to the Leases of a Kubernetes namespace.
pub(crate) struct Api {
    connector: Arc<Connector>,
    /// The path of the collection.
    leases: String,
    pool: Mutex<Option<Arc<Pool>>>,
    connecting: tokio::sync::Mutex<()>,
    pub(crate) request_timeout: Duration,
}

/// An operation with a deadline. A request returns `None` if the Lease is missing, exists already,
/// or has changed since it was read.
pub(crate) struct Call<'a> {
    api: &'a Api,
    pub(crate) what: &'static str,
    deadline: Mutex<Instant>,
    /// The time after which a renewal discards its pool, but keeps waiting.
    slow_after: Option<Duration>,
    /// `true` if each success restarts the request timeout.
    success_resets_deadline: bool,
}

/// A page of a consistent listing.
pub(crate) struct Listing {
    pub(crate) objects: Vec<Object>,
    pub(crate) revision: u64,
    /// Empty on the last page.
    pub(crate) next_page: String,
    pub(crate) server_time: Option<SystemTime>,
}

type Reply = std::result::Result<Response<Body>, Refusal>;

fn request(method: &str, path: &str, body: Option<&Value>) -> Result<Request<Bytes>> {
    let content_type = match (method, body) {
        ("PATCH", Some(Value::Array(_))) => "application/json-patch+json",
        ("PATCH", _) => "application/merge-patch+json",
        _ => "application/json",
    };
    let body = body.map(Value::to_string).unwrap_or_default();

    Request::builder()
        .method(method)
        .uri(path)
        .header(CONTENT_TYPE, content_type)
        .header(USER_AGENT, concat!("leasehold/", env!("CARGO_PKG_VERSION")))
        .body(body.into())
        .map_err(error::invalid_config)
}

/// Returns the retry delay that the server asked for, with a minimum of one second.
fn retry_delay(response: &Response<Body>) -> Duration {
    let header = response.headers().get(RETRY_AFTER);
    let seconds: Option<u32> = header.and_then(|value| value.to_str().ok()?.parse().ok());
    Duration::from_secs(seconds.unwrap_or(1).max(1).into())
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

impl Api {
    pub(crate) fn new(connector: Arc<Connector>, request_timeout: Duration) -> Self {
        let leases = format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases", connector.config.namespace);
        Self {
            connector,
            leases,
            pool: Mutex::default(),
            connecting: tokio::sync::Mutex::default(),
            request_timeout,
        }
    }

    pub(crate) fn server(&self) -> String {
        self.connector.server()
    }

    /// Starts a call on behalf of the application.
    pub(crate) fn call(&self, what: &'static str) -> Call<'_> {
        Call { success_resets_deadline: true, ..self.internal_call(what) }
    }

    /// Starts a call with a single timeout for all its requests.
    pub(crate) fn internal_call(&self, what: &'static str) -> Call<'_> {
        self.internal_call_within(what, self.request_timeout)
    }

    pub(crate) fn internal_call_within(&self, what: &'static str, timeout: Duration) -> Call<'_> {
        Call {
            api: self,
            what,
            deadline: Mutex::new(Instant::now() + timeout),
            slow_after: None,
            success_resets_deadline: false,
        }
    }

    pub(crate) fn renewal(&self, ttl: Duration) -> Call<'_> {
        // Just before the next renewal is sent.
        Call {
            slow_after: Some(renewal_timeout(ttl) * 9 / 10),
            ..self.internal_call_within("renewing the session", ttl)
        }
    }

    async fn pool(&self, is_renewal: bool) -> Result<Arc<Pool>> {
        let must_wait = !is_renewal && self.pool.lock().is_none();
        let _connecting = if must_wait { Some(self.connecting.lock().await) } else { None };
        if let Some(pool) = self.pool.lock().clone() {
            return Ok(pool);
        }

        let pool = Arc::new(Box::pin(self.connector.connect()).await?);
        Ok(self.pool.lock().get_or_insert(pool).clone())
    }

    fn discard(&self, pool: &Arc<Pool>) {
        let is_discarded = self.pool.lock().take_if(|current| Arc::ptr_eq(current, pool)).is_some();
        if is_discarded {
            pool.mark_bad();
        }
    }
}

impl Call<'_> {
    pub(crate) fn deadline(&self) -> Instant {
        *self.deadline.lock()
    }

    pub(crate) fn error(&self, kind: BackendErrorKind, cause: &str) -> BackendError {
        self.describe(BackendError::new(kind, cause))
    }

    fn describe(&self, error: BackendError) -> BackendError {
        error.reworded(error.kind(), format!("{} at {}: {}", self.what, self.api.server(), error.message()))
    }

    /// Reads a Lease. No read sets `resourceVersion`, which would allow a stale reply.
    pub(crate) async fn get(&self, name: &str) -> Result<Option<Object>> {
        self.on_lease("GET", &format!("/{name}"), None).await
    }

    pub(crate) async fn create(&self, lease: &Value) -> Result<Option<Object>> {
        self.on_lease("POST", "", Some(lease)).await
    }

    /// Sends a merge patch, or a JSON patch if `patch` is an array. Unlike a PUT, a patch never
    /// recreates a deleted Lease, and it preserves other programs' labels.
    pub(crate) async fn patch(&self, name: &str, patch: &Value) -> Result<Option<Object>> {
        self.on_lease("PATCH", &format!("/{name}"), Some(patch)).await
    }

    /// Patches a Lease, provided that it hasn't changed.
    pub(crate) async fn replace(&self, old: &Lease, mut patch: Value) -> Result<Option<Object>> {
        patch["metadata"]["uid"] = old.uid.as_str().into();
        patch["metadata"]["resourceVersion"] = old.revision.to_string().into();
        self.patch(&old.name, &patch).await
    }

    /// Deletes a Lease, provided that it hasn't changed. The reply doesn't include a revision.
    pub(crate) async fn delete(&self, old: &Lease) -> Result<bool> {
        let options = json!({"preconditions": {"uid": old.uid, "resourceVersion": old.revision.to_string()}});
        let deleted = self.on_lease("DELETE", &format!("/{}", old.name), Some(&options)).await?;
        Ok(deleted.is_some())
    }

    /// Deletes a Lease unconditionally.
    pub(crate) async fn delete_named(&self, name: &str) -> Result<()> {
        self.on_lease("DELETE", &format!("/{name}"), None).await.map(drop)
    }

    /// Lists Leases, sorted by name. A `limit` of 0 lists all.
    pub(crate) async fn list(&self, selector: &str, limit: usize, page: &str) -> Result<Listing> {
        let query = format!("labelSelector={}&limit={limit}&continue={}", escape(selector), escape(page));
        let response = self.fetch(&format!("{}?{query}", self.api.leases)).await?;

        let date = response.headers().get(DATE).and_then(|date| date.to_str().ok());
        let server_time = date.and_then(|date| httpdate::parse_http_date(date).ok());

        let is_list = |object: &Object| object.kind == "LeaseList";
        let Object { metadata, items, .. } = self.parse(&Method::GET, response, is_list).await?;
        let revision = metadata.revision()?;
        let objects = items.unwrap_or_default();
        Ok(Listing { objects, revision, next_page: metadata.next_page, server_time })
    }

    /// Opens a watch for the changes after `revision`.
    pub(crate) async fn watch(&self, selector: &str, revision: u64) -> Result<Watch> {
        let query = format!("watch=true&labelSelector={}&resourceVersion={revision}", escape(selector));
        let response = self.fetch(&format!("{}?{query}", self.api.leases)).await?;
        Ok(Watch::new(response.into_body()))
    }

    pub(crate) async fn version(&self) -> Result<Value> {
        let response = self.fetch("/version").await?;
        self.parse(&Method::GET, response, Value::is_object).await
    }

    /// Tries one of the [`VERBS`], without changing anything.
    pub(crate) async fn probe(&self, verb: &str) -> Result<()> {
        const NAME: &str = "leasehold-probe";
        let lease = json!({"metadata": {"name": NAME}});
        let dry_run = format!("/{NAME}?dryRun=All");

        match verb {
            "get" => self.get(NAME).await.map(drop),
            "list" => self.list("", 1, "").await.map(drop),
            "watch" => self.watch(NAME, 0).await.map(drop),
            "create" => self.on_lease("POST", "?dryRun=All", Some(&lease)).await.map(drop),
            "patch" => self.on_lease("PATCH", &dry_run, Some(&lease)).await.map(drop),
            _ => self.on_lease("DELETE", &dry_run, None).await.map(drop),
        }
    }

    async fn fetch(&self, path: &str) -> Result<Response<Body>> {
        let request = request("GET", path, None)?;
        let reply = Box::pin(self.send(&request)).await?;
        reply.map_err(|refusal| self.describe(refusal.to_error(&Method::GET)))
    }

    async fn on_lease(&self, method: &str, suffix: &str, body: Option<&Value>) -> Result<Option<Object>> {
        let request = request(method, &format!("{}{suffix}", self.api.leases), body)?;
        let is_lease =
            |object: &Object| object.kind == "Lease" || (method == "DELETE" && object.kind == "Status");

        match Box::pin(self.send(&request)).await? {
            Ok(response) => self.parse(request.method(), response, is_lease).await.map(Some),
            Err(refusal) if refusal.is_mismatch(request.method()) => Ok(None),
            // A test in a JSON patch has failed.
            Err(refusal) if refusal.code == 422 && body.is_some_and(Value::is_array) => Ok(None),
            Err(refusal) => Err(self.describe(refusal.to_error(request.method()))),
        }
    }

    /// Decodes the body of a successful response. Note that a proxy's page can be valid JSON too.
    async fn parse<T: DeserializeOwned>(
        &self,
        method: &Method,
        response: Response<Body>,
        is_expected: impl Fn(&T) -> bool,
    ) -> Result<T> {
        let page = ErrorPage(response.status());
        let body = self.read_body(method, response).await?;

        match serde_json::from_slice(&body) {
            Ok(decoded) if is_expected(&decoded) => Ok(decoded),
            _ => Err(self.describe(page.to_error(method))),
        }
    }

    async fn read_body(&self, method: &Method, response: Response<Body>) -> Result<Bytes> {
        let reading = error::catch_panic(response.into_body().collect_bytes());
        let read = timeout_at(self.deadline(), reading).await;
        match read {
            Ok(Ok(body)) => Ok(body),
            _ => Err(self.error(no_reply_kind(method), "the reply is incomplete")),
        }
    }

    /// Sends a request, retrying after transient refusals.
    async fn send(&self, request: &Request<Bytes>) -> Result<Reply> {
        let mut may_be_outdated = self.api.pool.lock().is_some();
        let mut is_ready = false;

        loop {
            let response = match self.send_once(request).await {
                Ok(response) => response,
                // The next pool reads the credentials again.
                Err(error) if error.kind() == Unauthenticated && may_be_outdated => {
                    may_be_outdated = false;
                    continue;
                }
                Err(error) => return Err(error),
            };

            let code = response.status();
            if code.is_success() {
                if self.success_resets_deadline {
                    *self.deadline.lock() = Instant::now() + self.api.request_timeout;
                }
                return Ok(Ok(response));
            }

            let pause = retry_delay(&response);
            let body = self.read_body(request.method(), response).await?;
            let refusal = Refusal::new(code, &body);
            let error = refusal.to_error(request.method());

            if refusal.code == StatusCode::TOO_MANY_REQUESTS && Instant::now() + pause * 2 < self.deadline() {
                sleep(pause).await;
            } else if error.kind() == PermissionDenied && !is_ready {
                // A starting server denies everything until it has loaded the roles.
                is_ready = self.probe_readiness().await?;
                if !is_ready {
                    let cause = format!("the server may be starting: {}", error.message());
                    return Err(self.describe(error.reworded(Unavailable, cause)));
                }
            } else {
                return Ok(Err(refusal));
            }
        }
    }

    /// Returns `true` if the server has finished starting.
    async fn probe_readiness(&self) -> Result<bool> {
        let probe = request("GET", READINESS_PATH, None)?;
        let status = self.send_once(&probe).await?.status();
        Ok(!status.is_server_error() && status != StatusCode::FORBIDDEN)
    }

    async fn send_once(&self, request: &Request<Bytes>) -> Result<Response<Body>> {
        let is_renewal = self.slow_after.is_some();
        let pool = match timeout_at(self.deadline(), self.api.pool(is_renewal)).await {
            Ok(pool) if Instant::now() < self.deadline() => pool,
            _ => {
                let cause =
                    "no time was left after the address lookup, the credential plugin or earlier requests";
                return Err(self.error(Unavailable, cause));
            }
        };

        let had_session = self.api.connector.had_session();
        let failed =
            |error, method: &Method| self.describe(error_page::finalize_error(error, method, had_session));
        // Choosing an address only involves reads.
        let pool = pool.map_err(|error| failed(error, &Method::GET))?;

        let mut sending = std::pin::pin!(timeout_at(self.deadline(), pool.send(request)));
        let sent = tokio::select! {
            sent = &mut sending => sent,
            () = sleep(self.slow_after.unwrap_or_default()), if is_renewal => {
                self.api.discard(&pool);
                sending.await
            }
        };

        let is_pool_healthy = matches!(&sent, Ok(Ok(response)) if !response.status().is_server_error());
        if !is_pool_healthy {
            self.api.discard(&pool);
        }

        let error = match sent {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => error,
            Err(_) => BackendError::new(no_reply_kind(request.method()), "no reply in time"),
        };
        Err(failed(error, request.method()))
    }
}
