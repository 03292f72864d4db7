//! How long a leader takes to hand off, depending on how it checks for a stop request.

use leasehold::config::DEFAULT_GRACE;
use leasehold::{Held, Hold};

use super::*;

const STEP: Duration = Duration::from_millis(100);

/// Returns the time from a leader's shutdown signal until the next candidate leads.
async fn handoff_time(check: impl AsyncFn(&Held) -> Result<(), Error>) -> Duration {
    let (_service, [leader, successor]) = setup().await;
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
async fn leader_that_checks_for_shutdown_hands_off_promptly() {
    assert!(handoff_time(async |held| held.check_stop()).await <= STEP + TICK);
    assert!(handoff_time(async |held| held.unless_stopped(sleep(STEP)).await).await <= STEP + TICK);
}

#[tokio::test(start_paused = true)]
async fn leader_that_ignores_shutdown_hands_off_after_grace_plus_ttl() {
    let expected = DEFAULT_GRACE + TTL;

    assert_about(handoff_time(async |held| held.check_ignoring_stop()).await, expected);
    assert_about(handoff_time(async |held| held.run_ignoring_stop(sleep(STEP)).await).await, expected);
}
