//! Delivery of calls to the service.
//!
//! # Implementation
//!
//! 1. Without a fault or outage, a call is applied immediately, in the caller's task.
//! 2. Otherwise a *delivery task* applies the request when possible, and replies over a channel.
//!    The task outlives a cancelled caller, just as a real request does.
//! 3. The caller waits for the reply, the request timeout or a broken connection. The last two give
//!    `Indeterminate`.
//! 4. Every transaction checks that its session is alive. A late delivery gets the same check, and
//!    a late enqueue also checks its attempt's tombstone.
//! 5. A wait ([`Connection::wait_until_changed`]) is woken only by its [topic](Topic) or by the end
//!    of the session. No change is reported while the network or the service is down, or while the
//!    network drops notifications. Dropping the wait removes its registration.
//! 6. No fault bypasses the network. During a partition, every new request fails with
//!    `Unavailable`.

pub(crate) mod fault;
pub(crate) mod network;

use std::sync::Arc;
use std::time::Duration;

use leasehold_core::backend::replica::Registration;
use leasehold_core::backend::{
    AttemptId, BackendError, BackendErrorKind, KeyPath, LivenessCell, LossReason, Timestamp,
};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use self::fault::{Call, Fault, Operation};
use self::network::Network;
use crate::error::{denied, indeterminate, session_lost, unavailable};
use crate::service::shared::SharedService;
use crate::service::state::{ServiceState, Topic};

/// The description of a call, for the hook and for errors.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallContext<'a> {
    pub(crate) operation: Operation,
    pub(crate) path: Option<&'a KeyPath>,
    pub(crate) attempt: Option<AttemptId>,
}

impl<'a> CallContext<'a> {
    pub(crate) fn new(operation: Operation) -> Self {
        Self { operation, path: None, attempt: None }
    }

    pub(crate) fn at(operation: Operation, path: &'a KeyPath, attempt: Option<AttemptId>) -> Self {
        Self { operation, path: Some(path), attempt }
    }
}

/// The age of the state that a read returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Staleness {
    Newest,
    Oldest,
}

/// The client's side of a network.
#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) service: Arc<SharedService>,
    pub(crate) network: Arc<Network>,
    pub(crate) session: Option<(u64, Arc<LivenessCell>)>,
    pub(crate) timeout: Duration,
}

impl Connection {
    /// Calls the service, and marks the session as lost if the reply is `SessionLost`.
    pub(crate) async fn call<T, A>(&self, call_context: CallContext<'_>, apply: A) -> Result<T, BackendError>
    where
        T: Send + 'static,
        A: FnOnce(&mut ServiceState, Timestamp) -> Result<T, BackendError> + Send + 'static,
    {
        // Calls that never wait would starve other tasks on this thread.
        tokio::task::coop::consume_budget().await;

        let fault = self.next_fault(call_context);
        let response = if fault == Fault::None && self.is_reachable() {
            self.service.transact(apply)
        } else {
            // Boxed, because this future's timers would enlarge every call.
            Box::pin(self.call_with_fault(call_context.operation, fault, apply)).await
        };
        self.end_session_if_lost(response)
    }

    fn end_session_if_lost<T>(&self, response: Result<T, BackendError>) -> Result<T, BackendError> {
        if let Err(error) = &response
            && error.kind() == BackendErrorKind::SessionLost
            && let Some((_, liveness)) = &self.session
        {
            liveness.end(LossReason::SessionEnded);
        }
        response
    }

    async fn call_with_fault<T, A>(
        &self,
        operation: Operation,
        fault: Fault,
        apply: A,
    ) -> Result<T, BackendError>
    where
        T: Send + 'static,
        A: FnOnce(&mut ServiceState, Timestamp) -> Result<T, BackendError> + Send + 'static,
    {
        match fault {
            // `Wake`, `LoseEvent` and `Stale` do not apply to these requests.
            Fault::None | Fault::Wake(_) | Fault::LoseEvent(_) | Fault::Stale => {
                self.send(operation, apply).await
            }
            _ if self.network.state().is_cut() => Err(unavailable(operation)),
            Fault::Refuse => Err(unavailable(operation)),
            Fault::Deny => Err(denied(operation)),
            Fault::Delay(time) => self.exchange(operation, time, apply).await,
            Fault::LoseRequest => Err(indeterminate(operation)),
            Fault::LoseReply => match self.send(operation, apply).await {
                Err(error) if error.kind() == BackendErrorKind::Unavailable => Err(error),
                _ => Err(indeterminate(operation)),
            },
            Fault::DelayReply(time) | Fault::StrayReply(time) => match self.send(operation, apply).await {
                Err(error) if error.kind() == BackendErrorKind::Indeterminate => Err(error),
                response => self.delay_reply(operation, fault, time, response).await,
            },
            Fault::DeliverLate(time) => {
                drop(self.spawn_delivery(time, apply));
                Err(indeterminate(operation))
            }
        }
    }

    /// Calls the service without a delivery task, so `apply` can borrow from the caller. The
    /// request is never applied late.
    pub(crate) async fn call_inline<T>(
        &self,
        call_context: CallContext<'_>,
        apply: impl FnOnce(&mut ServiceState, Timestamp, Staleness) -> Result<T, BackendError> + Send,
    ) -> Result<T, BackendError> {
        let response = self.call_inline_with_faults(call_context, apply).await;
        self.end_session_if_lost(response)
    }

    async fn call_inline_with_faults<T>(
        &self,
        call_context: CallContext<'_>,
        apply: impl FnOnce(&mut ServiceState, Timestamp, Staleness) -> Result<T, BackendError> + Send,
    ) -> Result<T, BackendError> {
        tokio::task::coop::consume_budget().await;

        let operation = call_context.operation;
        let fault = self.next_fault(call_context);
        let staleness = if fault == Fault::Stale { Staleness::Oldest } else { Staleness::Newest };
        let apply = |state: &mut ServiceState, now| apply(state, now, staleness);

        let delay = match fault {
            Fault::None | Fault::Wake(_) | Fault::LoseEvent(_) | Fault::Stale => Duration::ZERO,
            _ if self.network.state().is_cut() => return Err(unavailable(operation)),
            Fault::DelayReply(time) | Fault::StrayReply(time) if self.is_reachable() => {
                let response = self.service.transact(apply);
                return self.delay_reply(operation, fault, time, response).await;
            }
            Fault::Delay(time) | Fault::DelayReply(time) | Fault::StrayReply(time) => time,
            Fault::Refuse => return Err(unavailable(operation)),
            Fault::Deny => return Err(denied(operation)),
            Fault::LoseRequest | Fault::LoseReply | Fault::DeliverLate(_) => {
                return Err(indeterminate(operation));
            }
        };

        if delay.is_zero() && self.is_reachable() {
            return self.service.transact(apply);
        }

        let network_state = self.network.state();
        if network_state.is_cut() {
            return Err(unavailable(operation));
        }

        let answered = async {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            self.service.wait_until_running().await;
            self.network.wait_until(|network| network.carries_replies()).await;
        };
        tokio::select! {
            biased;
            () = answered => self.service.transact(apply),
            () = self.network.wait_broken(network_state) => Err(indeterminate(operation)),
            () = tokio::time::sleep(self.timeout) => Err(indeterminate(operation)),
        }
    }

    async fn delay_reply<T>(
        &self,
        operation: Operation,
        fault: Fault,
        delay: Duration,
        response: Result<T, BackendError>,
    ) -> Result<T, BackendError> {
        let arrives = async {
            tokio::time::sleep(delay).await;
            delay < self.timeout && self.network.state().carries_replies()
        };
        let survives_disconnects = matches!(fault, Fault::StrayReply(_));

        tokio::select! {
            biased;
            true = arrives => response,
            () = self.network.wait_broken(self.network.state()), if !survives_disconnects => Err(indeterminate(operation)),
            () = tokio::time::sleep(self.timeout) => Err(indeterminate(operation)),
        }
    }

    fn next_fault(&self, call_context: CallContext<'_>) -> Fault {
        self.service.faults.next(|nth| Call {
            operation: call_context.operation,
            session: self.session.as_ref().map(|(session, _)| session.to_string()),
            path: call_context.path.cloned(),
            attempt: call_context.attempt,
            nth,
        })
    }

    async fn send<T, A>(&self, operation: Operation, apply: A) -> Result<T, BackendError>
    where
        T: Send + 'static,
        A: FnOnce(&mut ServiceState, Timestamp) -> Result<T, BackendError> + Send + 'static,
    {
        if self.is_reachable() {
            return self.service.transact(apply);
        }

        self.exchange(operation, Duration::ZERO, apply).await
    }

    /// Spawns a delivery task and waits for the reply.
    async fn exchange<T, A>(&self, operation: Operation, delay: Duration, apply: A) -> Result<T, BackendError>
    where
        T: Send + 'static,
        A: FnOnce(&mut ServiceState, Timestamp) -> Result<T, BackendError> + Send + 'static,
    {
        let network_state = self.network.state();
        if network_state.is_cut() {
            return Err(unavailable(operation));
        }

        let delivery = self.spawn_delivery(delay, apply);
        let answered = async {
            match delivery.await {
                Ok(response) if self.network.state().carries_replies() => response,
                _ => std::future::pending().await,
            }
        };

        tokio::select! {
            biased;
            response = answered => response,
            () = self.network.wait_broken(network_state) => Err(indeterminate(operation)),
            () = tokio::time::sleep(self.timeout) => Err(indeterminate(operation)),
        }
    }

    fn spawn_delivery<T, A>(&self, delay: Duration, apply: A) -> oneshot::Receiver<Result<T, BackendError>>
    where
        T: Send + 'static,
        A: FnOnce(&mut ServiceState, Timestamp) -> Result<T, BackendError> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let service = Arc::clone(&self.service);
        let network = Arc::clone(&self.network);

        tokio::spawn(async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            service.wait_until_running().await;

            // Decide now, so a lost reply stays lost even if the caller is polled after `heal`.
            let carries_reply = network.state().carries_replies();
            let response = service.transact(apply);
            if carries_reply {
                let _ = sender.send(response);
            }
        });

        receiver
    }

    /// Waits until `differs` returns `true`, checking whenever `topic` changes. Fails with
    /// `SessionLost` when `closing` is cancelled.
    pub(crate) async fn wait_until_changed(
        &self,
        call_context: CallContext<'_>,
        topic: Topic,
        closing: &CancellationToken,
        differs: impl Fn(&ServiceState) -> bool + Send,
    ) -> Result<(), BackendError> {
        tokio::task::coop::consume_budget().await;

        let fault = self.next_fault(call_context);
        match fault {
            Fault::Refuse => return Ok(()),
            Fault::Deny => return Err(denied(call_context.operation)),
            _ => {}
        }

        let reported = async {
            self.wait_until_different(topic, differs).await;
            match fault {
                Fault::Delay(time) => tokio::time::sleep(time).await,
                Fault::LoseEvent(time) => {
                    tokio::time::sleep(time).await;
                    self.network.interrupt();
                }
                _ => return,
            }
            self.wait_until_notifiable().await;
        };
        let woken = async {
            match fault {
                Fault::Wake(time) => tokio::time::sleep(time).await,
                _ => std::future::pending().await,
            }
        };

        tokio::select! {
            biased;
            () = closing.cancelled() => Err(session_lost()),
            () = reported => Ok(()),
            () = woken => Ok(()),
        }
    }

    async fn wait_until_different(&self, topic: Topic, differs: impl Fn(&ServiceState) -> bool + Send) {
        loop {
            let registered = self.service.transact(|state, _| {
                if differs(state) {
                    return None;
                }

                let (registration, notified) = state.waiters.register(topic.clone());
                Some((WaiterGuard { service: &self.service, registration }, notified))
            });

            match registered {
                Some((_watching, notified)) => notified.await,
                None if self.is_notifiable() => return,
                None => self.wait_until_notifiable().await,
            }
        }
    }

    fn is_reachable(&self) -> bool {
        self.service.is_running() && self.network.state().carries_replies()
    }

    fn is_notifiable(&self) -> bool {
        self.service.is_running() && self.network.state().carries_notifications()
    }

    /// Waits until notifications from the service can get through.
    pub(crate) async fn wait_until_notifiable(&self) {
        while !self.is_notifiable() {
            self.network.wait_until(|network| network.carries_notifications()).await;
            self.service.wait_until_running().await;
        }
    }
}

/// A guard that unregisters the waiter when the wait ends or is dropped.
struct WaiterGuard<'a> {
    service: &'a SharedService,
    registration: Registration<Topic>,
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.service.state.lock().waiters.unregister(&self.registration);
    }
}
