//! A TCP proxy that injects faults between a client and a server.
//!
//! ```no_run
//! # async fn test() {
//! use leasehold_testkit::proxy::Proxy;
//!
//! let proxy = Proxy::start("127.0.0.1:2379").await;
//! let url = format!("etcd://{}", proxy.endpoint());
//! // … a client connects to the URL, and then:
//! proxy.drop_replies(); // requests are executed, but the client gets no replies
//! proxy.wait_until(|counts| counts.swallowed_bytes > 0).await; // the server has replied
//! proxy.heal();
//! # }
//! ```
//!
//! # Faults
//!
//! Faults are deterministic: when a method returns, its fault has begun or ended. Faults can be
//! combined, and [`heal`](Proxy::heal) ends all of them.
//!
//! A fault acts on whole chunks, as read from the socket. To cut at an exact byte, use
//! [`cut_after_reply_bytes`](Proxy::cut_after_reply_bytes) or a related method. Bytes already
//! handed to the kernel count as delivered.
//!
//! | method | existing connections | new connections |
//! |---|---|---|
//! | [`cut`](Proxy::cut), [`reset`](Proxy::reset) | closed, aborted | refused |
//! | [`black_hole`](Proxy::black_hole) | silent both ways, nothing is lost | accepted, silent |
//! | [`hold_requests`](Proxy::hold_requests) | requests wait, replies pass | pass |
//! | [`hold_replies`](Proxy::hold_replies) | requests pass, replies wait | pass |
//! | [`close_clients`](Proxy::close_clients) | closed only on the client's side | pass |
//! | [`drop_replies`](Proxy::drop_replies) | requests pass, replies are lost | pass |
//! | [`drop_notifications`](Proxy::drop_notifications) | notifications are lost | the same |
//! | [`delay`](Proxy::delay) | delayed | delayed |
//! | [`throttle`](Proxy::throttle) | requests share a slow link | the same |
//!
//! # Implementation
//!
//! 1. The proxy has its own thread and runtime, so a test that blocks its runtime does not block
//!    the network. All state lives on this thread.
//! 2. A control task owns the listener and the connections. The task applies commands in order and
//!    acknowledges each once it is in effect. The caller blocks until then, for well under a
//!    millisecond.
//! 3. Each connection has a relay task (see `relay`), which reads its policy from a `watch`
//!    channel.
//! 4. Dropping the [`Proxy`] ends the thread and closes the connections.

mod control;
mod framing;
mod listener;
mod relay;

use std::sync::mpsc as blocking;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};

use control::{Fault, FaultRequest};
use framing::NewFraming;
pub use framing::{Frame, Framing};

/// A snapshot of a proxy's traffic counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ProxyCounts {
    /// The number of open connections.
    pub connections: usize,
    /// The total number of accepted connections.
    pub accepted: usize,
    /// The request bytes currently held back, on all connections.
    pub held_bytes: usize,
    /// The total number of dropped reply bytes.
    pub swallowed_bytes: usize,
    /// The total number of delivered request bytes, on all connections.
    pub request_bytes: usize,
    /// The total number of delivered reply bytes, on all connections.
    pub reply_bytes: usize,
    /// The total number of connections cut at a byte limit.
    pub cut_after_bytes: usize,
}

/// A fault-injecting proxy for a single server.
#[derive(Debug)]
pub struct Proxy {
    endpoint: String,
    counts: watch::Receiver<ProxyCounts>,
    /// `None` once dropped.
    commands: Option<mpsc::UnboundedSender<FaultRequest>>,
    thread: Option<JoinHandle<()>>,
}

impl Proxy {
    /// Starts a proxy for the server at `upstream` (`host:port`), which need not be up.
    ///
    /// While the server is down, the proxy accepts connections and resets them. A client sees the
    /// reset while connecting or at its first read.
    ///
    /// # Panics
    /// If the proxy cannot get a port or start its thread.
    ///
    /// # Cancel safety
    /// Dropping the future ends the proxy.
    pub async fn start(upstream: &str) -> Self {
        Self::spawn(upstream, None).await
    }

    /// Like [`start`](Self::start), for a server with the protocol `F`. Such a proxy forwards only
    /// whole frames to the client, and can [drop notifications](Self::drop_notifications).
    pub async fn start_with_framing<F: Framing + Default>(upstream: &str) -> Self {
        Self::spawn(upstream, Some(|| Box::new(F::default()))).await
    }

    async fn spawn(upstream: &str, new_framing: Option<NewFraming>) -> Self {
        let (commands, requests) = mpsc::unbounded_channel();
        let (counts_sender, counts) = watch::channel(ProxyCounts::default());
        let (started, start) = oneshot::channel();
        let upstream = upstream.to_owned();
        let thread = std::thread::Builder::new()
            .name("leasehold-proxy".into())
            .spawn(move || control::run(upstream, new_framing, requests, counts_sender, started))
            .unwrap_or_else(|error| panic!("failed to spawn the proxy thread: {error}"));
        let endpoint = start.await.expect("the proxy's thread starts");
        Self { endpoint, counts, commands: Some(commands), thread: Some(thread) }
    }

    /// Returns the address for clients, `127.0.0.1:<port>`. Cuts do not change the address.
    pub fn endpoint(&self) -> String {
        self.endpoint.clone()
    }

    /// Closes all connections and refuses new connections. Data that is held back is lost.
    ///
    /// A client sees a normal close, or a reset if the proxy had not read all its bytes.
    pub fn cut(&self) {
        self.inject_fault(Fault::Cut);
    }

    /// Like [`cut`](Self::cut), but the clients and the server see a reset.
    pub fn reset(&self) {
        self.inject_fault(Fault::Reset);
    }

    /// Stops forwarding data and closes in both directions. New connections are accepted but stay
    /// silent. Everything arrives after [`heal`](Self::heal), like retransmitted packets.
    pub fn black_hole(&self) {
        self.inject_fault(Fault::BlackHole);
    }

    /// Holds back requests on existing connections. Replies and new connections are not affected.
    pub fn hold_requests(&self) {
        self.inject_fault(Fault::HoldRequests);
    }

    /// Delivers the held requests and stops holding requests back.
    pub fn release(&self) {
        self.inject_fault(Fault::Release);
    }

    /// Holds back replies on existing connections until [`heal`](Self::heal). Requests and new
    /// connections are not affected.
    ///
    /// If the server dies meanwhile, only connections with held replies stay open.
    pub fn hold_replies(&self) {
        self.inject_fault(Fault::HoldReplies);
    }

    /// Closes the client side of existing connections, but keeps the server side and the held
    /// requests. After [`release`](Self::release), the server receives requests that the clients
    /// have already abandoned.
    ///
    /// The server side stays open until the server closes it, or until the next [`cut`](Self::cut).
    pub fn close_clients(&self) {
        self.inject_fault(Fault::CloseClients);
    }

    /// Drops all further replies on existing connections. Requests and new connections are not
    /// affected.
    ///
    /// A connection cannot recover once it has lost a reply or forwarded a request during this
    /// fault. [`heal`](Self::heal) closes such connections.
    pub fn drop_replies(&self) {
        self.inject_fault(Fault::DropReplies);
    }

    /// Drops all further notifications, on existing and new connections. Requests and their replies
    /// pass, and no connection is closed.
    ///
    /// # Panics
    /// If the proxy was not [started with a framing](Self::start_with_framing).
    pub fn drop_notifications(&self) {
        self.inject_fault(Fault::DropNotifications);
    }

    /// Delays all further data by `delay`, in each direction. Zero ends the delay.
    pub fn delay(&self, delay: Duration) {
        self.inject_fault(Fault::Delay(delay));
    }

    /// Limits the requests of all connections together to `bytes_per_second`, until
    /// [`heal`](Self::heal). Excess requests wait. Replies are not affected.
    pub fn throttle(&self, bytes_per_second: usize) {
        self.inject_fault(Fault::Throttle(bytes_per_second.max(1)));
    }

    /// Delivers `bytes` reply bytes on each new connection, and cuts the connection at the next
    /// reply byte. So the server executes a request, but the client never learns the result. Lasts
    /// until [`heal`](Self::heal).
    pub fn cut_after_reply_bytes(&self, bytes: usize) {
        self.inject_fault(Fault::CutAfterReplyBytes { bytes, once: false });
    }

    /// Like [`cut_after_reply_bytes`](Self::cut_after_reply_bytes), for the next connection only.
    pub fn cut_once_after_reply_bytes(&self, bytes: usize) {
        self.inject_fault(Fault::CutAfterReplyBytes { bytes, once: true });
    }

    /// Delivers `bytes` request bytes on each new connection, and cuts the connection at the next
    /// request byte. Lasts until [`heal`](Self::heal).
    pub fn cut_after_request_bytes(&self, bytes: usize) {
        self.inject_fault(Fault::CutAfterRequestBytes(bytes));
    }

    /// Ends all faults. Accepts connections again, delivers held data, and closes connections that
    /// lost replies.
    ///
    /// # Panics
    /// If the port was taken while connections were refused.
    pub fn heal(&self) {
        self.inject_fault(Fault::Heal);
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        self.counts().connections
    }

    /// Returns the current counts.
    pub fn counts(&self) -> ProxyCounts {
        *self.counts.borrow()
    }

    /// Waits until the counts satisfy `predicate`, and returns them.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_until(&self, predicate: impl FnMut(&ProxyCounts) -> bool) -> ProxyCounts {
        *self.counts.clone().wait_for(predicate).await.expect("the proxy's thread runs")
    }

    fn inject_fault(&self, fault: Fault) {
        let (done, acknowledged) = blocking::channel();
        let commands = self.commands.as_ref().expect("the proxy is not dropped");
        commands.send(FaultRequest { fault, done }).expect("the proxy's thread runs");
        let result = acknowledged.recv().expect("the proxy's thread runs");
        result.unwrap_or_else(|error| panic!("the proxy failed to apply {fault:?}: {error}"));
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.commands = None;
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has already been printed.
            let _ = thread.join();
        }
    }
}
