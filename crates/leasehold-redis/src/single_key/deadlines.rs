//! Enforces the deadlines of held keys on the library's timer thread.
//!
//! # Implementation
//!
//! 1. A holder must learn that it has lost the lock even if the driver is blocked, so each
//!    long-lived hold gets a task on the timer thread, which ends with the hold.
//! 2. **An acquisition does not wake this thread.** It only adds its hold to a list. The client's
//!    collector empties the list every [`INTERVAL`], and starts the tasks. Most holds have ended by
//!    then.
//! 3. **The task starts long before the deadline.** A hold with less than [`MIN_REMAINING`] left
//!    does not wait for the collector.
//! 4. The collector exits when the last handle is dropped. The task of each hold owns a handle, so
//!    no hold is left in the list.

use std::mem::take;
use std::sync::{Arc, Weak};
use std::time::Duration;

use leasehold_core::Error;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{Liveness, LivenessCell, timer_runtime};
use tokio::runtime::Handle;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_millis(500);

/// Long enough for the task to start before the first renewal is due, so that it can tell why a
/// renewal is missing.
const MIN_REMAINING: Duration = INTERVAL.saturating_mul(3);

type NewHolds = Mutex<Vec<Weak<LivenessCell>>>;

/// A client's handle to the timer thread.
#[derive(Clone)]
pub(super) struct Deadlines {
    timer: Handle,
    new_holds: Arc<NewHolds>,
}

impl Deadlines {
    pub(super) fn start() -> Result<Self, Error> {
        let timer = timer_runtime()?;
        let new_holds = Arc::default();
        timer.spawn(collect(Arc::downgrade(&new_holds)));
        Ok(Self { timer, new_holds })
    }

    pub(super) fn timer(&self) -> &Handle {
        &self.timer
    }

    /// Registers a new hold so that the timer thread enforces its deadline.
    pub(super) fn add(&self, liveness: &Arc<LivenessCell>) {
        let (Liveness::Live { until } | Liveness::Suspect { until }) = liveness.current() else { return };

        if until.saturating_since(liveness.clock().now()) < MIN_REMAINING {
            self.timer.spawn(enforce(liveness.clone()));
        } else {
            self.new_holds.lock().push(Arc::downgrade(liveness));
        }
    }
}

async fn collect(new_holds: Weak<NewHolds>) {
    loop {
        sleep(INTERVAL).await;

        let Some(new_holds) = new_holds.upgrade() else { return };
        let holds = take(&mut *new_holds.lock());
        for liveness in holds.iter().filter_map(Weak::upgrade) {
            tokio::spawn(enforce(liveness));
        }
    }
}

async fn enforce(liveness: Arc<LivenessCell>) {
    liveness.enforce_deadline().await;
}

#[cfg(test)]
mod tests {
    use leasehold_core::LossReason;
    use leasehold_core::backend::Clock;
    use leasehold_testkit::soon;

    use super::*;

    #[tokio::test]
    async fn short_and_long_holds_expire_at_their_deadlines() {
        let deadlines = Deadlines::start().unwrap();
        for ttl in [INTERVAL / 10, MIN_REMAINING + INTERVAL] {
            let clock = Clock::system();
            let liveness = Arc::new(LivenessCell::new(clock.clone(), clock.now(), ttl));

            deadlines.add(&liveness);

            // Wait on the token, which doesn't check the clock itself.
            soon(liveness.cancellation_token().cancelled()).await;
            assert_eq!(liveness.current(), Liveness::Lost(LossReason::DeadlinePassed));
        }
    }
}
