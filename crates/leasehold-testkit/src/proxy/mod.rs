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
//! Faults are deterministic: by the time a method returns, it has taken effect. You can combine
//! several faults and clear them all with [`heal`](Proxy::heal).
//!
//! Faults apply to whole chunks of data as they are read from the socket. To cut a connection at an
//! exact byte, use [`cut_after_reply_bytes`](Proxy::cut_after_reply_bytes) or a related method.
//! Bytes that have already been handed to the kernel count as delivered.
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
//! 2. A control task owns the listener and the connections. It applies commands in order and
//!    acknowledges each one once it has taken effect. The caller blocks until its command is
//!    acknowledged, which takes well under a millisecond.
//! 3. Each connection has a relay task (see `relay`), which reads its policy from a `watch`
//!    channel.
//! 4. Dropping the [`Proxy`] stops the thread and closes the connections.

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
    /// The number of request bytes currently held back across all connections.
    pub held_bytes: usize,
    /// The total number of dropped reply bytes.
    pub swallowed_bytes: usize,
    /// The total number of request bytes delivered across all connections.
    pub request_bytes: usize,
    /// The total number of reply bytes delivered across all connections.
    pub reply_bytes: usize,
    /// The total number of connections that were cut because they exceeded a byte limit.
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
    /// Starts a proxy for the server at `upstream` (`host:port`). The server doesn't have to be
    /// running yet.
    ///
    /// While the server is down, the proxy accepts connections and then resets them. A client sees
    /// the reset either while connecting or on its first read.
    ///
    /// # Panics
    /// Panics if the proxy cannot get a port or start its thread.
    ///
    /// # Cancel safety
    /// Dropping the future stops the proxy.
    pub async fn start(upstream: &str) -> Self {
        Self::spawn(upstream, None).await
    }

    /// Like [`start`](Self::start), but parses the server's protocol with `F`.
    ///
    /// The resulting proxy only forwards whole frames to the client, and it can [drop
    /// notifications](Self::drop_notifications).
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

    /// Returns the address that clients should connect to, as `127.0.0.1:<port>`.
    ///
    /// The address stays the same when connections are cut.
    pub fn endpoint(&self) -> String {
        self.endpoint.clone()
    }

    /// Closes all connections and refuses new ones.
    ///
    /// Any data that was being held back is lost. A client normally sees its connection close
    /// cleanly, but gets a TCP reset if the proxy had not yet read all of that client's data.
    pub fn cut(&self) {
        self.inject_fault(Fault::Cut);
    }

    /// Like [`cut`](Self::cut), but the clients and the server see a TCP reset.
    pub fn reset(&self) {
        self.inject_fault(Fault::Reset);
    }

    /// Silently stops all traffic in both directions.
    ///
    /// Neither side receives any data, and if one side closes the connection, the other doesn't
    /// notice. New connections are accepted but stay silent. Once you call [`heal`](Self::heal),
    /// all the delayed traffic arrives, as if the packets had been retransmitted.
    pub fn black_hole(&self) {
        self.inject_fault(Fault::BlackHole);
    }

    /// Holds back requests on existing connections, without affecting replies or new connections.
    pub fn hold_requests(&self) {
        self.inject_fault(Fault::HoldRequests);
    }

    /// Delivers the requests that were held back and lets new ones through.
    pub fn release(&self) {
        self.inject_fault(Fault::Release);
    }

    /// Holds back replies on existing connections until you call [`heal`](Self::heal).
    ///
    /// Requests and new connections are not affected. If the server dies in the meantime, a
    /// connection stays open only if it has undelivered replies.
    pub fn hold_replies(&self) {
        self.inject_fault(Fault::HoldReplies);
    }

    /// Disconnects the current clients, but keeps the proxy's connections to the server open and
    /// retains any requests that are being held back.
    ///
    /// If you then call [`release`](Self::release), the server receives requests that the clients
    /// have already abandoned.
    ///
    /// The server side stays open until the server closes it, or until the next [`cut`](Self::cut).
    pub fn close_clients(&self) {
        self.inject_fault(Fault::CloseClients);
    }

    /// Starts dropping all replies on existing connections, without affecting requests or new
    /// connections.
    ///
    /// A connection cannot recover if it loses a reply or forwards a request while this fault is
    /// active. [`heal`](Self::heal) closes those connections.
    pub fn drop_replies(&self) {
        self.inject_fault(Fault::DropReplies);
    }

    /// Starts dropping all notifications, on both existing and new connections.
    ///
    /// Requests and their replies still get through, and connections stay open.
    ///
    /// # Panics
    /// Panics if the proxy was not created with [`start_with_framing`](Self::start_with_framing).
    pub fn drop_notifications(&self) {
        self.inject_fault(Fault::DropNotifications);
    }

    /// Adds a latency of `delay` in each direction to all data sent from now on.
    ///
    /// Pass zero to remove the delay.
    pub fn delay(&self, delay: Duration) {
        self.inject_fault(Fault::Delay(delay));
    }

    /// Limits the combined request bandwidth of all connections to `bytes_per_second`.
    ///
    /// Requests that exceed the limit are queued. Replies are not affected. The limit applies
    /// until you call [`heal`](Self::heal).
    pub fn throttle(&self, bytes_per_second: usize) {
        self.inject_fault(Fault::Throttle(bytes_per_second.max(1)));
    }

    /// Cuts each new connection once the server has sent more than the given number of bytes.
    ///
    /// Only the first `bytes` bytes are delivered. Use this to have the server execute a request
    /// without the client ever learning the result. The fault lasts until you call
    /// [`heal`](Self::heal).
    pub fn cut_after_reply_bytes(&self, bytes: usize) {
        self.inject_fault(Fault::CutAfterReplyBytes { bytes, once: false });
    }

    /// Like [`cut_after_reply_bytes`](Self::cut_after_reply_bytes), but only affects the next
    /// connection.
    pub fn cut_once_after_reply_bytes(&self, bytes: usize) {
        self.inject_fault(Fault::CutAfterReplyBytes { bytes, once: true });
    }

    /// Cuts each new connection once the client has sent more than the given number of bytes.
    ///
    /// Only the first `bytes` bytes are delivered. The fault lasts until you call
    /// [`heal`](Self::heal).
    pub fn cut_after_request_bytes(&self, bytes: usize) {
        self.inject_fault(Fault::CutAfterRequestBytes(bytes));
    }

    /// Clears all faults.
    ///
    /// The proxy starts accepting connections again, delivers the data it was holding back and
    /// closes any connections that lost replies.
    ///
    /// # Panics
    /// Panics if something else took the port while the proxy was refusing connections.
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
            // If the thread panicked, the message has already been printed.
            let _ = thread.join();
        }
    }
}
