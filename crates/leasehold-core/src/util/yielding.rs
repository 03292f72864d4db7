//! Works through a large listing without holding up the other tasks.

use std::collections::BTreeSet;

use tokio::task::coop::consume_budget;

/// Collects `items`, and regularly yields to the runtime.
///
/// A backend runs on the thread that renews every session of the process, so use this for any
/// listing that can be large.
///
/// # Cancel safety
/// Dropping the future drops the items.
pub async fn collect_yielding<T, C: Default + Extend<T>>(items: impl IntoIterator<Item = T>) -> C {
    let mut collected = C::default();
    for item in items {
        collected.extend([item]);
        consume_budget().await;
    }
    collected
}

/// Sorts `items` and removes duplicates, like [`collect_yielding`].
///
/// # Cancel safety
/// Dropping the future drops the items.
pub async fn sort_yielding<T: Ord>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let sorted: BTreeSet<_> = collect_yielding(items).await;
    collect_yielding(sorted).await
}

/// Returns the output of `work`, and how often it yielded.
#[cfg(test)]
pub(crate) async fn count_yields<T>(work: impl Future<Output = T>) -> (T, usize) {
    let mut work = std::pin::pin!(work);
    let mut yields = 0;
    let output = std::future::poll_fn(|context| {
        let poll = work.as_mut().poll(context);
        yields += usize::from(poll.is_pending());
        poll
    })
    .await;
    (output, yields)
}

#[cfg(test)]
#[tokio::test]
async fn a_large_sort_yields() {
    let (sorted, yields) = count_yields(sort_yielding((0..10_000).rev().chain([7]))).await;

    assert!(sorted.into_iter().eq(0..10_000));
    assert!(yields >= 20, "{yields}");
}
