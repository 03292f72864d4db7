//! The auth token that all sessions of a backend share.
//!
//! # Implementation
//!
//! A login costs the member a bcrypt hash, some 60 ms of CPU time. So a repeated login makes an
//! overload worse. Every member accepts the token of any member.
//!
//! 1. A request remembers the `generation` of its token. After a rejection, the request asks for a
//!    login only if no newer generation exists.
//! 2. A login is a task, and continues when its callers time out, fail over or are dropped. Later
//!    callers wait for the `running` login, even for a new session.
//! 3. The task probes its member meanwhile. A caller starts a second login only if it uses another
//!    connection, and the probe has had no success for [`SILENCE_TIMEOUT`]. The first login
//!    continues, and any success counts.
//! 4. After a failure, the next login waits for a growing pause. A failure reaches the callers that
//!    waited for this login. Callers on another connection try there, unless the user was refused.
//! 5. The task clears `running` when it ends or is dropped. Each change wakes all callers.
//! 6. If authentication is disabled, the member refuses the login. Requests then carry no token
//!    until a member demands a token.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Channel, Error};
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{BackendError, Backoff, Secret};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::body::Body;
use tonic::codegen::http::{HeaderName, HeaderValue, Request};
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceExt};

use crate::connection::endpoint::{RequestFailure, ServerConnection};
use crate::error::{ErrorClass, Idempotency};

const TOKEN: HeaderName = HeaderName::from_static("token");

/// The time after which a login has failed.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between the probes of a member during a login.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The time without a successful probe after which another member may get a login. Doubles with
/// each further login for the same token.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Likewise for the first token. No lock is at stake yet, and the member has just answered.
const FIRST_SILENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Login {
    /// `None` for the application's client, which keeps its own user and token.
    user: Option<Arc<(String, Secret)>>,
    state: watch::Sender<State>,
}

struct State {
    token: Option<HeaderValue>,
    /// The number of successful logins.
    generation: u64,
    /// The number of started logins, which is also the number of the newest.
    started: u64,
    running: Option<Running>,
    /// The outcome of the newest login that has failed, with its number.
    failure: Option<(u64, RequestFailure)>,
    backoff: Backoff,
    paused_until: Option<Instant>,
    silence_timeout: Duration,
}

/// The newest login, while its task lives.
struct Running {
    server: ServerConnection,
    is_silent: bool,
}

fn new_backoff() -> Backoff {
    Backoff::new(Duration::from_millis(100), Duration::from_secs(2))
}

impl Login {
    pub(crate) fn of_user(name: &str, password: &Secret) -> Self {
        Self { user: Some(Arc::new((name.to_owned(), password.clone()))), ..Self::of_client() }
    }

    pub(crate) fn of_client() -> Self {
        let state = State {
            token: None,
            generation: 0,
            started: 0,
            running: None,
            failure: None,
            backoff: new_backoff(),
            paused_until: None,
            silence_timeout: FIRST_SILENCE_TIMEOUT,
        };
        Self { user: None, state: watch::Sender::new(state) }
    }

    /// Returns a channel that sends the current token with each request.
    pub(crate) fn attach_token(&self, channel: tonic::transport::Channel) -> Channel {
        let state = self.state.subscribe();
        let attach = move |mut request: Request<Body>| {
            request.headers_mut().extend(state.borrow().token.clone().map(|token| (TOKEN, token)));
            request
        };
        Channel::Custom(BoxCloneSyncService::new(channel.map_request(attach).map_err(BoxError::from)))
    }

    /// Returns the generation of the token, if requests carry a token of this login.
    pub(crate) fn token_generation(&self) -> Option<u64> {
        let state = self.state.borrow();
        state.token.as_ref().map(|_| state.generation)
    }

    /// Returns the generation of the current token. Logs a configured user in for the first time.
    pub(crate) async fn current(&self, server: &ServerConnection) -> Result<u64, RequestFailure> {
        let generation = self.state.borrow().generation;
        if generation > 0 || self.user.is_none() {
            return Ok(generation);
        }
        // A stalled member holds up the ping instead of the login, and the caller fails over. If
        // the ping fails, the login reports the cause.
        Box::pin(server.wait_for_reaction()).await;
        self.renew(server, 0).await
    }

    /// Waits for a token that is newer than the generation `rejected`, and returns its generation.
    pub(crate) async fn renew(
        &self,
        server: &ServerConnection,
        rejected: u64,
    ) -> Result<u64, RequestFailure> {
        let mut changes = self.state.subscribe();
        // The number of the awaited login, and `true` if it uses `server`.
        let mut awaited: Option<(u64, bool)> = None;
        loop {
            let mut outcome = None;
            let mut task = None;
            changes.mark_unchanged();
            self.state.send_if_modified(|state| {
                outcome = state.outcome(rejected, awaited);
                let is_needed = |running: &Running| running.is_silent && !running.server.is_same(server);
                if outcome.is_none() && state.running.as_ref().is_none_or(is_needed) {
                    if state.running.is_some() {
                        state.silence_timeout = LOGIN_TIMEOUT.min(state.silence_timeout * 2);
                    }
                    state.started += 1;
                    state.running = Some(Running { server: server.clone(), is_silent: false });
                    task = Some(LoginTask { login: self.clone(), number: state.started });
                }
                awaited =
                    state.running.as_ref().map(|running| (state.started, running.server.is_same(server)));
                false
            });
            if let Some(outcome) = outcome {
                return outcome;
            }
            if let Some(task) = task {
                tokio::spawn(task.run(server.clone()));
            }
            // Cannot fail: `self` owns the sender.
            let _ = changes.changed().await;
        }
    }

    /// Asks `server` for a token.
    async fn request_token(&self, server: &ServerConnection) -> Result<Option<HeaderValue>, RequestFailure> {
        let Some((name, password)) = self.user.as_deref() else {
            return Ok(server.anonymous().refresh_token().await.map(|()| None)?);
        };
        let last_failure = Mutex::new(None);
        let authenticate = async |password| {
            let response = server.anonymous().auth_client().authenticate(name.clone(), password).await;
            match response.map_err(RequestFailure::from) {
                Ok(response) => Ok(HeaderValue::from_str(response.token()).ok()),
                Err(RequestFailure { class: ErrorClass::AuthDisabled, .. }) => Ok(None),
                Err(failed) => {
                    let kind = failed.class.kind(Idempotency::ReadOnly);
                    *last_failure.lock() = Some(failed);
                    Err(BackendError::new(kind, "login"))
                }
            }
        };
        let token = password.log_in(&authenticate).await;
        token.map_err(|error| {
            let of_member = last_failure
                .into_inner()
                .filter(|failed| failed.class.kind(Idempotency::ReadOnly) == error.kind());
            of_member.unwrap_or_else(|| RequestFailure {
                class: ErrorClass::Refused(error.kind()),
                error: Error::Internal(error.message().into()),
            })
        })
    }
}

fn unanswered() -> RequestFailure {
    Error::Internal(format!("no reply to the login within {LOGIN_TIMEOUT:?}")).into()
}

impl State {
    /// Returns the result for a caller of [`Login::renew`], or `None` if the caller must wait.
    fn outcome(&self, rejected: u64, awaited: Option<(u64, bool)>) -> Option<Result<u64, RequestFailure>> {
        if self.generation != rejected {
            return Some(Ok(self.generation));
        }
        let (number, is_own) = awaited?;
        let (failed_number, failed) = self.failure.as_ref()?;
        (number <= *failed_number && (is_own || failed.class.is_auth_error())).then(|| Err(failed.clone()))
    }
}

struct LoginTask {
    login: Login,
    number: u64,
}

impl LoginTask {
    async fn run(self, server: ServerConnection) {
        let paused_until = self.login.state.borrow().paused_until;
        if let Some(until) = paused_until {
            sleep_until(until).await;
        }
        let token = tokio::select! {
            token = timeout(LOGIN_TIMEOUT, self.login.request_token(&server)) => token,
            never = self.watch_member(&server) => match never {},
        };
        self.login.state.send_modify(|state| {
            match token.unwrap_or_else(|_| Err(unanswered())) {
                Ok(mut token) => {
                    token.iter_mut().for_each(|token| token.set_sensitive(true));
                    state.token = token;
                    state.backoff = new_backoff();
                    state.paused_until = None;
                    state.silence_timeout = SILENCE_TIMEOUT;
                    state.generation += 1;
                }
                Err(_) if state.started != self.number => {}
                Err(mut failed) => {
                    // The request that needs the token was not sent.
                    if failed.class == ErrorClass::Unanswered {
                        failed.class = ErrorClass::NotSent;
                    }
                    state.paused_until = Some(Instant::now() + state.backoff.next_delay());
                    state.failure = Some((self.number, failed));
                }
            }
            state.running.take_if(|_| state.started == self.number);
        });
    }

    /// Keeps `is_silent` up to date.
    async fn watch_member(&self, server: &ServerConnection) -> Infallible {
        let set_silent = |is_silent| {
            self.login.state.send_modify(|state| {
                if let Some(running) = state.running.as_mut().filter(|_| state.started == self.number) {
                    running.is_silent = is_silent;
                }
            });
        };
        loop {
            sleep(PROBE_INTERVAL).await;
            let mut serves = pin!(server.wait_until_serving());
            let limit = self.login.state.borrow().silence_timeout;
            if timeout(limit, &mut serves).await.is_err() {
                set_silent(true);
                serves.await;
                set_silent(false);
            }
        }
    }
}

impl Drop for LoginTask {
    fn drop(&mut self) {
        self.login
            .state
            .send_if_modified(|state| state.running.take_if(|_| state.started == self.number).is_some());
    }
}
