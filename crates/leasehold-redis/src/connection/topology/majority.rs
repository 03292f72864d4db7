//! A majority vote among servers.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use leasehold_core::backend::BackendError;
use tokio::time::{Instant, timeout_at};

use super::unavailable;

/// A reply, and the number of servers that have given it.
struct Tally<T> {
    answer: T,
    votes: usize,
}

/// Returns the most common reply, as soon as more than half of all servers agree.
///
/// Without such a majority, counts the replies received within `timeout`. The earlier reply wins a
/// tie. If no request has completed by then, waits for the first. The caller sets the timeout.
///
/// # Errors
/// Fails if no server replies, preferring a permanent error over a transient one.
pub(super) async fn majority_response<T: PartialEq>(
    requests: impl IntoIterator<Item = impl Future<Output = Result<T, BackendError>>>,
    timeout: Duration,
) -> Result<T, BackendError> {
    let mut requests: FuturesUnordered<_> = requests.into_iter().collect();
    let voters = requests.len();
    let deadline = Instant::now() + timeout;
    let mut tallies = Vec::new();
    let mut failure = None;

    loop {
        let is_first = tallies.is_empty() && failure.is_none();
        let reply = if is_first {
            requests.next().await
        } else {
            timeout_at(deadline, requests.next()).await.unwrap_or(None)
        };
        let Some(reply) = reply else { break };

        match reply {
            Ok(answer) => {
                let index = add_vote(&mut tallies, answer);
                if tallies[index].votes * 2 > voters {
                    return Ok(tallies.swap_remove(index).answer);
                }
            }
            Err(error) if failure.as_ref().is_none_or(BackendError::is_transient) => failure = Some(error),
            Err(_) => {}
        }
    }

    let most_votes = tallies.iter().map(|tally| tally.votes).max();
    let winner = tallies.into_iter().find(|tally| Some(tally.votes) == most_votes);
    match winner {
        Some(tally) => Ok(tally.answer),
        None => Err(failure.unwrap_or_else(|| unavailable("there is no server to ask".into()))),
    }
}

/// Counts a vote for `answer`, and returns the index of its tally.
fn add_vote<T: PartialEq>(tallies: &mut Vec<Tally<T>>, answer: T) -> usize {
    if let Some(index) = tallies.iter().position(|tally| tally.answer == answer) {
        tallies[index].votes += 1;
        return index;
    }

    tallies.push(Tally { answer, votes: 1 });
    tallies.len() - 1
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::future::{BoxFuture, FutureExt};
    use leasehold_core::backend::BackendErrorKind;

    use super::*;

    fn responds(answer: &'static str) -> BoxFuture<'static, Result<&'static str, BackendError>> {
        ready(Ok(answer)).boxed()
    }

    fn fails(kind: BackendErrorKind) -> BoxFuture<'static, Result<&'static str, BackendError>> {
        ready(Err(BackendError::new(kind, "no"))).boxed()
    }

    const TIMEOUT: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn the_majority_outvotes_a_lagging_server() {
        let began = Instant::now();
        assert_eq!(
            majority_response([responds("old"), responds("new"), responds("new")], TIMEOUT).await.unwrap(),
            "new"
        );
        assert_eq!(
            majority_response([pending().boxed(), responds("new"), responds("new")], TIMEOUT).await.unwrap(),
            "new"
        );
        assert_eq!(began.elapsed(), Duration::ZERO, "the last server is not awaited");
    }

    #[tokio::test(start_paused = true)]
    async fn silent_and_failing_servers_are_skipped() {
        use BackendErrorKind::Unavailable;
        let silent = || pending().boxed();

        let began = Instant::now();
        assert_eq!(majority_response([silent(), responds("one"), silent()], TIMEOUT).await.unwrap(), "one");
        assert_eq!(began.elapsed(), TIMEOUT);

        assert_eq!(
            majority_response([fails(Unavailable), responds("one"), fails(Unavailable)], TIMEOUT)
                .await
                .unwrap(),
            "one"
        );

        let slow = tokio::time::sleep(TIMEOUT * 2).then(|()| responds("late")).boxed();
        assert_eq!(majority_response([silent(), slow], TIMEOUT).await.unwrap(), "late");

        let no_servers: [BoxFuture<Result<&str, _>>; 0] = [];
        let error = majority_response(no_servers, TIMEOUT).await.unwrap_err();
        assert_eq!(error.kind(), Unavailable);
    }

    #[tokio::test(start_paused = true)]
    async fn a_permanent_error_is_preferred_to_a_transient_one() {
        use BackendErrorKind::{InvalidConfig, Unavailable};
        for failures in [[Unavailable, InvalidConfig, Unavailable], [InvalidConfig, Unavailable, Unavailable]]
        {
            let error = majority_response(failures.map(fails), TIMEOUT).await.unwrap_err();
            assert_eq!(error.kind(), InvalidConfig);
        }
    }
}
