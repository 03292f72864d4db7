//! Faults of the connections between workers and servers.

use std::time::Duration;

use async_trait::async_trait;
use leasehold_testkit::SeededRng;
use leasehold_testkit::proxy::Proxy;
use tokio::time::sleep;

use super::fault::{Fault, FaultClass, FaultContext, Injection};
use crate::service::ServiceKind;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionFaultKind {
    /// Connections are closed, and new connections refused.
    Cut,
    /// Connections are aborted, and new connections refused.
    Reset,
    /// No data passes in either direction.
    BlackHole,
    /// Requests wait, replies pass.
    HoldRequests,
    /// Requests pass, replies are lost.
    DropReplies,
    /// All data is delayed.
    Delay,
    /// Each new connection is cut during a reply, so the request takes effect unconfirmed.
    CutOnReply,
    /// Each new connection is cut in the middle of a request.
    CutOnRequest,
    /// The client's end is closed, and its requests arrive much later.
    LateRequests,
}

/// A fault on all routes of a worker, or on all routes to a server.
#[derive(Debug)]
pub(super) struct ConnectionFault {
    kind: ConnectionFaultKind,
    /// Pairs of worker and server.
    routes: Vec<(usize, usize)>,
}

impl ConnectionFault {
    pub(super) fn new(kind: ConnectionFaultKind) -> Self {
        Self { kind, routes: Vec::new() }
    }

    fn proxies<'a>(&'a self, context: &'a FaultContext) -> impl Iterator<Item = &'a Proxy> {
        self.routes.iter().map(|(member, server)| &context.pool.workers()[*member].proxies[*server])
    }
}

#[async_trait]
impl Fault for ConnectionFault {
    fn name(&self) -> &'static str {
        match self.kind {
            ConnectionFaultKind::Cut => "cut",
            ConnectionFaultKind::Reset => "reset",
            ConnectionFaultKind::BlackHole => "black-hole",
            ConnectionFaultKind::HoldRequests => "one-way-in",
            ConnectionFaultKind::DropReplies => "one-way-out",
            ConnectionFaultKind::Delay => "delay",
            ConnectionFaultKind::CutOnReply => "cut-on-reply",
            ConnectionFaultKind::CutOnRequest => "cut-on-request",
            ConnectionFaultKind::LateRequests => "late-requests",
        }
    }

    fn class(&self) -> FaultClass {
        FaultClass::Connection
    }

    fn services(&self) -> &'static [ServiceKind] {
        &ServiceKind::WITH_SERVERS
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &SeededRng) -> Option<Injection> {
        let members = context.pool.workers();
        let servers = members[0].proxies.len();
        let target = if rng.chance(400) {
            let server = rng.index(servers);
            self.routes = (0..members.len()).map(|member| (member, server)).collect();
            format!("all to server {server}")
        } else {
            let member = rng.index(members.len());
            self.routes = (0..servers).map(|server| (member, server)).collect();
            format!("process {member}")
        };
        // Both shorter and longer than the TTL.
        Some(Injection { target, duration: rng.millis_in(100..=5000) })
    }

    async fn inject(&mut self, context: &FaultContext, rng: &SeededRng) {
        let delay = rng.millis_in(20..=600);
        let bytes = rng.index(400);
        for proxy in self.proxies(context) {
            match self.kind {
                ConnectionFaultKind::Cut => proxy.cut(),
                ConnectionFaultKind::Reset => proxy.reset(),
                ConnectionFaultKind::BlackHole => proxy.black_hole(),
                ConnectionFaultKind::HoldRequests | ConnectionFaultKind::LateRequests => {
                    proxy.hold_requests()
                }
                ConnectionFaultKind::DropReplies => proxy.drop_replies(),
                ConnectionFaultKind::Delay => proxy.delay(delay),
                ConnectionFaultKind::CutOnReply | ConnectionFaultKind::CutOnRequest => {
                    // Clients reconnect only after the old connection fails.
                    proxy.cut();
                    proxy.heal();
                    match self.kind {
                        ConnectionFaultKind::CutOnReply => proxy.cut_after_reply_bytes(bytes),
                        _ => proxy.cut_after_request_bytes(bytes),
                    }
                }
            }
        }

        if self.kind == ConnectionFaultKind::LateRequests {
            // Let some requests accumulate.
            sleep(Duration::from_millis(300)).await;
            self.proxies(context).for_each(Proxy::close_clients);
        }
    }

    async fn heal(&mut self, context: &FaultContext) {
        if self.kind == ConnectionFaultKind::LateRequests {
            self.proxies(context).for_each(Proxy::release);
            sleep(Duration::from_millis(50)).await;
            // Otherwise the server never sees the clients disconnect. Redis, which does not probe
            // them, would keep their subscriptions.
            self.proxies(context).for_each(Proxy::cut);
        }
        self.proxies(context).for_each(Proxy::heal);
        self.routes.clear();
    }
}
