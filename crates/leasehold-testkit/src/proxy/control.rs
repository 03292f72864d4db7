use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::mpsc as blocking;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinHandle, LocalSet};

use super::ProxyCounts;
use super::framing::{NewFraming, NotificationFilter};
use super::listener::Listener;
use super::relay::{self, CloseMode, Flow, Link, RelayPolicy, RelayState};
use crate::Port;

/// The number of ports to try, since another program may bind a port after we reserve it.
const PORT_ATTEMPTS: usize = 5;

/// A command from a method of [`Proxy`](super::Proxy).
#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    Cut,
    Reset,
    BlackHole,
    HoldRequests,
    Release,
    HoldReplies,
    CloseClients,
    DropReplies,
    DropNotifications,
    Delay(Duration),
    Throttle(usize),
    CutAfterReplyBytes { bytes: usize, once: bool },
    CutAfterRequestBytes(usize),
    Heal,
}

pub(super) struct FaultRequest {
    pub(super) fault: Fault,
    /// Receives the result once the fault is in effect.
    pub(super) done: blocking::Sender<io::Result<()>>,
}

/// Runs the proxy's thread until the sender of `requests` is dropped.
pub(super) fn run(
    upstream: String,
    new_framing: Option<NewFraming>,
    requests: mpsc::UnboundedReceiver<FaultRequest>,
    counts: watch::Sender<ProxyCounts>,
    started: oneshot::Sender<String>,
) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    LocalSet::new().block_on(&runtime, async {
        let (port, listener) = open().expect("a port is free");
        let _ = started.send(port.endpoint());
        ControlTask::new(upstream, new_framing, port, listener, counts).run(requests).await;
    });
}

fn open() -> io::Result<(Port, Listener)> {
    let mut attempt = 1;
    loop {
        let port = Port::reserve()?;
        match Listener::bind(&port.endpoint()) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && attempt < PORT_ATTEMPTS => attempt += 1,
            result => return result.map(|listener| (port, listener)),
        }
    }
}

/// The control task's handle to a connection.
struct Connection {
    state: Rc<RelayState>,
    task: JoinHandle<()>,
}

/// The source of `ProxyCounts`, shared by the relays and the control task.
pub(super) struct TrafficCounters {
    connections: RefCell<Vec<Rc<RelayState>>>,
    /// The cumulative counts. Receivers see a change at the next `publish`.
    pub(super) totals: RefCell<ProxyCounts>,
    counts: watch::Sender<ProxyCounts>,
}

impl TrafficCounters {
    /// Recomputes the counts and notifies the receivers if the counts changed.
    pub(super) fn publish(&self) {
        let states = self.connections.borrow();
        let now = ProxyCounts {
            connections: states.len(),
            held_bytes: states.iter().map(|state| state.held_bytes()).sum(),
            ..*self.totals.borrow()
        };
        self.counts.send_if_modified(|counts| std::mem::replace(counts, now) != now);
    }

    pub(super) fn remove_connection(&self, state: &Rc<RelayState>) {
        self.connections.borrow_mut().retain(|other| !Rc::ptr_eq(other, state));
        self.publish();
    }

    fn add_connection(&self, state: &Rc<RelayState>) {
        self.connections.borrow_mut().push(Rc::clone(state));
        self.totals.borrow_mut().accepted += 1;
        self.publish();
    }
}

struct ControlTask {
    upstream: Rc<str>,
    new_framing: Option<NewFraming>,
    port: Port,
    /// `None` while connections are refused.
    listener: Option<Listener>,
    connections: Vec<Connection>,
    black_hole: bool,
    link: Rc<Link>,
    drops_notifications: Rc<Cell<bool>>,
    /// The number of bytes after which a new connection is cut.
    reply_limit: Option<usize>,
    reply_limit_once: bool,
    request_limit: Option<usize>,
    counters: Rc<TrafficCounters>,
}

impl ControlTask {
    fn new(
        upstream: String,
        new_framing: Option<NewFraming>,
        port: Port,
        listener: Listener,
        counts: watch::Sender<ProxyCounts>,
    ) -> Self {
        Self {
            upstream: upstream.into(),
            new_framing,
            port,
            listener: Some(listener),
            connections: Vec::new(),
            black_hole: false,
            link: Rc::default(),
            drops_notifications: Rc::default(),
            reply_limit: None,
            reply_limit_once: false,
            request_limit: None,
            counters: Rc::new(TrafficCounters {
                connections: RefCell::default(),
                totals: RefCell::default(),
                counts,
            }),
        }
    }

    async fn run(mut self, mut requests: mpsc::UnboundedReceiver<FaultRequest>) {
        loop {
            tokio::select! {
                request = requests.recv() => match request {
                    Some(FaultRequest { fault, done }) => {
                        self.accept_pending();
                        let result = self.apply(fault).await;
                        self.counters.publish();
                        // The caller waits for the result, unless it is already panicking.
                        let _ = done.send(result);
                    }
                    None => return,
                },
                client = next_client(self.listener.as_ref()) => self.spawn_relay(client),
            }
        }
    }

    /// Accepts the backlog, so that a fault treats all connected clients as existing connections.
    fn accept_pending(&mut self) {
        while let Some(client) = self.listener.as_ref().and_then(Listener::try_accept) {
            self.spawn_relay(client);
        }
    }

    fn spawn_relay(&mut self, client: TcpStream) {
        self.connections.retain(|connection| !connection.task.is_finished());

        let flow = if self.black_hole { Flow::Hold } else { Flow::Pass };
        let policy = RelayPolicy { requests: flow, replies: flow, ..RelayPolicy::default() };
        let state = Rc::new(RelayState {
            policy: watch::Sender::new(policy),
            broken: Cell::new(false),
            undelivered: Cell::new(0),
            request_limit: self.request_limit,
            reply_limit: if self.reply_limit_once { self.reply_limit.take() } else { self.reply_limit },
            link: Rc::clone(&self.link),
            filter: self
                .new_framing
                .map(|new| NotificationFilter::new(new(), &self.drops_notifications).into()),
        });
        self.counters.add_connection(&state);

        let relay =
            relay::run(client, Rc::clone(&self.upstream), Rc::clone(&state), Rc::clone(&self.counters));
        self.connections.push(Connection { state, task: tokio::task::spawn_local(relay) });
    }

    async fn apply(&mut self, fault: Fault) -> io::Result<()> {
        match fault {
            Fault::Cut => {
                self.listener = None;
                self.close_connections(CloseMode::Close, |_| true).await;
            }
            Fault::Reset => {
                self.listener = None;
                self.close_connections(CloseMode::Reset, |_| true).await;
            }
            Fault::BlackHole => {
                self.black_hole = true;
                self.update_policies(|policy| {
                    policy.requests = Flow::Hold;
                    policy.replies = Flow::Hold;
                });
            }
            Fault::HoldRequests => self.update_policies(|policy| policy.requests = Flow::Hold),
            Fault::Release if self.black_hole => {}
            Fault::Release => self.update_policies(|policy| policy.requests = Flow::Pass),
            Fault::HoldReplies if self.black_hole => {}
            Fault::HoldReplies => self.update_policies(|policy| policy.replies = Flow::HoldData),
            Fault::CloseClients => self.update_policies(|policy| policy.client_closed = true),
            Fault::DropReplies => self.update_policies(|policy| policy.replies = Flow::Swallow),
            Fault::DropNotifications if self.new_framing.is_none() => {
                return Err(io::Error::other("the protocol is unknown: use `start_with_framing`"));
            }
            Fault::DropNotifications => self.drops_notifications.set(true),
            Fault::Delay(delay) => self.link.delay.set(delay),
            Fault::Throttle(rate) => self.link.rate.set(Some(rate)),
            Fault::CutAfterReplyBytes { bytes, once } => {
                self.reply_limit = Some(bytes);
                self.reply_limit_once = once;
            }
            Fault::CutAfterRequestBytes(bytes) => self.request_limit = Some(bytes),
            Fault::Heal => self.heal().await?,
        }
        Ok(())
    }

    async fn heal(&mut self) -> io::Result<()> {
        self.black_hole = false;
        self.link.delay.set(Duration::ZERO);
        self.link.rate.set(None);
        self.drops_notifications.set(false);
        self.reply_limit = None;
        self.request_limit = None;

        // The relays keep running while we wait for connections to close, so they must stop
        // dropping replies first.
        self.update_policies(|policy| {
            policy.requests = Flow::Pass;
            policy.replies = Flow::Pass;
        });
        self.close_connections(CloseMode::Close, |state| state.broken.get()).await;

        if self.listener.is_none() {
            self.listener = Some(Listener::bind(&self.port.endpoint())?);
        }
        Ok(())
    }

    /// Changes the policy of every connection. The new policy applies from the next chunk.
    fn update_policies(&self, mut change: impl FnMut(&mut RelayPolicy)) {
        for connection in &self.connections {
            connection.state.policy.send_modify(&mut change);
        }
    }

    /// Closes the selected connections and waits until their sockets are closed.
    async fn close_connections(&mut self, close_mode: CloseMode, which: impl Fn(&RelayState) -> bool) {
        let (ending_now, staying) =
            std::mem::take(&mut self.connections).into_iter().partition(|c: &Connection| which(&c.state));
        self.connections = staying;
        for connection in &ending_now {
            connection.state.policy.send_modify(|policy| policy.close_mode = Some(close_mode));
        }
        for connection in ending_now {
            // Even a relay that panicked has closed its sockets.
            let _ = connection.task.await;
        }
    }
}

/// Accepts the next client. Stays pending while connections are refused.
async fn next_client(listener: Option<&Listener>) -> TcpStream {
    match listener {
        Some(listener) => listener.accept().await,
        None => std::future::pending().await,
    }
}
