use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::{Stream, stream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::*;
use crate::backend::replica::register::{RegisterReplica, RegisterState};
use crate::backend::replica::{EntryChange, ListedEntry, QueueReplica, QueueSnapshot};
use crate::contract::backend_error::BackendErrorKind;
use crate::contract::contenders::{AttemptIds, Contender, Contenders, Mode};
use crate::contract::queue::WatchTarget;

type Event = WatchEvent<Vec<RegisterState>>;

/// A register source controlled by the test.
#[derive(Default)]
struct ScriptedSource {
    /// All watches ever opened. A closed watch has no receiver.
    watches: Mutex<Vec<mpsc::UnboundedSender<Event>>>,
    loads: Mutex<VecDeque<Result<RegisterState, BackendError>>>,
}

impl ScriptedSource {
    /// Sends an event to the newest watch.
    fn send_event(&self, event: Event) {
        self.watches.lock().last().expect("a watch").send(event).expect("it is open");
    }

    /// Returns the number of watches ever opened, and the number still open.
    fn watches(&self) -> (usize, usize) {
        let watches = self.watches.lock();
        (watches.len(), watches.iter().filter(|watch| !watch.is_closed()).count())
    }
}

impl ReplicaSource for ScriptedSource {
    type Replica = RegisterReplica;

    fn watch(&self) -> impl Stream<Item = Event> + Send {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.watches.lock().push(sender);
        stream::unfold(receiver, async |mut events| Some((events.recv().await?, events)))
    }

    async fn load(&self) -> Result<RegisterState, BackendError> {
        self.loads.lock().pop_front().expect("a load that the test expects")
    }
}

fn scripted(
    loads: impl IntoIterator<Item = Result<u64, BackendErrorKind>>,
) -> Arc<ReplicaTask<ScriptedSource>> {
    let load = |load: Result<u64, BackendErrorKind>| match load {
        Ok(version) => Ok(RegisterState { version, revision: version }),
        Err(kind) => Err(BackendError::new(kind, "as the test says")),
    };
    let source = ScriptedSource {
        loads: Mutex::new(loads.into_iter().map(load).collect()),
        ..ScriptedSource::default()
    };
    Arc::new(ReplicaTask::new(source, CancellationToken::new(), WatchPacer::default()))
}

/// Lets the task run until it waits.
async fn run_until_idle() {
    sleep(Duration::from_millis(1)).await;
}

async fn changed(task: &Arc<ReplicaTask<ScriptedSource>>, seen: u64) -> Result<u64, BackendErrorKind> {
    let changed = task.handle().changed(seen).await;
    changed.map_err(|error| error.kind())
}

#[tokio::test(start_paused = true)]
async fn resync_reloads_the_replica_and_only_later_events_are_applied() {
    let task = scripted([Ok(1), Ok(5)]);
    let handle = task.handle();
    run_until_idle().await;
    task.source().send_event(WatchEvent::Changed(vec![RegisterState { version: 9, revision: 9 }]));
    task.source().send_event(WatchEvent::Resync);
    assert_eq!(handle.changed(0).await.unwrap(), 1, "events before the resync are ignored");
    task.source().send_event(WatchEvent::Changed(vec![RegisterState { version: 2, revision: 2 }]));
    assert_eq!(handle.changed(1).await.unwrap(), 2);
    task.source().send_event(WatchEvent::Resync);
    assert_eq!(handle.changed(2).await.unwrap(), 5);
    assert_eq!(task.source().watches(), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn load_is_retried_only_after_transient_errors() {
    let task = scripted([
        Err(BackendErrorKind::Unavailable),
        Err(BackendErrorKind::Indeterminate),
        Ok(1),
        Err(BackendErrorKind::PermissionDenied),
        Ok(2),
    ]);

    let _using = task.handle();
    run_until_idle().await;
    task.source().send_event(WatchEvent::Resync);
    assert_eq!(changed(&task, 0).await, Ok(1));

    task.source().send_event(WatchEvent::Resync);
    assert_eq!(changed(&task, 1).await, Err(BackendErrorKind::PermissionDenied));
    assert!(!task.is_running());

    // The next handle restarts the task.
    let again = task.handle();
    run_until_idle().await;
    task.source().send_event(WatchEvent::Resync);
    assert_eq!(again.changed(1).await.unwrap(), 2);
    assert_eq!(task.source().watches(), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn waiters_fail_if_the_watch_is_denied_or_the_session_ends() {
    let task = scripted([]);
    let waiting = tokio::spawn({
        let task = task.clone();
        async move { changed(&task, 0).await }
    });
    run_until_idle().await;

    let refusal = BackendError::new(BackendErrorKind::PermissionDenied, "no");
    task.source().send_event(WatchEvent::Denied(refusal));
    assert_eq!(waiting.await.unwrap(), Err(BackendErrorKind::PermissionDenied));

    // The end of the stream counts as the end of the session.
    let ended = tokio::spawn({
        let task = task.clone();
        async move { changed(&task, 0).await }
    });
    run_until_idle().await;
    task.source().watches.lock().clear();
    assert_eq!(ended.await.unwrap(), Err(BackendErrorKind::SessionLost));

    task.closing.cancel();
    assert_eq!(changed(&task, 0).await, Err(BackendErrorKind::SessionLost));
}

#[tokio::test(start_paused = true)]
async fn task_lingers_after_its_last_user() {
    let task = scripted([Ok(1), Ok(2)]);
    let one = task.handle();
    let other = task.handle();
    run_until_idle().await;
    task.source().send_event(WatchEvent::Resync);
    assert_eq!(one.changed(0).await.unwrap(), 1);

    drop(one);
    sleep(LINGER * 3).await;
    assert!(task.is_running(), "a handle remains");

    drop(other);
    sleep(LINGER - Duration::from_millis(10)).await;
    assert_eq!(changed(&task, 0).await, Ok(1), "the replica is still loaded");
    sleep(LINGER - Duration::from_millis(10)).await;
    assert_eq!(task.source().watches(), (1, 1));
    sleep(LINGER).await;
    assert_eq!((task.is_running(), task.source().watches()), (false, (1, 0)));

    // A later user does not see the stale state.
    let late = task.handle();
    assert!(timeout(Duration::from_secs(1), late.changed(0)).await.is_err());
    task.source().send_event(WatchEvent::Resync);
    assert_eq!(late.changed(1).await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn stop_request_is_ignored_while_the_task_is_in_use() {
    let task = scripted([Ok(1), Ok(2)]);
    let user = task.handle();
    run_until_idle().await;
    task.source().send_event(WatchEvent::Resync);
    assert_eq!(user.changed(0).await.unwrap(), 1);

    task.stop_if_unused();
    run_until_idle().await;
    assert!(task.is_running(), "it has a user");

    drop(user);
    task.stop_if_unused();
    assert_eq!(changed(&task, 0).await, Ok(1), "a new handle cancels the stop request");
    run_until_idle().await;
    assert!(task.is_running());

    task.stop_if_unused();
    run_until_idle().await;
    assert_eq!((task.is_running(), task.source().watches()), (false, (1, 0)));

    let late = task.handle();
    run_until_idle().await;
    task.source().send_event(WatchEvent::Resync);
    assert_eq!(late.changed(1).await.unwrap(), 2);
}

/// Handles are created around the moment when the task stops.
#[tokio::test(start_paused = true)]
async fn handle_created_while_the_task_is_stopping_still_gets_updates() {
    let task = scripted((0..1_000).map(|_| Ok(1)));
    for round in 0..400_u32 {
        let handle = task.handle();
        // Either the old task or the new one has a watch open, and each `Resync` triggers a load.
        run_until_idle().await;
        task.source().send_event(WatchEvent::Resync);
        let served = timeout(Duration::from_secs(1), handle.changed(0)).await;
        assert_eq!(served.expect("the task is running").unwrap(), 1);
        drop(handle);
        sleep(LINGER + Duration::from_millis(u64::from(round % 5)) - Duration::from_millis(2)).await;
    }
    let (opened, open) = task.source().watches();
    assert!(opened > 1 && open <= 1, "{opened} watches were opened and {open} are left");
}

#[tokio::test(start_paused = true)]
async fn a_reload_needs_no_watch_and_concurrent_callers_share_it() {
    let task = scripted([Ok(5), Ok(3)]);
    task.reload().await;
    assert!(!task.is_running(), "an unused replica is not loaded");
    let handle = task.handle();
    tokio::join!(task.reload(), task.reload());
    assert_eq!(handle.changed(0).await.unwrap(), 5);
    let (changed, ()) = tokio::join!(handle.changed(5), task.reload());
    assert_eq!(changed.unwrap(), 3, "the server has lost a write");
}

#[tokio::test(start_paused = true)]
async fn reload_does_not_hang_when_permission_is_denied() {
    let task = scripted([Err(BackendErrorKind::PermissionDenied)]);
    let handle = task.handle();
    task.reload().await;
    assert_eq!(handle.changed(0).await.unwrap_err().kind(), BackendErrorKind::PermissionDenied);
}

#[tokio::test(start_paused = true)]
async fn watches_open_immediately_for_waiters_but_are_paced_for_holders() {
    const HOLDERS: usize = 1_000;
    let pacer = WatchPacer::default();
    let new_task = |_| {
        let loads = (0..2).map(|_| Ok(RegisterState { version: 1, revision: 1 })).collect();
        let source = ScriptedSource { loads: Mutex::new(loads), ..ScriptedSource::default() };
        Arc::new(ReplicaTask::new(source, CancellationToken::new(), pacer.clone()))
    };

    let holders: Vec<_> = (0..HOLDERS).map(new_task).collect();
    let waiter = new_task(0);
    let _held: Vec<_> = holders.iter().map(|task| task.handle_with_urgency(false)).collect();
    let _waiting = waiter.handle();

    for watch in 1..=2 {
        let is_opening = |task: &&Arc<ReplicaTask<ScriptedSource>>| {
            task.source().watches().0 == watch && task.source().loads.lock().len() == 3 - watch
        };
        run_until_idle().await;
        assert!(is_opening(&&waiter));
        assert_eq!(holders.iter().filter(is_opening).count(), 64);

        // A read and a reload each make a watch urgent.
        let mut delayed = holders.iter().filter(|task| !is_opening(task));
        let read = delayed.next().unwrap();
        let reloaded = delayed.next().unwrap();
        drop(read.handle());
        reloaded.reload().await;
        run_until_idle().await;
        assert_eq!((read.source().watches().0, reloaded.source().watches().0), (watch, watch));

        let mut round_trips = 0;
        while holders.iter().any(|task| is_opening(&task)) {
            let opening = holders.iter().chain([&waiter]).filter(is_opening);
            opening.for_each(|task| task.source().send_event(WatchEvent::Resync));
            round_trips += 1;
            run_until_idle().await;
        }
        assert_eq!(round_trips, HOLDERS.div_ceil(64));
        holders.iter().chain([&waiter]).for_each(|task| task.source().send_event(WatchEvent::Interrupted));
    }
}

/// How long a load takes on a polled service.
const LOAD_TIME: Duration = Duration::from_millis(1);

/// The maximum delay before the session's own change is loaded.
const SOON: Duration = Duration::from_millis(5);

/// A session on a service without notifications. A single connection serves the loads in order.
#[derive(Default)]
struct PolledSession {
    pacer: WatchPacer,
    connection: tokio::sync::Mutex<()>,
    loads: AtomicUsize,
}

/// A queue with a single entry, until the test removes the entry.
struct PolledQueue {
    session: Arc<PolledSession>,
    entry: Contender,
    snapshot: Mutex<QueueSnapshot>,
    /// The time between events without changes.
    event_interval: Duration,
}

type PolledTask = Arc<ReplicaTask<PolledQueue>>;

impl ReplicaSource for PolledQueue {
    type Replica = QueueReplica;

    fn watch(&self) -> impl Stream<Item = WatchEvent<Vec<EntryChange>>> + Send {
        let events =
            stream::repeat(self.event_interval).then(sleep).map(|()| WatchEvent::Changed(Vec::new()));
        stream::iter([WatchEvent::Resync]).chain(events)
    }

    fn needs_polling(&self) -> bool {
        true
    }

    async fn load(&self) -> Result<QueueSnapshot, BackendError> {
        let _connection = self.session.connection.lock().await;
        self.session.loads.fetch_add(1, Ordering::Relaxed);
        let snapshot = self.snapshot.lock().clone();
        sleep(LOAD_TIME).await;
        Ok(snapshot)
    }
}

impl PolledQueue {
    /// Removes the entry and returns the new revision.
    fn remove_entry(&self) -> u64 {
        *self.snapshot.lock() = QueueSnapshot { revision: 2, entries: Vec::new() };
        2
    }
}

impl PolledSession {
    fn queue(self: &Arc<Self>) -> PolledTask {
        self.queue_with_events(Duration::MAX)
    }

    fn queue_with_events(self: &Arc<Self>, event_interval: Duration) -> PolledTask {
        let entry =
            Contender { attempt: AttemptIds::new().unwrap().next(), position: 1, mode: Mode::Exclusive };
        let entries = vec![ListedEntry { contender: entry, version: 1 }];
        let snapshot = Mutex::new(QueueSnapshot { revision: 1, entries });
        let source = PolledQueue { session: self.clone(), entry, snapshot, event_interval };
        Arc::new(ReplicaTask::new(source, CancellationToken::new(), self.pacer.clone()))
    }

    async fn count_loads(&self, time: Duration) -> usize {
        let before = self.loads.load(Ordering::Relaxed);
        sleep(time).await;
        self.loads.load(Ordering::Relaxed) - before
    }
}

/// Starts a waiter, calls `remove` after `waited`, and returns how long the waiter takes to wake
/// up.
async fn wake_delay(task: &PolledTask, waited: Duration, remove: impl FnOnce()) -> Duration {
    let Contender { attempt, mode, .. } = task.source().entry;
    let mut waiting = pin!(task.changed(WatchTarget::Entry { attempt, mode, version: None }));
    assert!(timeout(waited, &mut waiting).await.is_err(), "the entry still exists");
    remove();
    let removed_at = Instant::now();
    timeout(Duration::from_secs(10), waiting).await.expect("the waiter wakes").unwrap();
    removed_at.elapsed()
}

async fn read_len(task: &PolledTask) -> usize {
    let mut len = 0;
    task.handle().visit_contenders(&mut |contenders: &Contenders| len = contenders.len()).await.unwrap();
    len
}

#[tokio::test(start_paused = true)]
async fn polling_delay_is_at_most_a_quarter_of_the_time_already_waited() {
    for waited in [2, 40, 300, 1_000, 60_000].map(Duration::from_millis) {
        let task = Arc::<PolledSession>::default().queue();
        let delay = wake_delay(&task, waited, || _ = task.source().remove_entry()).await;
        assert!(delay <= (waited / 4).min(MAX_DELAY) + SOON, "{delay:?} after a wait of {waited:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn polling_replica_sees_its_own_writes_within_milliseconds() {
    // Some of the changes come just after a periodic load.
    for waited in (2_000..2_600).step_by(30).map(Duration::from_millis) {
        let session = Arc::<PolledSession>::default();
        let held = session.queue();
        let awaited = session.queue();
        let _holder = held.handle_with_urgency(false);
        sleep(waited).await;
        held.replica().require_revision(held.source().remove_entry());
        assert_eq!(timeout(SOON, read_len(&held)).await, Ok(0), "after {waited:?}");

        let remove = || {
            awaited.source().remove_entry();
            awaited.poll_soon();
        };
        let delay = wake_delay(&awaited, waited, remove).await;
        assert!(delay <= SOON, "{delay:?} after a wait of {waited:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn poll_interval_settles_at_100_ms_for_waiters_and_500_ms_for_holders() {
    let session = Arc::<PolledSession>::default();
    let minute = Duration::from_secs(60);
    let task = session.queue();
    let waiter = task.handle();
    let loads = session.count_loads(minute).await;
    assert!((570..=630).contains(&loads), "{loads} loads for a waiter");
    let holder = task.handle_with_urgency(false);
    drop(waiter);
    let loads = session.count_loads(minute).await;
    assert!((110..=121).contains(&loads), "{loads} loads for a holder");
    drop(holder);
    sleep(LINGER * 2).await;
    assert_eq!(session.count_loads(minute).await, 0);
}

#[tokio::test(start_paused = true)]
async fn holder_polling_is_rate_limited_and_does_not_delay_waiters() {
    const HOLDERS: u32 = 10_000;
    let session = Arc::<PolledSession>::default();
    let holders: Vec<_> = (0..HOLDERS).map(|_| session.queue()).collect();
    let _held: Vec<_> = holders.iter().map(|task| task.handle_with_urgency(false)).collect();
    // The first loads are not periodic.
    sleep(LOAD_TIME * HOLDERS * 2).await;
    let loads = session.count_loads(Duration::from_secs(10)).await;
    assert!((900..=1_001).contains(&loads), "{loads} loads");
    for waited in [40, 2_000].map(Duration::from_millis) {
        let task = session.queue();
        let delay = wake_delay(&task, waited, || _ = task.source().remove_entry()).await;
        assert!(delay <= (waited / 4).min(MAX_DELAY) + SOON, "{delay:?} after a wait of {waited:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn frequent_reads_and_events_do_not_postpone_a_poll() {
    let interval = Duration::from_millis(3);
    for event_interval in [Duration::MAX, interval] {
        let task = Arc::<PolledSession>::default().queue_with_events(event_interval);
        assert_eq!(read_len(&task).await, 1);
        sleep(MAX_DELAY).await;
        task.source().remove_entry();
        let reading = async {
            while read_len(&task).await > 0 {
                sleep(interval).await;
            }
        };
        assert!(timeout(BACKGROUND_DELAY * 2, reading).await.is_ok(), "events every {event_interval:?}");
    }
}
