//! One connection through the proxy.
//!
//! # Implementation
//!
//! Each direction is a reader, a bounded queue of chunks and a writer, so that bytes come in (and a test sees that they
//! did) while they are delayed or held back. The four run in one task, on the proxy's thread, and consult the connection's
//! [`RelayPolicy`] before each chunk; whoever waits for a chunk to be let through waits for the orders to change. The task ends
//! when both directions have reached their end, when a limit is reached, or when it is ordered to; its sockets are then closed.
//!
//! The end of one direction is passed on as such (half-closed), after the bytes before it. A side that has vanished
//! does not stop the other direction: what is held back for the server is delivered although the client is gone.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::control::TrafficCounters;

/// The size of a chunk, at most.
const MAX_CHUNK_BYTES: usize = 16 << 10;

/// How many chunks a direction keeps; then it stops reading, and the sender feels it.
const MAX_QUEUED_CHUNKS: usize = 1024;

/// What happens to the chunks of a direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Flow {
    #[default]
    Pass,
    Hold,
    Swallow,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CloseMode {
    Close,
    Reset,
}

/// What a connection has to do.
#[derive(Debug, Default)]
pub(super) struct RelayPolicy {
    pub(super) requests: Flow,
    pub(super) replies: Flow,
    /// The client is told that the connection has ended; the server is not.
    pub(super) client_closed: bool,
    pub(super) close_mode: Option<CloseMode>,
}

/// What the control task and the relay share.
pub(super) struct RelayState {
    pub(super) policy: watch::Sender<RelayPolicy>,
    /// Replies were lost, or are about to be.
    pub(super) broken: Cell<bool>,
    /// Bytes of requests that were read and not delivered yet.
    undelivered: Cell<usize>,
    request_limit: Option<usize>,
    reply_limit: Option<usize>,
    delay: Rc<Cell<Duration>>,
}

impl RelayState {
    pub(super) fn new(
        policy: RelayPolicy,
        request_limit: Option<usize>,
        reply_limit: Option<usize>,
        delay: Rc<Cell<Duration>>,
    ) -> Self {
        Self {
            policy: watch::Sender::new(policy),
            broken: Cell::new(false),
            undelivered: Cell::new(0),
            request_limit,
            reply_limit,
            delay,
        }
    }

    pub(super) fn held_bytes(&self) -> usize {
        if self.policy.borrow().requests == Flow::Hold { self.undelivered.get() } else { 0 }
    }
}

/// Bytes that were read together, and when they may be written.
struct Chunk {
    bytes: Vec<u8>,
    due: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Requests,
    Replies,
}

/// A limit was reached.
struct LimitReached;

/// Relays one connection to its end.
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
            // Fails on a socket that has been reset from the other side already.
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

/// Answers how the sockets are to be closed.
async fn relay(
    client: &mut TcpStream,
    server: &mut Option<TcpStream>,
    upstream: &str,
    state: &RelayState,
    counters: &TrafficCounters,
) -> CloseMode {
    // In a black hole, which alone holds replies, the server does not hear of the connection.
    pass_or_swallow(state, Direction::Replies).await;
    let Ok(stream) = TcpStream::connect(upstream).await else { return CloseMode::Reset };
    let server = server.insert(stream);
    // Without this, one chunk would wait until the one before it was acknowledged.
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
    // However it comes to its end.
    let _ = both.await;
    CloseMode::Close
}

/// Takes in what one side sends, up to its end.
async fn read(
    mut from: ReadHalf<'_>,
    chunks: mpsc::Sender<Chunk>,
    state: &RelayState,
    counters: &TrafficCounters,
    direction: Direction,
) -> Result<(), LimitReached> {
    let mut buffer = vec![0; MAX_CHUNK_BYTES];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        if direction == Direction::Requests {
            if state.policy.borrow().client_closed {
                continue;
            }
            state.undelivered.set(state.undelivered.get() + length);
            counters.publish();
        }
        let due = Instant::now() + state.delay.get();
        if chunks.send(Chunk { bytes: buffer[..length].to_vec(), due }).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Delivers to the other side, as ordered, and then the end.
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
    let mut vanished = false;
    loop {
        let chunk = tokio::select! {
            chunk = chunks.recv() => chunk,
            _ = policy.wait_for(|policy| policy.client_closed),
                if direction == Direction::Replies && !vanished =>
            {
                let _ = to.shutdown().await;
                vanished = true;
                continue;
            }
        };
        let Some(chunk) = chunk else { break };
        tokio::time::sleep_until(chunk.due).await;
        let passes = pass_or_swallow(state, direction).await;
        let within = allowance.map_or(chunk.bytes.len(), |left| left.min(chunk.bytes.len()));
        if !passes {
            state.broken.set(true);
            counters.record_swallowed(chunk.bytes.len());
        } else if !vanished {
            if direction == Direction::Requests && state.policy.borrow().replies == Flow::Swallow {
                // Its reply is to be lost, also one that has not come by when that is over.
                state.broken.set(true);
            }
            vanished = to.write_all(&chunk.bytes[..within]).await.is_err();
            if !vanished {
                counters.record_delivered(direction, within);
            }
        }
        if direction == Direction::Requests {
            state.undelivered.set(state.undelivered.get() - chunk.bytes.len());
        }
        if within < chunk.bytes.len() {
            counters.record_cut_after_bytes();
            counters.publish();
            return Err(LimitReached);
        }
        counters.publish();
        allowance = allowance.map(|left| left - within);
    }
    pass_or_swallow(state, direction).await;
    if !(direction == Direction::Requests && state.policy.borrow().client_closed) {
        // Nobody is there to be told that it has ended, if it fails.
        let _: io::Result<()> = to.shutdown().await;
    }
    Ok(())
}

/// Waits while the direction is held back; then whether its chunks pass or are lost.
async fn pass_or_swallow(state: &RelayState, direction: Direction) -> bool {
    let flow = |policy: &RelayPolicy| match direction {
        Direction::Requests => policy.requests,
        Direction::Replies => policy.replies,
    };
    let mut policy = state.policy.subscribe();
    match policy.wait_for(|policy| flow(policy) != Flow::Hold).await {
        Ok(policy) => flow(&policy) == Flow::Pass,
        // The sender is in the wire.
        Err(_) => false,
    }
}
