//! All watches of a session over one stream.
//!
//! # Implementation
//!
//! One task a session runs [`WatchTask::run`]; it owns the stream, and a table of the watches that somebody wants. Others talk to it
//! over an unbounded channel of commands, and each has a [`WatchSubscription`], an unbounded channel of its own for what its
//! watch tells. The task never waits for a reader.
//!
//! A watch is *wanted*, then *asked for*, then *open*:
//!
//! - Creations are made one after another: etcd answers a creation that failed without the watch's number, and its gRPC proxy answers each with
//!   a number of its own. So the next answer to a creation is the one to the last.
//! - A watch begins at the time of its creation, never in the past: etcd serves watches that lag only every 100 ms. So
//!   what was before is to be listed by the owner of the subscription whenever it reads [`WatchEvent::Resync`].
//! - The stream breaks (error, end, another connection chosen): all watches become wanted again, and a new
//!   stream is opened, with a backoff if the last one was short-lived. Compaction does that to one watch.
//! - A silent server breaks no stream. The [`Connection`] finds it and chooses another connection.
//! - A token is fixed in the stream's headers, and may be over when a watch is created. So whether a refusal is meant, the user that
//!   may not read these keys, is told by reading them: what is permitted is the same, and a request gets a new token by itself.
//!   If it is meant, it is the owner's to know: [`WatchEvent::Denied`]. If not, a new stream is opened, at once, while the token is new.
//!
//! Dropping a subscription cancels its watch. Dropping the task, or the last handle of the multiplexer, ends all subscriptions. Without any
//! wanted watch no stream is opened; once opened it stays.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use etcd_client::{GetOptions, WatchOptions, WatchRequestSender, WatchResponse, WatchResponseStream};
use futures_util::Stream;
use leasehold_core::{BackendError, Backoff};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::connection::{ActiveServer, Connection};
use crate::error::{ErrorClass, Idempotency, classify_watch_refusal};

/// A stream that lived that long ends the backoff.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(2);

/// The keys of a watch.
#[derive(Debug, Clone)]
pub(crate) struct KeyRange {
    pub(crate) from: String,
    /// Exclusive; one key if there is none.
    pub(crate) to: Option<String>,
    /// Whether the events show what was before them, as far as etcd has that.
    pub(crate) with_previous: bool,
}

/// What a watch tells: changes, in the order of their revisions.
type WatchEvent = leasehold_core::replica::WatchEvent<WatchResponse>;

/// What comes of one watch.
#[derive(Debug)]
pub(crate) struct WatchSubscription {
    id: u64,
    events: mpsc::UnboundedReceiver<WatchEvent>,
    commands: mpsc::UnboundedSender<Command>,
}

/// It ends once the multiplexer is gone.
impl Stream for WatchSubscription {
    type Item = WatchEvent;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<WatchEvent>> {
        self.events.poll_recv(cx)
    }
}

impl Drop for WatchSubscription {
    fn drop(&mut self) {
        // Without a multiplexer there is no watch.
        let _ = self.commands.send(Command::Unsubscribe(self.id));
    }
}

#[derive(Debug)]
enum Command {
    Subscribe { range: KeyRange, events: mpsc::UnboundedSender<WatchEvent>, id: u64 },
    Unsubscribe(u64),
}

/// The handle of the multiplexer.
#[derive(Debug, Clone)]
pub(crate) struct WatchMux {
    commands: mpsc::UnboundedSender<Command>,
    next_id: Arc<AtomicU64>,
}

impl WatchMux {
    /// The handle, and the task to be run.
    pub(crate) fn new(connection: Arc<Connection>) -> (Self, WatchTask) {
        let (commands, received) = mpsc::unbounded_channel();
        let task = WatchTask {
            connection,
            commands: received,
            watches: HashMap::new(),
            by_server_id: HashMap::new(),
            to_create: VecDeque::new(),
            pending: None,
        };
        (Self { commands, next_id: Arc::default() }, task)
    }

    /// Watches `range`.
    pub(crate) fn watch(&self, range: KeyRange) -> WatchSubscription {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, events) = mpsc::unbounded_channel();
        // Without a multiplexer the subscription's sender is dropped here, and the subscription ends.
        let _ = self.commands.send(Command::Subscribe { range, events: sender, id });
        WatchSubscription { id, events, commands: self.commands.clone() }
    }
}

struct Watch {
    range: KeyRange,
    events: mpsc::UnboundedSender<WatchEvent>,
    /// The server's number of it, while it is open.
    server_id: Option<i64>,
}

/// The creation that is under way.
struct PendingWatch {
    id: u64,
    /// Never, where no clock reaches it.
    deadline: Option<Instant>,
}

/// Why a stream is given up.
enum StreamEnd {
    /// Open another one.
    Reopen,
    /// Open another one at another endpoint.
    SwitchServer,
    /// This watch was refused, for its user or for the token.
    Refused(u64),
    /// Nobody is left who could want anything.
    MuxDropped,
}

impl StreamEnd {
    fn from_class(class: ErrorClass) -> Self {
        match class {
            ErrorClass::NotSent | ErrorClass::WrongServer => StreamEnd::SwitchServer,
            _ => StreamEnd::Reopen,
        }
    }
}

pub(crate) struct WatchTask {
    connection: Arc<Connection>,
    commands: mpsc::UnboundedReceiver<Command>,
    watches: HashMap<u64, Watch>,
    by_server_id: HashMap<i64, u64>,
    to_create: VecDeque<u64>,
    pending: Option<PendingWatch>,
}

impl WatchTask {
    pub(crate) async fn run(mut self) {
        let connection = self.connection.clone();
        let mut choices = connection.watch_active();
        let new_backoff = || Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
        let mut backoff = new_backoff();
        loop {
            while !self.needs_stream() {
                match self.commands.recv().await {
                    Some(command) => self.handle_command(command),
                    None => return,
                }
            }
            let active = choices.borrow_and_update().clone();
            let opened_at = Instant::now();
            let stream_end = tokio::select! {
                stream_end = self.open_and_serve(&active) => stream_end,
                // The `Connection` is the sender, and it is ours.
                _ = choices.changed() => StreamEnd::Reopen,
                never = connection.run_health_checks() => match never {},
            };
            self.resubscribe_all();
            if opened_at.elapsed() >= BACKOFF_RESET_AFTER {
                backoff = new_backoff();
            }
            match stream_end {
                StreamEnd::MuxDropped => return,
                StreamEnd::SwitchServer => {
                    connection.fail_over(&active).await;
                }
                StreamEnd::Reopen | StreamEnd::Refused(_) => {}
            }
            sleep(backoff.next_delay()).await;
            if let StreamEnd::Refused(id) = stream_end {
                self.confirm_permission_denied(id).await;
            }
        }
    }

    /// Tells the owner of a watch that was refused if its keys may not be read.
    async fn confirm_permission_denied(&mut self, id: u64) {
        let Some(Watch { range, .. }) = self.watches.get(&id) else { return };
        let read = self.connection.call("watch", Idempotency::ReadOnly, |server| {
            let (mut kv, from) = (server.kv.clone(), range.from.as_str());
            let mut options = GetOptions::new().with_keys_only().with_limit(1);
            if let Some(to) = &range.to {
                options = options.with_range(to.as_str());
            }
            async move { kv.get(from, Some(options)).await }
        });
        if let Err(error) = read.await
            && !error.is_transient()
        {
            self.fail_watch(id, error);
        }
    }

    fn fail_watch(&mut self, id: u64, error: BackendError) {
        if let Some(watch) = self.watches.remove(&id) {
            let _ = watch.events.send(WatchEvent::Denied(error));
        }
    }

    fn needs_stream(&mut self) -> bool {
        while let Some(id) = self.to_create.front() {
            if self.watches.contains_key(id) {
                return true;
            }
            self.to_create.pop_front();
        }
        false
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Subscribe { range, events, id } => {
                self.watches.insert(id, Watch { range, events, server_id: None });
                self.to_create.push_back(id);
            }
            Command::Unsubscribe(id) => {
                self.watches.remove(&id);
            }
        }
    }

    fn resubscribe_all(&mut self) {
        self.pending = None;
        self.by_server_id.clear();
        self.to_create.clear();
        for (id, watch) in &mut self.watches {
            watch.server_id = None;
            self.to_create.push_back(*id);
        }
    }

    /// The next wanted watch, and what to ask for.
    fn next_create_request(&mut self) -> Option<(u64, String, WatchOptions)> {
        loop {
            let id = self.to_create.pop_front()?;
            let Some(watch) = self.watches.get_mut(&id) else { continue };
            let until = Instant::now().checked_add(self.connection.request_timeout());
            self.pending = Some(PendingWatch { id, deadline: until });
            let mut options = WatchOptions::new();
            if let Some(to) = &watch.range.to {
                options = options.with_range(to.as_str());
            }
            if watch.range.with_previous {
                options = options.with_prev_key();
            }
            return Some((id, watch.range.from.clone(), options));
        }
    }

    async fn open_and_serve(&mut self, active: &ActiveServer) -> StreamEnd {
        match self.open(active).await {
            Ok((mut requests, mut responses)) => self.serve(&mut requests, &mut responses).await,
            Err(stream_end) => stream_end,
        }
    }

    /// Opens a stream with the first wanted watch.
    async fn open(
        &mut self,
        active: &ActiveServer,
    ) -> Result<(WatchRequestSender, WatchResponseStream), StreamEnd> {
        let Some((id, key, options)) = self.next_create_request() else { return Err(StreamEnd::Reopen) };
        let opened = active.server.request(|server| {
            let (mut client, key, options) = (server.watch.clone(), key.as_str(), options.clone());
            async move { client.watch(key, Some(options)).await }
        });
        match timeout(self.connection.request_timeout(), opened).await {
            Ok(Ok(stream)) => Ok(stream.split()),
            Ok(Err(failed)) if failed.class.is_auth_error() => Err(StreamEnd::Refused(id)),
            Ok(Err(failed)) => Err(StreamEnd::from_class(failed.class)),
            Err(_) => Err(StreamEnd::Reopen),
        }
    }

    /// Serves one stream until it breaks.
    async fn serve(
        &mut self,
        requests: &mut WatchRequestSender,
        responses: &mut WatchResponseStream,
    ) -> StreamEnd {
        loop {
            if self.pending.is_none()
                && let Some((_, key, options)) = self.next_create_request()
            {
                match timeout(self.connection.request_timeout(), requests.watch(key, Some(options))).await {
                    Ok(Ok(())) => {}
                    _ => return StreamEnd::Reopen,
                }
            }
            let overdue = self.pending.as_ref().and_then(|pending| pending.deadline);
            tokio::select! {
                response = responses.message() => match response {
                    Ok(Some(response)) => {
                        if let Err(stream_end) = self.handle_response(response, requests).await {
                            return stream_end;
                        }
                    }
                    Ok(None) => return StreamEnd::Reopen,
                    Err(error) => return StreamEnd::from_class(ErrorClass::of(&error)),
                },
                command = self.commands.recv() => match command {
                    Some(Command::Unsubscribe(id)) => {
                        let server_id = self.watches.remove(&id).and_then(|watch| watch.server_id);
                        // One that is still being created is cancelled when that is done.
                        if let Some(server_id) = server_id && self.cancel(server_id, requests).await.is_err() {
                            return StreamEnd::Reopen;
                        }
                    }
                    Some(command) => self.handle_command(command),
                    None => return StreamEnd::MuxDropped,
                },
                () = async { sleep_until(overdue.unwrap_or_else(Instant::now)).await }, if overdue.is_some() => {
                    return StreamEnd::Reopen;
                }
            }
        }
    }

    async fn handle_response(
        &mut self,
        response: WatchResponse,
        requests: &mut WatchRequestSender,
    ) -> Result<(), StreamEnd> {
        if !self.connection.matches_cluster(response.header()) {
            return Err(StreamEnd::SwitchServer);
        }
        if response.created() {
            return self.handle_created(response, requests).await;
        }
        let server_id = response.watch_id();
        if response.canceled() {
            // Without an owner it is the answer to our own cancellation.
            let Some(id) = self.by_server_id.remove(&server_id) else { return Ok(()) };
            let Some(watch) = self.watches.get_mut(&id) else { return Ok(()) };
            watch.server_id = None;
            if response.compact_revision() == 0 {
                return Err(StreamEnd::Reopen);
            }
            self.to_create.push_back(id);
            return Ok(());
        }
        let watch = self.by_server_id.get(&server_id).and_then(|id| self.watches.get(id));
        if let Some(watch) = watch
            && !response.events().is_empty()
        {
            // A subscription that was just dropped has a command under way.
            let _ = watch.events.send(WatchEvent::Changed(response));
        }
        Ok(())
    }

    /// The answer to the creation that is under way.
    async fn handle_created(
        &mut self,
        response: WatchResponse,
        requests: &mut WatchRequestSender,
    ) -> Result<(), StreamEnd> {
        let Some(pending) = self.pending.take() else { return Err(StreamEnd::Reopen) };
        let server_id = response.watch_id();
        let Some(watch) = self.watches.get_mut(&pending.id) else {
            return if response.canceled() { Ok(()) } else { self.cancel(server_id, requests).await };
        };
        if response.canceled() {
            let why = response.cancel_reason();
            let class = classify_watch_refusal(why);
            if class.is_auth_error() {
                return Err(StreamEnd::Refused(pending.id));
            }
            let message = format!("watch: etcd at {}: {why}", self.connection.endpoint());
            let error = BackendError::new(class.kind(Idempotency::ReadOnly), message);
            if error.is_transient() {
                return Err(StreamEnd::from_class(class));
            }
            self.fail_watch(pending.id, error);
            return Ok(());
        }
        watch.server_id = Some(server_id);
        self.by_server_id.insert(server_id, pending.id);
        // A subscription that was just dropped has a command under way.
        let _ = watch.events.send(WatchEvent::Resync);
        Ok(())
    }

    async fn cancel(&mut self, server_id: i64, requests: &mut WatchRequestSender) -> Result<(), StreamEnd> {
        self.by_server_id.remove(&server_id);
        match timeout(self.connection.request_timeout(), requests.cancel(server_id)).await {
            Ok(Ok(())) => Ok(()),
            _ => Err(StreamEnd::Reopen),
        }
    }
}
