//! A task that starts inside the caller's future and moves to the driver when needed.
//!
//! Switching to the driver thread and back costs more than most of an acquisition. So an
//! acquisition starts as an [`InlineTask`]. The future that awaits its reply, the *poller*, polls
//! the task on the caller's thread. Timers and sockets still belong to the driver's runtime.
//! Correctness never depends on where the task is polled.
//!
//! Some clients send every request through a task on the driver thread. Inline polling would then
//! add thread switches, so the engine spawns an ordinary task
//! ([`Capabilities::direct_requests`](crate::Capabilities::direct_requests)).
//!
//! **Benefit.** On two cores, an uncontended lock on the memory backend takes 5 µs instead of 40.
//! With a server, the gain is small or uncertain: at most 3 % on etcd and ZooKeeper. Redis gained
//! 14 % on a busy machine, and lost 10 % on an idle machine. Measured side by side on 2026-12-25,
//! by switching `direct_requests`.
//!
//! # Implementation
//!
//! 1. **States.** The task is *inline* while `work` contains its future. After moving to the driver
//!    or ending, it never becomes inline again.
//! 2. **Pollers.** At most one poller is attached ([`poll_until_done`]). A second poller moves the
//!    task to the driver, and both then just wait for their replies.
//! 3. **Wake-ups.** While inline, the `InlineTask` is its future's waker and forwards wake-ups to
//!    the poller. Without a poller, a wake-up moves the task to the driver. The task also moves if
//!    a wake-up arrives and the poller then detaches without polling again (`woken`). No wake-up is
//!    lost, or left waiting for a new poller.
//! 4. **More reasons to move.** The task also moves when the poller is dropped before the reply, or
//!    the guard is dropped. The move timer moves it after [`MAX_INLINE_TIME`] at the latest,
//!    because the application may stop polling or block its runtime. A move wakes the poller, which
//!    then waits on the reply channel.
//! 5. **A move during a poll**, from another thread or from the poll itself. The requester sets
//!    `move_requested` and then tries to lock `work`. The lock's owner unlocks and then checks the
//!    flag ([`InlineTask::finish_move`]). Both have a fence between their steps, so one of them
//!    performs the move. The lock is held for a single poll, never across an await. Only a runtime
//!    shutdown waits for a poll.
//! 6. **Runtime shutdown** drops the move timer, which waits for running polls and drops all inline
//!    tasks. Every inline task has a move timer on the runtime, so no task is polled without the
//!    runtime. To ensure this, new tasks are spawned directly while the timer is still starting,
//!    and after the shutdown (which drops them). A dropped task closes its reply channel.
//! 7. **A panic** in a poll ends only the task. The poller gets no reply.

use std::cell::Cell;
use std::fmt;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::sleep;

use crate::engine::Driver;
use crate::util::sync::Mutex;

/// The maximum time a task stays inline.
const MAX_INLINE_TIME: Duration = Duration::from_millis(40);

type TaskFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

pub(crate) struct InlineTask {
    driver: Driver,
    work: Mutex<Option<TaskFuture>>,
    move_requested: AtomicBool,
    poller: Mutex<PollerState>,
}

#[derive(Default)]
struct PollerState {
    attached: bool,
    /// The poller's waker, set by its first poll.
    waker: Option<Waker>,
    /// `true` if a wake-up arrived since the last poll began.
    woken: bool,
}

/// A driver's recently started inline tasks.
#[derive(Default)]
pub(crate) struct RecentTasks(Mutex<RecentTasksState>);

#[derive(Default)]
struct RecentTasksState {
    tasks: Vec<Arc<InlineTask>>,
    timer: MoveTimerState,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum MoveTimerState {
    #[default]
    Idle,
    /// The timer is being spawned and has not run yet.
    Starting,
    Running,
    /// The timer was dropped with its runtime.
    Dropped,
}

impl InlineTask {
    /// Creates an inline task, which first runs when a poller attaches or it moves to the driver.
    pub(crate) fn start(driver: &Driver, work: impl Future<Output = ()> + Send + 'static) -> Arc<Self> {
        let work: TaskFuture = match driver.poll_hook() {
            Some(poll_hook) => Box::pin(poll_hook.clone().wrap(work)),
            None => Box::pin(work),
        };
        let task = Arc::new(Self {
            driver: driver.clone(),
            work: Mutex::new(Some(work)),
            move_requested: AtomicBool::new(false),
            poller: Mutex::default(),
        });
        let recent_tasks = driver.recent_tasks();
        let found = {
            let mut state = recent_tasks.0.lock();
            let found = state.timer;
            if matches!(found, MoveTimerState::Idle | MoveTimerState::Running) {
                state.tasks.push(task.clone());
            }
            if found == MoveTimerState::Idle {
                state.timer = MoveTimerState::Starting;
            }
            found
        };
        match found {
            MoveTimerState::Running => {}
            MoveTimerState::Idle => {
                let timer = MoveTimer { recent_tasks: recent_tasks.clone(), older: Vec::new(), ended: false };
                // A runtime that has shut down drops the timer, which ends the task.
                driver.spawn(timer.run());
            }
            MoveTimerState::Starting | MoveTimerState::Dropped => task.move_to_driver(),
        }
        task
    }

    pub(crate) fn move_to_driver(&self) {
        self.move_requested.store(true, Ordering::SeqCst);
        self.finish_move();
    }

    /// Performs a requested move if `work` is unlocked. Must be called after unlocking `work` (step
    /// 5 in the module documentation).
    fn finish_move(&self) {
        loop {
            fence(Ordering::SeqCst);
            if !self.move_requested.load(Ordering::SeqCst) {
                return;
            }
            let Some(mut work) = self.work.try_lock() else { return };
            if self.move_requested.swap(false, Ordering::SeqCst) {
                let taken = work.take();
                drop(work);
                if let Some(taken) = taken {
                    self.driver.handle().spawn(taken);
                    self.wake_poller();
                }
            }
        }
    }

    fn wake_poller(&self) {
        let waker = self.poller.lock().waker.clone();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Attaches a poller. If another poller is attached, moves the task and returns `false`.
    fn attach_poller(&self) -> bool {
        let is_first = !std::mem::replace(&mut self.poller.lock().attached, true);
        if !is_first {
            self.move_to_driver();
        }
        is_first
    }

    /// Polls the task for the poller. Returns `true` if the task is still inline.
    fn poll(self: &Arc<Self>, context: &Context<'_>) -> bool {
        {
            let mut poller = self.poller.lock();
            poller.woken = false;
            if !poller.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
                poller.waker = Some(context.waker().clone());
            }
        }
        let is_inline = {
            let mut work = self.work.lock();
            match work.take() {
                Some(taken) => {
                    *work = self.poll_once(taken);
                    work.is_some()
                }
                None => false,
            }
        };
        self.finish_move();
        is_inline
    }

    /// Polls the future, and returns it if still pending. The future is polled and dropped in the
    /// context of the driver's runtime, like a spawned task.
    fn poll_once(self: &Arc<Self>, mut work: TaskFuture) -> Option<TaskFuture> {
        let _runtime = self.driver.handle().enter();
        let _scope = InlinePollScope::enter();
        let waker = Waker::from(self.clone());
        let ended = catch_unwind(AssertUnwindSafe(move || {
            let polled = work.as_mut().poll(&mut Context::from_waker(&waker));
            polled.is_pending().then_some(work)
        }));
        ended.unwrap_or(None)
    }

    fn detach_poller(&self, answered: bool) {
        let woken = {
            let mut poller = self.poller.lock();
            (poller.attached, poller.waker) = (false, None);
            poller.woken
        };
        if woken || !answered {
            self.move_to_driver();
        }
    }

    fn check_inline(&self) -> bool {
        // A locked `work` means that the task is being polled inline.
        let is_inline = self.work.try_lock().is_none_or(|work| work.is_some());
        self.finish_move();
        is_inline
    }

    /// Drops the task when the runtime shuts down.
    fn abort(&self) {
        let ended = self.work.lock().take();
        drop(ended);
        self.wake_poller();
    }
}

impl Wake for InlineTask {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let waker = {
            let mut poller = self.poller.lock();
            poller.woken = true;
            poller.waker.clone()
        };
        match waker {
            Some(waker) => waker.wake(),
            None => self.move_to_driver(),
        }
    }
}

/// Waits for the task's reply, polling the task while it is inline. Returns `None` if the reply
/// channel closes.
///
/// Dropping the future early moves the task to the driver.
pub(crate) async fn poll_until_done<T>(
    task: &Arc<InlineTask>,
    mut answer: oneshot::Receiver<T>,
) -> Option<T> {
    struct PollerGuard<'a> {
        task: &'a InlineTask,
        answered: bool,
    }
    impl Drop for PollerGuard<'_> {
        fn drop(&mut self) {
            self.task.detach_poller(self.answered);
        }
    }
    if !task.attach_poller() {
        return answer.await.ok();
    }
    let mut guard = PollerGuard { task, answered: false };
    poll_fn(|context| {
        let answered = if task.poll(context) {
            // While the task is inline, only the poll above can reply, so no waker is needed.
            match answer.try_recv() {
                Ok(answer) => Poll::Ready(Some(answer)),
                Err(TryRecvError::Empty) => Poll::Pending,
                Err(TryRecvError::Closed) => Poll::Ready(None),
            }
        } else {
            Pin::new(&mut answer).poll(context).map(Result::ok)
        };
        guard.answered = matches!(answered, Poll::Ready(Some(_)));
        answered
    })
    .await
}

thread_local! {
    static POLLED_INLINE: Cell<bool> = const { Cell::new(false) };
}

/// Returns `true` if a poller, rather than the driver, is polling the current task.
pub(crate) fn is_polled_inline() -> bool {
    POLLED_INLINE.get()
}

/// Suspends an inline task until it is woken, gets a new poller, or moves to the driver. Returns
/// immediately on the driver, where nothing would wake the task.
///
/// The first poll registers no waker, so it must happen before the current poller detaches.
pub(crate) async fn park_if_inline() {
    let mut paused = !is_polled_inline();
    poll_fn(|_| if std::mem::replace(&mut paused, true) { Poll::Ready(()) } else { Poll::Pending }).await;
}

impl fmt::Debug for RecentTasks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecentTasks").finish_non_exhaustive()
    }
}

struct InlinePollScope(bool);

impl InlinePollScope {
    fn enter() -> Self {
        Self(POLLED_INLINE.replace(true))
    }
}

impl Drop for InlinePollScope {
    fn drop(&mut self) {
        POLLED_INLINE.set(self.0);
    }
}

/// The timer that moves old inline tasks to the driver.
struct MoveTimer {
    recent_tasks: Arc<RecentTasks>,
    /// The tasks that were inline at the previous tick.
    older: Vec<Arc<InlineTask>>,
    ended: bool,
}

impl MoveTimer {
    async fn run(mut self) {
        self.recent_tasks.0.lock().timer = MoveTimerState::Running;
        loop {
            sleep(MAX_INLINE_TIME / 2).await;
            self.older.drain(..).for_each(|task| task.move_to_driver());
            self.older = std::mem::take(&mut self.recent_tasks.0.lock().tasks);
            // Outside the `recent_tasks` lock, because this may wake a poller.
            self.older.retain(|task| task.check_inline());
            let mut state = self.recent_tasks.0.lock();
            if self.older.is_empty() && state.tasks.is_empty() {
                // The next inline task starts a new timer.
                state.timer = MoveTimerState::Idle;
                self.ended = true;
                return;
            }
        }
    }
}

impl Drop for MoveTimer {
    fn drop(&mut self) {
        if self.ended {
            return;
        }
        let here = {
            let mut state = self.recent_tasks.0.lock();
            state.timer = MoveTimerState::Dropped;
            std::mem::take(&mut state.tasks)
        };
        self.older.drain(..).chain(here).for_each(|task| task.abort());
    }
}

#[cfg(test)]
#[path = "inline_task_tests.rs"]
mod tests;
