use std::collections::VecDeque;

use futures_util::{Stream, stream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::*;
use crate::backend::replica::register::{RegisterReplica, RegisterState};
use crate::contract::backend_error::BackendErrorKind;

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
async fn each_resync_reloads_and_later_changes_apply() {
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
async fn denied_watch_and_session_end_fail_the_waiters() {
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
    let (one, other) = (task.handle(), task.handle());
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
async fn stop_request_ends_the_task_only_if_unused() {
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
async fn user_arriving_while_the_task_stops_is_served() {
    let task = scripted((0..1_000).map(|_| Ok(1)));
    for round in 0..400_u32 {
        let handle = task.handle();
        // The old or the new task has a watch, and each `Resync` causes a load.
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
    assert_eq!(changed.unwrap(), 3, "the server has forgotten a write");
}

#[tokio::test(start_paused = true)]
async fn a_reload_returns_if_the_load_is_refused() {
    let task = scripted([Err(BackendErrorKind::PermissionDenied)]);
    let handle = task.handle();
    task.reload().await;
    assert_eq!(handle.changed(0).await.unwrap_err().kind(), BackendErrorKind::PermissionDenied);
}

#[tokio::test(start_paused = true)]
async fn urgent_watches_open_before_the_watches_of_holders() {
    const HOLDERS: usize = 1_000;
    let pacer = WatchPacer::default();
    let new_task = |_| {
        let loads = (0..2).map(|_| Ok(RegisterState { version: 1, revision: 1 })).collect();
        let source = ScriptedSource { loads: Mutex::new(loads), ..ScriptedSource::default() };
        Arc::new(ReplicaTask::new(source, CancellationToken::new(), pacer.clone()))
    };
    let (holders, waiter): (Vec<_>, _) = ((0..HOLDERS).map(new_task).collect(), new_task(0));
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
        let (read, reloaded) = (delayed.next().unwrap(), delayed.next().unwrap());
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
