use std::future::{pending, ready};
use std::pin::Pin;

use futures_util::FutureExt;
use tokio::sync::mpsc;
use tokio::task::coop::unconstrained;
use tokio::task::yield_now;

use super::*;

/// Passes each batch to the test. A request is its own size, and only requests that are both even
/// or both odd can share a batch.
struct Numbers(mpsc::UnboundedSender<Vec<Batched<Numbers>>>);

impl BatchSender for Numbers {
    type Request = usize;
    type Reply = usize;

    const MAX_BATCH_BYTES: usize = 10_000;

    fn bytes(&self, request: &usize) -> usize {
        *request
    }

    fn can_share(first: &usize, next: &usize) -> bool {
        first % 2 == next % 2
    }

    async fn send(&self, batch: Vec<Batched<Self>>) {
        assert!(self.0.send(batch).is_ok());
    }
}

type Batches = mpsc::UnboundedReceiver<Vec<Batched<Numbers>>>;
type Submitted<'a> = Pin<Box<dyn Future<Output = Dispatch<Numbers>> + 'a>>;

fn new_batcher() -> (Arc<Batcher<Numbers>>, Batches) {
    let (sender, batches) = mpsc::unbounded_channel();
    (Batcher::new(Numbers(sender)), batches)
}

fn is_pending(future: &mut (impl Future + Unpin)) -> bool {
    unconstrained(future).now_or_never().is_none()
}

/// Starts a call whose request must not wait. It is in flight until the result is dropped.
fn send_immediately<'a>(batcher: &'a Arc<Batcher<Numbers>>, queue: &str) -> impl Future + use<'a> {
    let queue = queue.to_owned();
    let mut reply = Box::pin(async move {
        let mut call = batcher.call(&queue);
        let dispatch = call.submit(0).now_or_never();
        assert!(matches!(dispatch, Some(Dispatch::Alone(0))), "the request had to wait");
        call.send(pending::<()>).await;
    });
    assert!(is_pending(&mut reply));
    reply
}

/// Makes further requests wait until the result is dropped.
fn saturate(batcher: &Arc<Batcher<Numbers>>) -> Vec<impl Future> {
    (0..MAX_IN_FLIGHT).map(|number| send_immediately(batcher, &format!("busy-{number}"))).collect()
}

async fn saturate_again(batcher: &Arc<Batcher<Numbers>>) -> Vec<impl Future> {
    while batcher.state.lock().in_flight > 0 {
        yield_now().await;
    }
    saturate(batcher)
}

/// Submits a request that must wait.
fn submit_waiting<'a>(batcher: &'a Arc<Batcher<Numbers>>, queue: &str, request: usize) -> Submitted<'a> {
    let queue = queue.to_owned();
    let mut submitted: Submitted<'a> = Box::pin(async move { batcher.call(&queue).submit(request).await });
    assert!(is_pending(&mut submitted));
    submitted
}

fn submit_to_own_queues(
    batcher: &Arc<Batcher<Numbers>>,
    requests: impl IntoIterator<Item = usize>,
) -> Vec<Submitted<'_>> {
    requests.into_iter().map(|request| submit_waiting(batcher, &request.to_string(), request)).collect()
}

fn requests_in(batch: &[Batched<Numbers>]) -> Vec<usize> {
    batch.iter().map(|one| *one.request()).collect()
}

#[tokio::test]
async fn a_few_contended_queues_never_wait() {
    let (batcher, _batches) = new_batcher();

    let queues = (0..MAX_IN_FLIGHT).flat_map(|queue| [queue; 100]);
    let in_flight: Vec<_> = queues.map(|queue| send_immediately(&batcher, &queue.to_string())).collect();
    drop(in_flight);

    assert_eq!(batcher.state.lock().in_flight, 0);
    assert!(batcher.tickets.is_empty());
}

#[tokio::test]
async fn a_batch_has_the_oldest_requests_that_can_share_it() {
    let (batcher, mut batches) = new_batcher();
    let busy = saturate(&batcher);
    let _callers = submit_to_own_queues(&batcher, 0..2 * MAX_BATCH_LEN + 4);

    drop(busy);

    let full = MAX_BATCH_LEN;
    for (oldest, len) in [(0, full), (1, full), (2 * full, 2), (2 * full + 1, 2)] {
        let batch = batches.recv().await.unwrap();
        assert_eq!(requests_in(&batch), Vec::from_iter((oldest..).step_by(2).take(len)));
    }
}

#[tokio::test]
async fn a_batch_stays_within_the_size_limit() {
    let (batcher, mut batches) = new_batcher();
    let busy = saturate(&batcher);
    let mut callers = submit_to_own_queues(&batcher, [20_000, 4_000, 6_000, 2, 4]);

    drop(busy);

    assert!(matches!(callers.remove(0).await, Dispatch::Alone(20_000)));
    assert_eq!(requests_in(&batches.recv().await.unwrap()), [4_000, 6_000]);
    assert_eq!(requests_in(&batches.recv().await.unwrap()), [2, 4]);
}

#[tokio::test]
async fn later_calls_for_a_queue_follow_its_batch_in_order() {
    let (batcher, mut batches) = new_batcher();
    let busy = saturate(&batcher);
    let first = submit_waiting(&batcher, "a", 2);
    let mut second = Box::pin(async {
        let mut call = batcher.call("a");
        assert!(matches!(call.submit(4).await, Dispatch::Alone(4)));
        call.send(pending::<()>).await;
    });
    let mut third = Box::pin(async { batcher.call("a").send(|| ready(())).await });
    assert!(is_pending(&mut second));
    assert!(is_pending(&mut third));
    let _other = submit_waiting(&batcher, "b", 6);

    drop(busy);
    let mut batch = batches.recv().await.unwrap();
    assert_eq!(requests_in(&batch), [2, 6]);
    assert!(is_pending(&mut second));
    assert!(is_pending(&mut third));

    batch.remove(0).answer(7);
    assert!(matches!(first.await, Dispatch::Answered(7)));
    assert!(is_pending(&mut third));

    assert!(is_pending(&mut second));
    assert!(!is_pending(&mut third), "the third call doesn't wait for the second one's reply");
}

#[tokio::test]
async fn a_call_that_has_waited_is_not_overtaken_between_its_requests() {
    let (batcher, _batches) = new_batcher();
    let busy = saturate(&batcher);
    let mut first = batcher.call("a");
    let mut submitted = Box::pin(first.submit(2));
    assert!(is_pending(&mut submitted));
    let mut second = submit_waiting(&batcher, "a", 4);

    // A single request makes no batch, so it is handed back.
    drop(busy);
    assert!(matches!(submitted.await, Dispatch::Alone(2)));
    first.send(|| ready(())).await;
    assert!(is_pending(&mut second));

    // Waiting for another batch would keep the second call waiting too.
    let _busy = saturate_again(&batcher).await;
    assert!(matches!(first.submit(6).now_or_never(), Some(Dispatch::Alone(6))));
    first.send(|| ready(())).await;
    assert!(is_pending(&mut second));

    first.end_turn();
    assert!(matches!(second.await, Dispatch::Alone(4)));
}

#[tokio::test]
async fn cancelled_requests_are_not_sent_and_leave_nothing_behind() {
    let (batcher, mut batches) = new_batcher();
    let busy = saturate(&batcher);
    let mut callers = submit_to_own_queues(&batcher, [2, 4, 6]);
    let cancelled_follower = submit_waiting(&batcher, "2", 8);
    let follower = submit_waiting(&batcher, "2", 10);

    drop(callers.remove(0));
    drop(cancelled_follower);
    drop(busy);

    let batch = batches.recv().await.unwrap();
    assert_eq!(requests_in(&batch), [4, 6]);
    assert!(matches!(follower.await, Dispatch::Alone(10)));

    drop(callers);
    batch.into_iter().for_each(Batched::hand_back);
    while batcher.state.lock().in_flight > 0 {
        yield_now().await;
    }
    assert!(batcher.tickets.is_empty());
}

#[tokio::test]
async fn a_request_that_is_cancelled_in_flight_is_not_overtaken() {
    let (batcher, mut batches) = new_batcher();
    let busy = saturate(&batcher);
    let mut callers = submit_to_own_queues(&batcher, [2, 4]);
    drop(busy);
    let batch = batches.recv().await.unwrap();

    drop(callers.remove(0));
    let next = submit_waiting(&batcher, "2", 6);

    drop(batch);
    assert!(matches!(next.await, Dispatch::Alone(6)));
    assert!(matches!(callers.remove(0).await, Dispatch::Unanswered));
}
