//! The items of a partition that do not fit into the session.
//!
//! # Implementation
//!
//! 1. An item counts as *excess* from its first refusal until its grant or revocation. The first
//!    such item raises the alert and starts a [`Stall`], and the last ends the stall.
//! 2. The excess items retry in a fair line, at first one at a time. Each item that fits adds a
//!    turn, and each refusal removes one. After the refusal of the last turn, the line pauses. So a
//!    full session gets a single try per pause, and a session with room fills quickly.
//! 3. An item that has to wait for its former owner leaves the line after [`MAX_TURN_TIME`].
//! 4. The tasks of all items share this state. A dropped item gives up its place and its count.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::client::coordinator::{HeldGuard, Resource};
use crate::contract::contenders::Mode;
use crate::engine::acquisition::AcquireOptions;
use crate::engine::hold_task::StopPolicy;
use crate::engine::stall::Stall;
use crate::error::{Error, ErrorKind};
use crate::observability::partition_full;
use crate::rules::FifoRule;
use crate::util::sync::Mutex;

const MAX_TURNS: usize = 64;
const PAUSE: Duration = Duration::from_secs(2);
const MAX_TURN_TIME: Duration = Duration::from_millis(100);

pub(super) struct Overflow {
    group: Resource,
    /// The number of excess items, and their stall.
    excess: Mutex<(usize, Stall)>,
    line: Semaphore,
    /// The number of the line's permits, including those in use.
    turns: Mutex<usize>,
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

impl Overflow {
    pub(super) fn new(group: Resource) -> Self {
        let excess = Mutex::new((0, Stall::new(group.coordinator().engine())));
        Self { group, excess, line: Semaphore::new(1), turns: Mutex::new(1) }
    }

    /// Acquires the lock of an item, and waits for room in the session if necessary.
    pub(super) async fn acquire(&self, lock: &Resource, policy: &StopPolicy) -> Result<HeldGuard, Error> {
        let acquire = || {
            let options = AcquireOptions::persistent("run", &FifoRule, Mode::Exclusive, Bytes::new());
            lock.acquire(AcquireOptions { stop_policy: Some(policy.clone()), ..options })
        };
        let _excess = match acquire().await {
            Err(error) if error.kind() == ErrorKind::TooLarge => self.add(&error),
            acquired => return acquired,
        };
        loop {
            // The semaphore is never closed.
            let mut turn = self.line.acquire().await.ok();
            let mut acquiring = pin!(acquire());
            let acquired = tokio::select! {
                biased;
                acquired = &mut acquiring => acquired,
                () = lock.sleep(MAX_TURN_TIME) => {
                    self.widen_line(turn.take());
                    acquiring.await
                }
            };
            if !acquired.as_ref().is_err_and(|error| error.kind() == ErrorKind::TooLarge) {
                self.widen_line(turn);
                return acquired;
            }
            if let Some(_last_turn) = self.narrow_line(turn) {
                lock.sleep(PAUSE).await;
            }
        }
    }

    fn widen_line(&self, turn: Option<SemaphorePermit<'_>>) {
        let mut turns = self.turns.lock();
        if turn.is_some() && *turns < MAX_TURNS {
            *turns += 1;
            self.line.add_permits(1);
        }
    }

    /// Removes the turn from the line. Returns it instead if it is the last.
    fn narrow_line<'t>(&self, turn: Option<SemaphorePermit<'t>>) -> Option<SemaphorePermit<'t>> {
        let turn = turn?;
        let mut turns = self.turns.lock();
        if *turns == 1 {
            return Some(turn);
        }
        *turns -= 1;
        turn.forget();
        None
    }

    fn add(&self, error: &Error) -> Excess<'_> {
        let engine = self.group.coordinator().engine();
        let (count, stall) = &mut *self.excess.lock();
        *count += 1;
        if *count == 1 {
            stall.record(error);
            partition_full(engine.origin(), &engine.alerts, self.group.name().clone());
        }
        Excess(&self.excess)
    }
}
