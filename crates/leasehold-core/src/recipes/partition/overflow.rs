//! The items of a partition that do not fit into the session.
//!
//! # Implementation
//!
//! 1. An item counts as *excess* from its first refusal until its grant or revocation. The first
//!    such item raises the alert and starts a [`Stall`], and the last ends the stall.
//! 2. The excess items retry one at a time, in a fair line. After a refusal, the line pauses. So a
//!    full session gets a single try per pause, and a session with room fills quickly.
//! 3. An item that has to wait for its former owner leaves the line after [`MAX_TURN`].
//! 4. The future of the run polls all items. A dropped item gives up its place and its count.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;

use crate::client::coordinator::{AcquireOptions, HeldGuard, Resource};
use crate::contract::contenders::Mode;
use crate::engine::stall::Stall;
use crate::error::{Error, ErrorKind};
use crate::observability::partition_full;
use crate::rules::FifoRule;
use crate::util::sync::Mutex;

const PAUSE: Duration = Duration::from_secs(2);
const MAX_TURN: Duration = Duration::from_millis(100);

pub(super) struct Overflow<'a> {
    group: &'a Resource,
    /// The number of excess items, and their stall.
    excess: Mutex<(usize, Stall)>,
    line: tokio::sync::Mutex<()>,
}

/// An item's share of the count.
struct Excess<'a>(&'a Mutex<(usize, Stall)>);

impl Drop for Excess<'_> {
    fn drop(&mut self) {
        let (count, stall) = &mut *self.0.lock();
        *count -= 1;
        if *count == 0 {
            stall.end();
        }
    }
}

impl<'a> Overflow<'a> {
    pub(super) fn new(group: &'a Resource) -> Self {
        let excess = Mutex::new((0, Stall::new(group.coordinator().engine())));
        Self { group, excess, line: tokio::sync::Mutex::default() }
    }

    /// Acquires the lock of an item, and waits for room in the session if necessary.
    pub(super) async fn acquire(&self, lock: &Resource) -> Result<HeldGuard, Error> {
        let acquire = || {
            lock.acquire_without_timeout(AcquireOptions::persistent(
                "run",
                &FifoRule,
                Mode::Exclusive,
                Bytes::new(),
            ))
        };
        let _excess = match acquire().await {
            Err(error) if error.kind() == ErrorKind::TooLarge => self.add(&error),
            acquired => return acquired,
        };
        loop {
            let (mut turn, mut acquiring) = (Some(self.line.lock().await), pin!(acquire()));
            let acquired = tokio::select! {
                biased;
                acquired = &mut acquiring => acquired,
                () = lock.sleep(MAX_TURN) => {
                    drop(turn.take());
                    acquiring.await
                }
            };
            match acquired {
                Err(error) if error.kind() == ErrorKind::TooLarge => lock.sleep(PAUSE).await,
                acquired => return acquired,
            }
        }
    }

    fn add(&self, error: &Error) -> Excess<'_> {
        let (engine, (count, stall)) = (self.group.coordinator().engine(), &mut *self.excess.lock());
        *count += 1;
        if *count == 1 {
            stall.record(error);
            partition_full(engine.origin(), &engine.alerts, self.group.name().clone());
        }
        Excess(&self.excess)
    }
}
