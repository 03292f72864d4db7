//! A task that whoever waits for it carries out himself, and the driver where he does not.
//!
//! # Implementation
//!
//! The way to the driver's thread and back costs more than most of what an acquisition does. So its task is not spawned at once: it begins
//! as an [`InlineTask`], polled by the future that waits for its answer, on that one's thread, within the driver's runtime (timers and sockets
//! are the driver's). The task is the same wherever it is polled, and nothing is concluded from where that is. Where each request
//! goes to a task of the client's on the driver's thread and comes back from there, that would be two ways instead of one, and it is
//! spawned at once ([`Capabilities::direct_requests`](crate::Capabilities::direct_requests)).
//!
//! **States.** *Here*: `work` holds the future. *Gone*: it runs on the driver, or has ended; it never comes back. A *poller* may attach to
//! an inline task that is here ([`poll_until_done`]), which is one future at a time: where there is one, whoever comes second hands the inline task over, and
//! both wait as one waits for any task.
//!
//! **Who wakes whom.** The inline task is the waker of its future as long as it is here. A wake-up goes to the poller. If there is none, the
//! inline task is handed over to the driver, which looks after it from then on. A wake-up that came after the last poll of a poller that
//! has left counts as one without a poller (`woken`). So no wake-up is lost, and none waits for the application.
//!
//! **When it is handed over**, at the latest: when the poller is dropped before the answer; when something wakes it while
//! it has no poller; when the guard of its hold is dropped; and in any case [`MAX_INLINE_TIME`] after its beginning, by the move timer, because the
//! application may hold a future that it does not poll, or block its runtime. Then the poller is woken, to wait for the answer as one
//! waits for that of any task.
//!
//! **Handing over while it is polled** (by another thread, or from within its own poll) sets `move_requested`, and whoever has the lock of
//! `work` sees to it after he has let go of it ([`InlineTask::finish_move`]). Both have a fence between their two steps (to ask and to try the lock;
//! to let go of it and to look), so one of the two sees the other. The lock is held for one poll, never across an await; nobody else waits
//! for it but the end of the runtime.
//!
//! **The end of the driver's runtime** drops the move timer, which ends the inline tasks that are here, and waits for a poll that is going on. None
//! is here without a move timer that the runtime has, so none is polled without the runtime: as long as the move timer of the first one has not begun
//! to run, those that begin beside it are spawned; so are those that begin when the runtime is gone, which drops them. Either way the
//! answer's channel closes, as it does for a task.
//!
//! **A panic** in a poll ends the inline task, as it ends a task: whoever waits finds that there is no answer.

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

/// How long an inline task stays with its poller.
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
    /// A poller is attached.
    attached: bool,
    /// Of the poller, since its first poll.
    waker: Option<Waker>,
    /// Whether there was a wake-up since the last poll began.
    woken: bool,
}

/// The inline tasks of one driver that began lately.
#[derive(Default)]
pub(crate) struct RecentTasks(Mutex<RecentTasksState>);

#[derive(Default)]
struct RecentTasksState {
    tasks: Vec<Arc<InlineTask>>,
    timer: MoveTimerState,
}

/// What is known of the move timer.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum MoveTimerState {
    #[default]
    Idle,
    /// It was spawned, or is about to be, and has not run yet.
    Starting,
    Running,
    /// It was dropped: the runtime is gone.
    Dropped,
}

impl InlineTask {
    /// Begins an inline task. Nothing of it runs before a poller attaches, or the driver has it.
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
                // On a runtime that is gone it is dropped at once, which ends the inline task.
                driver.spawn(timer.run());
            }
            MoveTimerState::Starting | MoveTimerState::Dropped => task.move_to_driver(),
        }
        task
    }

    /// One that the driver has from the beginning.
    pub(crate) fn spawn_on_driver(
        driver: &Driver,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Arc<Self> {
        driver.spawn(work);
        Arc::new(Self {
            driver: driver.clone(),
            work: Mutex::new(None),
            move_requested: AtomicBool::new(false),
            poller: Mutex::default(),
        })
    }

    /// The driver has it from now on.
    pub(crate) fn move_to_driver(&self) {
        self.move_requested.store(true, Ordering::SeqCst);
        self.finish_move();
    }

    /// Does what was asked for while somebody else had the lock. Whoever lets go of the lock calls it afterwards: what was asked for
    /// before is seen by one of the two.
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

    /// The poller is to look again.
    fn wake_poller(&self) {
        let waker = self.poller.lock().waker.clone();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Somebody is there for it; false if somebody else is already, and then it goes to the driver.
    fn attach_poller(&self) -> bool {
        let is_first = !std::mem::replace(&mut self.poller.lock().attached, true);
        if !is_first {
            self.move_to_driver();
        }
        is_first
    }

    /// Polls it for the poller; whether it is still here.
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

    /// Polls it once, and gives it back unless it has ended. It is polled, and dropped, as one of the driver's tasks is: within the driver's runtime.
    fn poll_once(self: &Arc<Self>, mut work: TaskFuture) -> Option<TaskFuture> {
        let _runtime = self.driver.handle().enter();
        let _scope = InlinePollScope::enter();
        let waker = Waker::from(self.clone());
        // A panic ends it.
        let ended = catch_unwind(AssertUnwindSafe(move || {
            let polled = work.as_mut().poll(&mut Context::from_waker(&waker));
            polled.is_pending().then_some(work)
        }));
        ended.unwrap_or(None)
    }

    /// Detaches the poller.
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
        // It is locked while somebody polls it.
        let is_inline = self.work.try_lock().is_none_or(|work| work.is_some());
        self.finish_move();
        is_inline
    }

    /// The runtime is gone.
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

/// Waits for what the inline task answers, and carries it out as long as it is here. `None` if it will not answer.
///
/// Dropped before that, it hands the inline task over.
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
            // As long as it is here, only the poll above answers, and nobody has to be woken.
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

/// Whether what is polled at the moment is an inline task with a poller, rather than a task of the driver's.
pub(crate) fn is_polled_inline() -> bool {
    POLLED_INLINE.get()
}

/// Stays until something wakes the inline task, a poller attaches again, or the driver takes it. A task of the driver's goes on at once: nothing
/// would wake it.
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

/// Hands over what has been here for long.
struct MoveTimer {
    recent_tasks: Arc<RecentTasks>,
    /// What was here at the last look.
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
            // Not under that lock: this may wake somebody.
            self.older.retain(|task| task.check_inline());
            let mut state = self.recent_tasks.0.lock();
            if self.older.is_empty() && state.tasks.is_empty() {
                // What begins from now on has a move timer of its own.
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
