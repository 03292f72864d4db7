//! Tests that an inline task always runs, and on the right thread.

use std::sync::atomic::AtomicUsize;
use std::thread::{self, ThreadId};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Notify, mpsc};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use super::*;

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

fn driver_on_own_thread() -> (Runtime, Driver) {
    let runtime = runtime();
    let driver = Driver::on_runtime(runtime.handle().clone());
    (runtime, driver)
}

/// Records the thread of each poll of `future`.
async fn traced<F: Future>(seen: Arc<Mutex<Vec<ThreadId>>>, future: F) -> F::Output {
    let mut future = Box::pin(future);
    poll_fn(|context| {
        seen.lock().push(thread::current().id());
        future.as_mut().poll(context)
    })
    .await
}

#[test]
fn inline_task_runs_on_the_thread_of_its_poller() {
    // This runtime never runs, so it cannot take the task over.
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let driver = Driver::on_runtime(runtime.handle().clone());
    let seen = Arc::default();
    let (reply, answer) = oneshot::channel();
    let (wakers, mut to_wake) = mpsc::unbounded_channel::<Waker>();
    let waking = thread::spawn(move || {
        while let Some(waker) = to_wake.blocking_recv() {
            waker.wake();
        }
    });
    let work = async move {
        // A timer needs the driver's runtime; the caller has none.
        let mut timer = Box::pin(sleep(MAX_INLINE_TIME));
        assert!(poll_fn(|context| Poll::Ready(timer.as_mut().poll(context).is_pending())).await);
        WakeCountdown { left: 3, wakers }.await;
        let _ = reply.send(is_polled_inline());
    };
    let task = InlineTask::start(&driver, traced(Arc::clone(&seen), work));
    assert_eq!(block_on(poll_until_done(&task, answer)), Some(true));
    assert!(!is_polled_inline());
    let here = thread::current().id();
    assert!(seen.lock().len() >= 4 && seen.lock().iter().all(|thread| *thread == here));
    waking.join().unwrap();
}

/// An executor without a runtime.
fn block_on<F: Future>(future: F) -> F::Output {
    struct Unpark(thread::Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = std::pin::pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn task_continues_after_its_poller_is_dropped() {
    let driver = Driver::on_runtime(Handle::current());
    let (started, go_on, ended) = (Arc::new(Notify::new()), Arc::new(Notify::new()), Arc::new(Notify::new()));
    let (reply, answer) = oneshot::channel::<()>();
    let task = InlineTask::start(&driver, {
        let (started, go_on, ended) = (started.clone(), go_on.clone(), ended.clone());
        async move {
            started.notify_one();
            go_on.notified().await;
            assert!(!is_polled_inline() && reply.is_closed());
            ended.notify_one();
        }
    });
    assert!(timeout(Duration::ZERO, poll_until_done(&task, answer)).await.is_err());
    started.notified().await;
    let began = Instant::now();
    go_on.notify_one();
    ended.notified().await;
    assert_eq!(began.elapsed(), Duration::ZERO, "the task continues without delay");
}

#[tokio::test(start_paused = true)]
async fn task_without_poller_moves_to_the_driver_when_woken() {
    let driver = Driver::on_runtime(Handle::current());
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let (reply, answer) = oneshot::channel();
    let ended = Arc::new(Notify::new());
    let task = InlineTask::start(&driver, {
        let ended = ended.clone();
        async move {
            let _ = reply.send(());
            while let Some(()) = receiver.recv().await {
                assert!(!is_polled_inline());
                ended.notify_one();
            }
        }
    });
    poll_until_done(&task, answer).await.unwrap();
    assert!(task.check_inline(), "nothing has woken it");
    let began = Instant::now();
    sender.send(()).unwrap();
    ended.notified().await;
    assert_eq!(began.elapsed(), Duration::ZERO);
    assert!(!task.check_inline());
}

#[tokio::test(start_paused = true)]
async fn wake_up_while_the_poller_detaches_is_not_lost() {
    let driver = Driver::on_runtime(Handle::current());
    let (reply, answer) = oneshot::channel();
    let ended = Arc::new(Notify::new());
    let task = InlineTask::start(&driver, {
        let ended = ended.clone();
        async move {
            let mut reply = Some(reply);
            // Reply and wake in the same poll.
            poll_fn(|context| match reply.take() {
                Some(reply) => {
                    let _ = reply.send(());
                    context.waker().wake_by_ref();
                    Poll::Pending
                }
                None => Poll::Ready(()),
            })
            .await;
            ended.notify_one();
        }
    });
    let began = Instant::now();
    poll_until_done(&task, answer).await.unwrap();
    ended.notified().await;
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn driver_finishes_the_task_of_a_stalled_poller() {
    let driver = Driver::on_runtime(Handle::current());
    let (reply, answer) = oneshot::channel();
    let (go_on, ended) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let task = InlineTask::start(&driver, {
        let (go_on, ended) = (go_on.clone(), ended.clone());
        async move {
            go_on.notified().await;
            ended.notify_one();
            let _ = reply.send("done");
        }
    });
    let mut polling = Box::pin(poll_until_done(&task, answer));
    let polled = poll_fn(|context| Poll::Ready(polling.as_mut().poll(context).is_pending()));
    assert!(polled.await);
    go_on.notify_one();
    let began = Instant::now();
    ended.notified().await;
    assert!(began.elapsed() <= MAX_INLINE_TIME, "{:?}", began.elapsed());
    assert_eq!(polling.await, Some("done"));
}

#[test]
fn pollers_get_none_after_the_runtime_is_dropped() {
    let (runtime, driver) = driver_on_own_thread();
    let (reply, answer) = oneshot::channel::<()>();
    let task = InlineTask::start(&driver, async move {
        std::future::pending::<()>().await;
        drop(reply);
    });
    let waiting = thread::spawn(move || block_on(poll_until_done(&task, answer)));
    while driver.recent_tasks().0.lock().tasks.iter().all(|task| task.poller.lock().waker.is_none()) {
        thread::yield_now();
    }
    drop(runtime);
    assert!(waiting.join().unwrap().is_none());
    for _ in 0..2 {
        let (reply, answer) = oneshot::channel::<()>();
        let task = InlineTask::start(&driver, async move {
            sleep(Duration::ZERO).await;
            let _ = reply.send(());
        });
        assert!(block_on(poll_until_done(&task, answer)).is_none());
    }
}

#[test]
fn runtime_dropped_between_two_tasks_is_noticed() {
    let (runtime, driver) = driver_on_own_thread();
    let (reply, answer) = oneshot::channel();
    let task = InlineTask::start(&driver, async move {
        let _ = reply.send(());
    });
    block_on(poll_until_done(&task, answer)).unwrap();
    while driver.recent_tasks().0.lock().timer != MoveTimerState::Idle {
        thread::yield_now();
    }
    drop(runtime);
    let (reply, answer) = oneshot::channel::<()>();
    let task = InlineTask::start(&driver, async move {
        sleep(Duration::ZERO).await;
        let _ = reply.send(());
    });
    assert!(block_on(poll_until_done(&task, answer)).is_none());
}

#[tokio::test(start_paused = true)]
async fn two_concurrent_pollers_both_get_their_replies() {
    let driver = Driver::on_runtime(Handle::current());
    let ((reply, answer), (other_reply, other_answer)) = (oneshot::channel(), oneshot::channel());
    let go_on = Arc::new(Notify::new());
    let task = InlineTask::start(&driver, {
        let go_on = go_on.clone();
        async move {
            go_on.notified().await;
            let _ = reply.send("one");
            let _ = other_reply.send("other");
            std::future::pending::<()>().await;
        }
    });
    let one = tokio::spawn({
        let task = task.clone();
        async move { poll_until_done(&task, answer).await }
    });
    yield_now().await;
    let began = Instant::now();
    let other = tokio::spawn({
        let task = task.clone();
        async move { poll_until_done(&task, other_answer).await }
    });
    yield_now().await;
    go_on.notify_one();
    assert_eq!((one.await.unwrap(), other.await.unwrap()), (Some("one"), Some("other")));
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn dropped_reply_returns_none_at_once_and_the_task_continues() {
    let driver = Driver::on_runtime(Handle::current());
    let (reply, answer) = oneshot::channel::<()>();
    let (go_on, ended) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let task = InlineTask::start(&driver, {
        let (go_on, ended) = (go_on.clone(), ended.clone());
        async move {
            drop(reply);
            go_on.notified().await;
            ended.notify_one();
        }
    });
    let began = Instant::now();
    assert_eq!(poll_until_done(&task, answer).await, None);
    go_on.notify_one();
    ended.notified().await;
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test]
async fn panic_ends_the_inline_task_but_not_its_poller() {
    let driver = Driver::on_runtime(Handle::current());
    let (reply, answer) = oneshot::channel();
    let task = InlineTask::start(&driver, async move {
        let _reply: oneshot::Sender<()> = reply;
        yield_now().await;
        panic!("meant to happen");
    });
    assert_eq!(poll_until_done(&task, answer).await, None);
    assert!(!task.check_inline() && !is_polled_inline());
}

/// A future that completes after `left` wake-ups from another thread.
struct WakeCountdown {
    left: usize,
    wakers: mpsc::UnboundedSender<Waker>,
}

impl Future for WakeCountdown {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.left == 0 {
            return Poll::Ready(());
        }
        self.left -= 1;
        let _ = self.wakers.send(context.waker().clone());
        Poll::Pending
    }
}

/// Races wakers, attaching and detaching pollers, explicit moves and the move timer.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_task_ends_once_under_concurrent_polls_and_moves() {
    const TASKS: usize = 4000;
    let (runtime, driver) = driver_on_own_thread();
    let (wakers, mut to_wake) = mpsc::unbounded_channel::<Waker>();
    let waking = thread::spawn(move || {
        while let Some(waker) = to_wake.blocking_recv() {
            waker.wake();
        }
    });
    let ended = Arc::new(AtomicUsize::new(0));
    let mut callers = tokio::task::JoinSet::new();
    for number in 0..TASKS {
        let (driver, ended, wakers) = (driver.clone(), ended.clone(), wakers.clone());
        callers.spawn(async move {
            let (reply, answer) = oneshot::channel();
            let (reply_again, again) = oneshot::channel();
            let task = InlineTask::start(&driver, async move {
                WakeCountdown { left: number % 4, wakers: wakers.clone() }.await;
                let _ = reply.send(number);
                park_if_inline().await;
                WakeCountdown { left: number % 3, wakers }.await;
                ended.fetch_add(1, Ordering::SeqCst);
                let _ = reply_again.send(number);
            });
            match number % 5 {
                0 => drop(answer),
                1 => {
                    let mut polling = Box::pin(poll_until_done(&task, answer));
                    poll_fn(|context| Poll::Ready(polling.as_mut().poll(context).is_ready())).await;
                }
                2 => {
                    let handing = task.clone();
                    let handed = tokio::spawn(async move { handing.move_to_driver() });
                    assert_eq!(poll_until_done(&task, answer).await, Some(number));
                    handed.await.unwrap();
                }
                _ => {
                    assert_eq!(poll_until_done(&task, answer).await, Some(number));
                    yield_now().await;
                }
            }
            if number % 2 == 0 {
                assert_eq!(poll_until_done(&task, again).await, Some(number));
            } else {
                // The move timer moves the task to the driver.
                assert_eq!(again.await, Ok(number));
            }
        });
    }
    drop(wakers);
    let all = async {
        while let Some(caller) = callers.join_next().await {
            caller.unwrap();
        }
    };
    timeout(Duration::from_secs(60), all).await.expect("every task should end");
    assert_eq!(ended.load(Ordering::SeqCst), TASKS);
    waking.join().unwrap();
    runtime.shutdown_background();
}
