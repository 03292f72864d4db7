//! The auth token that all sessions of a backend share.
//!
//! # Implementation
//!
//! Each login costs the member a bcrypt hash, about 60 ms of CPU time, so repeated logins make an
//! overload worse. A token issued by one member is accepted by all of them.
//!
//! 1. A request remembers the `generation` of its token. After a rejection, the request asks for a
//!    login only if no newer generation exists.
//! 2. A login runs in its own task, which continues even if its callers time out, fail over or are
//!    dropped. Later callers wait for the `running` login, even if they belong to a new session.
//! 3. While it waits, the task probes its member. A caller starts a second login only if it uses a
//!    different connection and no probe has succeeded for [`SILENCE_TIMEOUT`]. The first login
//!    continues, and it is enough for either to succeed.
//! 4. After a failure, the next login is delayed with exponential backoff. The failure is reported
//!    to the callers that were waiting for that login. Callers on another connection retry there,
//!    unless the user was rejected.
//! 5. The task clears `running` when it finishes or is dropped. Every change wakes all callers.
//! 6. If authentication is disabled, the member rejects the login. Requests are then sent without a
//!    token until a member demands one.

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

use crate::connection::endpoint::ServerConnection;
use crate::error::{ErrorClass, Idempotency, RequestFailure};

const TOKEN: HeaderName = HeaderName::from_static("token");

/// How long to wait before treating a login as failed.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to pause between probes while a login is in progress.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// How long probes must go without succeeding before we try to log in to another member. Doubles
/// with each additional login for the same token.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// The silence timeout for the first token. It can be longer because no lock is at stake yet and
/// the member has just answered.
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
    /// How many logins have been started. This also identifies the latest one.
    started: u64,
    running: Option<RunningLogin>,
    /// The number and error of the most recent failed login.
    failure: Option<(u64, RequestFailure)>,
    backoff: Backoff,
    paused_until: Option<Instant>,
    silence_timeout: Duration,
}

/// The latest login, while its task is running.
struct RunningLogin {
    server: ServerConnection,
    is_silent: bool,
}

/// The login that a caller of [`Login::renew`] waits for.
#[derive(Clone, Copy)]
struct AwaitedLogin {
    number: u64,
    /// `true` if the login uses the caller's connection.
    is_own: bool,
}

fn new_backoff() -> Backoff {
    Backoff::new(Duration::from_millis(100), Duration::from_secs(2))
}

impl Login {
    pub(crate) fn for_user(name: &str, password: &Secret) -> Self {
        Self { user: Some(Arc::new((name.to_owned(), password.clone()))), ..Self::for_client() }
    }

    pub(crate) fn for_client() -> Self {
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

        let service = channel.map_request(attach).map_err(BoxError::from);
        Channel::Custom(BoxCloneSyncService::new(service))
    }

    /// Returns the token's generation if requests carry a token from this login.
    pub(crate) fn token_generation(&self) -> Option<u64> {
        let state = self.state.borrow();
        if state.token.is_some() { Some(state.generation) } else { None }
    }

    /// Returns the generation of the current token, first logging in if a user is configured and
    /// hasn't logged in yet.
    pub(crate) async fn current(&self, server: &ServerConnection) -> Result<u64, RequestFailure> {
        let generation = self.state.borrow().generation;
        if generation > 0 || self.user.is_none() {
            return Ok(generation);
        }

        // Ping first, so that a stalled member blocks the ping rather than the login and the caller
        // can fail over. If the ping fails, the login reports the cause.
        Box::pin(server.wait_for_any_response()).await;
        self.renew(server, 0).await
    }

    /// Waits for a token that is newer than the generation `rejected`, and returns its generation.
    pub(crate) async fn renew(
        &self,
        server: &ServerConnection,
        rejected: u64,
    ) -> Result<u64, RequestFailure> {
        let mut changes = self.state.subscribe();
        let mut awaited = None;
        loop {
            let mut outcome = None;
            let mut task = None;
            changes.mark_unchanged();
            self.state.send_if_modified(|state| {
                outcome = state.outcome(rejected, awaited);
                if outcome.is_none() && state.needs_login_on(server) {
                    let number = state.begin_login(server);
                    task = Some(LoginTask { login: self.clone(), number });
                }

                awaited = state.running.as_ref().map(|running| AwaitedLogin {
                    number: state.started,
                    is_own: running.server.is_same(server),
                });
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
            server.anonymous().refresh_token().await?;
            return Ok(None);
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

        let error = match password.log_in(&authenticate).await {
            Ok(token) => return Ok(token),
            Err(error) => error,
        };

        match last_failure.into_inner() {
            Some(failed) if failed.class.kind(Idempotency::ReadOnly) == error.kind() => Err(failed),
            _ => Err(RequestFailure {
                class: ErrorClass::Refused(error.kind()),
                error: Error::Internal(error.message().into()),
            }),
        }
    }
}

fn login_timeout_error() -> RequestFailure {
    Error::Internal(format!("no reply to the login within {LOGIN_TIMEOUT:?}")).into()
}

impl State {
    /// Returns the result for a caller of [`Login::renew`], or `None` if the caller must wait.
    fn outcome(&self, rejected: u64, awaited: Option<AwaitedLogin>) -> Option<Result<u64, RequestFailure>> {
        if self.generation != rejected {
            return Some(Ok(self.generation));
        }

        let awaited = awaited?;
        let (failed_number, failed) = self.failure.as_ref()?;
        let has_failed = awaited.number <= *failed_number;
        let concerns_caller = awaited.is_own || failed.class.is_auth_error();
        if has_failed && concerns_caller { Some(Err(failed.clone())) } else { None }
    }

    /// Returns `true` if a caller that uses `server` cannot rely on a running login.
    fn needs_login_on(&self, server: &ServerConnection) -> bool {
        match &self.running {
            Some(running) => running.is_silent && !running.server.is_same(server),
            None => true,
        }
    }

    /// Records a new login on `server` and returns its number.
    fn begin_login(&mut self, server: &ServerConnection) -> u64 {
        if self.running.is_some() {
            self.silence_timeout = LOGIN_TIMEOUT.min(self.silence_timeout * 2);
        }

        self.started += 1;
        self.running = Some(RunningLogin { server: server.clone(), is_silent: false });
        self.started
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
            never = self.monitor_member(&server) => match never {},
        };
        let token = token.unwrap_or_else(|_| Err(login_timeout_error()));

        self.login.state.send_modify(|state| {
            let is_newest = state.started == self.number;
            match token {
                Ok(mut token) => {
                    if let Some(token) = &mut token {
                        token.set_sensitive(true);
                    }

                    state.token = token;
                    state.backoff = new_backoff();
                    state.paused_until = None;
                    state.silence_timeout = SILENCE_TIMEOUT;
                    state.generation += 1;
                }
                Err(_) if !is_newest => {}
                Err(mut failed) => {
                    // The request that needs the token was not sent.
                    if failed.class == ErrorClass::Unanswered {
                        failed.class = ErrorClass::NotSent;
                    }

                    state.paused_until = Some(Instant::now() + state.backoff.next_delay());
                    state.failure = Some((self.number, failed));
                }
            }

            if is_newest {
                state.running = None;
            }
        });
    }

    /// Keeps `is_silent` up to date.
    async fn monitor_member(&self, server: &ServerConnection) -> ! {
        let set_silent = |is_silent| {
            self.login.state.send_modify(|state| {
                if state.started == self.number
                    && let Some(running) = &mut state.running
                {
                    running.is_silent = is_silent;
                }
            });
        };

        loop {
            sleep(PROBE_INTERVAL).await;

            let mut serves = pin!(server.wait_until_serving());
            let silence_timeout = self.login.state.borrow().silence_timeout;
            let is_silent = timeout(silence_timeout, &mut serves).await.is_err();
            if is_silent {
                set_silent(true);
                serves.await;
                set_silent(false);
            }
        }
    }
}

impl Drop for LoginTask {
    fn drop(&mut self) {
        self.login.state.send_if_modified(|state| {
            let is_running = state.started == self.number && state.running.is_some();
            if is_running {
                state.running = None;
            }
            is_running
        });
    }
}
