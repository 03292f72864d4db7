//! The handover of a leader, with each way to check its hold.

use leasehold::config::DEFAULT_GRACE;
use leasehold::{Held, Hold};

use super::*;

const STEP: Duration = Duration::from_millis(100);

/// Returns the time from a leader's shutdown signal until the next candidate leads.
async fn handover(check: impl AsyncFn(&Held) -> Result<(), Error>) -> Duration {
    let (_service, [leader, successor]) = service_with_nodes().await;
    let signal_after = secs(5);

    let election = leader.election("one");
    let leading = election.lead(sleep(signal_after), async |held| {
        loop {
            check(&held).await?;
            sleep(STEP).await;
        }
    });
    let succeeding = async {
        sleep(signal_after).await;
        let (elected, took) = timed(successor.election("one").campaign()).await;
        elected.map(|_leadership| took)
    };

    let ((), took) = tokio::try_join!(leading, succeeding).unwrap();
    took
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_checks_for_a_stop_hands_over_within_a_step() {
    assert!(handover(async |held| held.check_stop()).await <= STEP + TICK);
    assert!(handover(async |held| held.unless_stopped(sleep(STEP)).await).await <= STEP + TICK);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_ignores_the_stop_hands_over_after_the_grace_period_and_a_ttl() {
    let expected = DEFAULT_GRACE + TTL;

    assert_about(handover(async |held| held.check_ignoring_stop()).await, expected);
    assert_about(handover(async |held| held.run_ignoring_stop(sleep(STEP)).await).await, expected);
}
