//! The task that relays a single connection.
//!
//! # Implementation
//!
//! 1. Each direction has a reader, a bounded queue of chunks and a writer, which lets the proxy
//!    keep reading and counting bytes while they are delayed or held back.
//! 2. Both readers and writers run in a single task on the proxy's thread. They check the
//!    [`RelayPolicy`] before each chunk. A writer with a held chunk waits for a policy change.
//! 3. The task closes its sockets when both directions have ended, when a byte limit is reached, or
//!    when the policy demands it.
//! 4. When one direction reaches EOF, it is forwarded as a half-close after the preceding bytes.
//! 5. When one side disconnects, the opposite direction keeps going. Held requests reach the server
//!    even after the client has disconnected.
//! 6. A [`NotificationFilter`] gets every reply byte from the start of the connection, so it knows
//!    where frames begin. An incomplete frame waits in the filter until the stream ends.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::control::TrafficCounters;
use super::framing::NotificationFilter;

const MAX_CHUNK_BYTES: usize = 16 << 10;

/// The queue capacity per direction. A full queue stops the reader, which slows the sender.
const MAX_QUEUED_CHUNKS: usize = 1024;

/// What to do with the chunks flowing in one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Flow {
    #[default]
    Pass,
    Hold,
    /// Like `Hold`, but the end of the stream passes if no chunk is held.
    HoldData,
    Swallow,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CloseMode {
    Close,
    Reset,
}

/// The faults that apply to a connection.
#[derive(Debug, Default)]
pub(super) struct RelayPolicy {
    pub(super) requests: Flow,
    pub(super) replies: Flow,
    /// `true` if the client side is closed while the server side stays open.
    pub(super) client_closed: bool,
    pub(super) close_mode: Option<CloseMode>,
}

/// The link speed, shared by all of a proxy's connections.
#[derive(Default)]
pub(super) struct Link {
    pub(super) delay: Cell<Duration>,
    /// The request bytes per second, if limited.
    pub(super) rate: Cell<Option<usize>>,
    /// A fair lock, held while the link carries bytes.
    in_use: tokio::sync::Mutex<()>,
}

impl Link {
    /// Writes at the link's rate, in pieces, so that the connections take turns.
    async fn send(&self, to: &mut WriteHalf<'_>, mut bytes: &[u8]) -> io::Result<()> {
        while let Some(rate) = self.rate.get().filter(|_| !bytes.is_empty()) {
            let (piece, rest) = bytes.split_at(bytes.len().min(rate.div_ceil(5)));
            let turn = self.in_use.lock().await;
            tokio::time::sleep(Duration::from_secs_f64(piece.len() as f64 / rate as f64)).await;
            drop(turn);
            to.write_all(piece).await?;
            bytes = rest;
        }
        to.write_all(bytes).await
    }
}

/// The state shared by the control task and the relay.
pub(super) struct RelayState {
    pub(super) policy: watch::Sender<RelayPolicy>,
    /// `true` if replies were dropped or will be dropped.
    pub(super) broken: Cell<bool>,
    /// The number of request bytes that have been read but not yet delivered.
    pub(super) undelivered: Cell<usize>,
    pub(super) request_limit: Option<usize>,
    pub(super) reply_limit: Option<usize>,
    pub(super) link: Rc<Link>,
    /// `None` if the protocol is unknown.
    pub(super) filter: Option<RefCell<NotificationFilter>>,
}

impl RelayState {
    pub(super) fn held_bytes(&self) -> usize {
        if self.policy.borrow().requests == Flow::Hold { self.undelivered.get() } else { 0 }
    }
}

/// The bytes of a single read, and the earliest time to forward them.
struct Chunk {
    bytes: Vec<u8>,
    due: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Requests,
    Replies,
}

struct LimitReached;

/// Relays a connection until it ends.
pub(super) async fn run(
    mut client: TcpStream,
    upstream: Rc<str>,
    state: Rc<RelayState>,
    counters: Rc<TrafficCounters>,
) {
    let mut policy = state.policy.subscribe();
    let mut server = None;
    let close_mode = tokio::select! {
        biased;
        close_mode = wait_for_close_request(&mut policy) => close_mode,
        close_mode = relay(&mut client, &mut server, &upstream, &state, &counters) => close_mode,
    };
    if close_mode == CloseMode::Reset {
        for socket in [Some(&client), server.as_ref()].into_iter().flatten() {
            // Fails if the peer has already reset the socket.
            let _ = socket.set_zero_linger();
        }
    }
    drop((client, server));
    counters.remove_connection(&state);
}

async fn wait_for_close_request(policy: &mut watch::Receiver<RelayPolicy>) -> CloseMode {
    match policy.wait_for(|policy| policy.close_mode.is_some()).await {
        Ok(policy) => policy.close_mode.unwrap_or(CloseMode::Close),
        Err(_) => CloseMode::Close,
    }
}

/// Forwards data in both directions, then returns how to close the sockets.
async fn relay(
    client: &mut TcpStream,
    server: &mut Option<TcpStream>,
    upstream: &str,
    state: &RelayState,
    counters: &TrafficCounters,
) -> CloseMode {
    // Until a black hole ends, the server must not see the connection.
    wait_for_flow(state, Direction::Replies, |flow| flow != Flow::Hold).await;
    let Ok(stream) = TcpStream::connect(upstream).await else { return CloseMode::Reset };
    let server = server.insert(stream);
    // Otherwise each chunk would wait until the previous chunk is acknowledged.
    if client.set_nodelay(true).and_then(|()| server.set_nodelay(true)).is_err() {
        return CloseMode::Reset;
    }

    let (from_client, to_client) = client.split();
    let (from_server, to_server) = server.split();
    let (requests, requests_out) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let (replies, replies_out) = mpsc::channel(MAX_QUEUED_CHUNKS);

    let both = async {
        tokio::try_join!(
            read(from_client, requests, state, counters, Direction::Requests),
            write(to_server, requests_out, state, counters, Direction::Requests),
            read(from_server, replies, state, counters, Direction::Replies),
            write(to_client, replies_out, state, counters, Direction::Replies),
        )
    };
    // Reaching a byte limit also closes the connection normally.
    let _ = both.await;
    CloseMode::Close
}

/// Reads chunks into the queue until the stream ends.
async fn read(
    mut from: ReadHalf<'_>,
    chunks: mpsc::Sender<Chunk>,
    state: &RelayState,
    counters: &TrafficCounters,
    direction: Direction,
) -> Result<(), LimitReached> {
    let mut buffer = vec![0; MAX_CHUNK_BYTES];
    let filter = state.filter.as_ref().filter(|_| direction == Direction::Replies);
    let enqueue = async |bytes: Vec<u8>| {
        let due = Instant::now() + state.link.delay.get();
        if bytes.is_empty() { Ok(()) } else { chunks.send(Chunk { bytes, due }).await }
    };

    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        if direction == Direction::Requests {
            if state.policy.borrow().client_closed {
                continue;
            }
            state.undelivered.set(state.undelivered.get() + length);
            counters.publish();
        }

        let bytes = &buffer[..length];
        let bytes = filter.map_or_else(|| bytes.to_vec(), |filter| filter.borrow_mut().forward(bytes));
        if enqueue(bytes).await.is_err() {
            break;
        }
    }

    if let Some(rest) = filter.map(|filter| filter.borrow_mut().take_incomplete()) {
        // Fails only if the writer has exited.
        let _ = enqueue(rest).await;
    }
    Ok(())
}

/// Forwards queued chunks according to the policy, and then the end of the stream.
async fn write(
    mut to: WriteHalf<'_>,
    mut chunks: mpsc::Receiver<Chunk>,
    state: &RelayState,
    counters: &TrafficCounters,
    direction: Direction,
) -> Result<(), LimitReached> {
    let mut policy = state.policy.subscribe();
    let mut allowance = match direction {
        Direction::Requests => state.request_limit,
        Direction::Replies => state.reply_limit,
    };
    let mut peer_closed = false;

    loop {
        let chunk = tokio::select! {
            chunk = chunks.recv() => chunk,
            _ = policy.wait_for(|policy| policy.client_closed),
                if direction == Direction::Replies && !peer_closed =>
            {
                let _ = to.shutdown().await;
                peer_closed = true;
                continue;
            }
        };
        let Some(chunk) = chunk else { break };

        tokio::time::sleep_until(chunk.due).await;
        let passes = pass_or_swallow(state, direction).await;
        let within = allowance.map_or(chunk.bytes.len(), |left| left.min(chunk.bytes.len()));

        if !passes {
            state.broken.set(true);
            counters.totals.borrow_mut().swallowed_bytes += chunk.bytes.len();
        } else if !peer_closed {
            if direction == Direction::Requests && state.policy.borrow().replies == Flow::Swallow {
                // The reply must be lost, even if it arrives after the fault has ended.
                state.broken.set(true);
            }
            peer_closed = match direction {
                Direction::Requests => state.link.send(&mut to, &chunk.bytes[..within]).await.is_err(),
                Direction::Replies => to.write_all(&chunk.bytes[..within]).await.is_err(),
            };
            if !peer_closed {
                match direction {
                    Direction::Requests => counters.totals.borrow_mut().request_bytes += within,
                    Direction::Replies => counters.totals.borrow_mut().reply_bytes += within,
                }
            }
        }

        if direction == Direction::Requests {
            state.undelivered.set(state.undelivered.get() - chunk.bytes.len());
        }
        if within < chunk.bytes.len() {
            counters.totals.borrow_mut().cut_after_bytes += 1;
            counters.publish();
            return Err(LimitReached);
        }

        counters.publish();
        allowance = allowance.map(|left| left - within);
    }

    wait_for_flow(state, direction, |flow| flow != Flow::Hold).await;
    if !(direction == Direction::Requests && state.policy.borrow().client_closed) {
        // Fails only if the peer has already disconnected.
        let _: io::Result<()> = to.shutdown().await;
    }
    Ok(())
}

/// Waits while the direction is held back. Returns `true` to forward chunks, `false` to drop them.
async fn pass_or_swallow(state: &RelayState, direction: Direction) -> bool {
    wait_for_flow(state, direction, |flow| matches!(flow, Flow::Pass | Flow::Swallow)).await == Flow::Pass
}

/// Waits until the direction's flow satisfies `predicate`, and returns the flow.
async fn wait_for_flow(state: &RelayState, direction: Direction, predicate: fn(Flow) -> bool) -> Flow {
    let flow = |policy: &RelayPolicy| match direction {
        Direction::Requests => policy.requests,
        Direction::Replies => policy.replies,
    };
    let mut policy = state.policy.subscribe();
    let policy = policy.wait_for(|policy| predicate(flow(policy))).await.expect("`state` owns the sender");
    flow(&policy)
}
