//! A request whose reply serves many callers.
//!
//! # Implementation
//!
//! 1. A caller can only rely on a request that was sent after it arrived. If one is already in
//!    flight, the caller waits for its reply, and then shares the next request with everyone else
//!    who waited.
//! 2. The callers own the request, and any of them can poll it. Once they have all been dropped,
//!    nothing is left, and the next caller sends a new request.

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use leasehold_core::backend::sync::Mutex;
use zookeeper_client::Error;

type Reply<T> = BoxFuture<'static, Result<T, Error>>;

pub(crate) type SharedReply<T> = Shared<Reply<T>>;

#[derive(Default)]
pub(crate) struct SharedRequest<T> {
    latest: Mutex<LatestRequest<T>>,
}

#[derive(Default)]
struct LatestRequest<T> {
    number: u64,
    reply: Option<WeakShared<Reply<T>>>,
}

impl<T> LatestRequest<T> {
    /// Returns the reply, if a caller is still waiting for it.
    fn reply(&self) -> Option<SharedReply<T>> {
        self.reply.as_ref()?.upgrade()
    }
}

impl<T: Clone> SharedRequest<T> {
    /// Waits until the client has been given a request that is newer than this call, and returns
    /// its reply. `request` is only polled if no other caller has sent one by then.
    pub(crate) async fn begin(
        &self,
        request: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> SharedReply<T> {
        let (too_old, in_flight) = {
            let latest = self.latest.lock();
            (latest.number, latest.reply())
        };
        if let Some(in_flight) = in_flight {
            // Its outcome only concerns the earlier callers.
            let _ = in_flight.await;
        }

        let mut latest = self.latest.lock();
        if latest.number > too_old
            && let Some(reply) = latest.reply()
        {
            return reply;
        }

        let reply = request.boxed().shared();
        // The first poll passes the request to the client.
        let _ = reply.clone().now_or_never();

        *latest = LatestRequest { number: latest.number + 1, reply: reply.downgrade() };
        reply
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::pin::pin;

    use futures::channel::oneshot;

    use super::*;

    #[tokio::test]
    async fn callers_share_the_first_request_that_is_sent_after_they_arrive() {
        let request = SharedRequest::default();
        let (answer, reply) = oneshot::channel();
        let in_flight = request.begin(reply.map(|number| Ok(number.unwrap()))).await;

        let mut second = pin!(request.begin(ready(Ok(2))));
        let mut third = pin!(request.begin(ready(Ok(3))));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(third.as_mut().now_or_never().is_none());
        answer.send(1).unwrap();

        let replies = [in_flight, second.await, third.await];
        assert_eq!(futures::future::join_all(replies).await, [Ok(1), Ok(2), Ok(2)]);
    }
}
