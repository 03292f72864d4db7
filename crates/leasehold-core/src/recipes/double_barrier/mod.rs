//! The double barrier: *n* parties enter together and leave together.
//!
//! # Implementation
//!
//! The queue has one entry per party. The entry's mode contains the number of parties (`p1of<n>`),
//! plus a flag once the party has left (`p1of<n>g`). A register stores the number, phase and
//! parties of the latest *round*. We say that a party has *disappeared* when its entry no longer
//! exists.
//!
//! ```text
//!                n have arrived                 all have left
//! done, broken ───────────────→ open (the n) ──────────────────→ done (the n)
//!      │  ↑                          └── a party disappeared without leaving ──→ broken (the n)
//!      └──┘ a waiter disappeared: broken (all waiters)
//! ```
//!
//! ## Entering
//!
//! 1. Create the entry.
//! 2. Read the round.
//! 3. If the round includes this party, enter if it is `open` and fail with `PeerLost` otherwise.
//! 4. Read the queue. Fail with `Mismatch` if the first entry has a different number of parties.
//!    Remember the waiters behind the round's entries.
//! 5. Wait as long as any of the round's entries still exist.
//! 6. If a waiter that was seen during this round has disappeared, write the next round as
//!    `broken`, listing all current waiters.
//! 7. If n parties are waiting, write the next round as `open`, listing the first n.
//! 8. Wait for the queue or register to change, then go to step 2.
//!
//! ## Leaving
//!
//! 1. Publish the leaving flag in the entry.
//! 2. Read the round. If it is `done` or `broken`, that is the result.
//! 3. Read the queue and remember which parties have the flag. If this party's flag was lost in a
//!    failover, publish it again and go to step 2.
//! 4. If every party has the flag, write `done`.
//! 5. If a party is missing and was never seen with the flag, confirm with a fresh read and write
//!    `broken`.
//! 6. Wait for a change, then go to step 2.
//! 7. Once the result is known, withdraw the entry. The flag published earlier distinguishes this
//!    from a crash.
//!
//! ## Invariants
//!
//! 1. Every decision is a compare-and-swap on the register, based on a view of the queue that was
//!    read *after* the register. The write also requires the party's own entry to exist, so a party
//!    that has lost its entry cannot decide anything.
//! 2. A round is replaced only after all its parties have disappeared. This includes an `open`
//!    round in which all parties crashed.
//! 3. A live party withdraws only after seeing its round's outcome. By invariant 2, no party misses
//!    an outcome, so there is no need to store old ones. Nor can a slow party miss a fast one,
//!    because `open` lists both regardless of what the queue contains by then.
//! 4. An open round has exactly n parties, namely the first n in the queue. Any others wait for the
//!    next round.
//! 5. An entry is a single attempt. By invariant 2, an attempt belongs to at most one round.
//!
//! ## Stale reads are harmless
//!
//! 1. Party *p*'s queue replica may be older than the register, but it is never older than *p*'s
//!    own entry.
//! 2. A round without *p* contains only entries ahead of *p*, because it was chosen from a single
//!    read of the queue. An `open` round took the first n waiters, so *p* was either behind them or
//!    not yet in the queue. A `broken` round took all waiters, so *p* was not yet in the queue.
//! 3. It follows that *p*'s replica shows every remaining entry of such a round. If it shows none
//!    (entering, step 5), they have all disappeared for good.
//! 4. Entries from earlier rounds are even further ahead. Every entry behind the round is therefore
//!    waiting for the next one and has no reason to withdraw while this round is the latest
//!    (entering, step 6).
//! 5. Disappearing and leaving are permanent. If the round has changed in the meantime, the
//!    compare-and-swap fails.
//! 6. Because the fresh read (leaving, step 5) is newer than the register, it can tell a party that
//!    is not *yet* in the replica from one that has disappeared.
//!
//! ## Crashes
//!
//! The entry of a crashed party *x* expires with its session. The effect depends on when *x*
//! crashes:
//!
//! 1. Before its entry exists: no effect.
//! 2. While waiting: the parties that saw *x* break the round (entering, step 6) and all waiters
//!    fail, possibly including one that arrived after *x* disappeared. A party that enters again is
//!    unaffected, because its new entry is outside the broken round and withdrawals from that round
//!    do not count as losses (step 5).
//! 3. While opening the round: if *x* crashes before its write, every peer attempts the same write
//!    anyway. A crash after the write counts as a crash inside the barrier.
//! 4. Inside, or before its leaving flag is published: the peers find *x* missing (leaving, step
//!    5).
//! 5. After its flag is published: peers that saw the flag consider *x* to have left, while the
//!    others report a crash. The latter is also correct, because *x* crashed before all parties had
//!    left. The first write decides the outcome for every party that does not have a result yet.
//! 6. After writing an outcome: the peers read that outcome, and *x*'s entry blocks the next round
//!    until its session ends.
//!
//! ## Deletion
//!
//! 1. `delete` reads the register, confirms with a fresh read that the queue is empty, and then
//!    deletes the version that it read first. This preserves invariant 2.
//! 2. A party can arrive between the last two steps. It finds no entries from the deleted round and
//!    carries on with the register absent.
//! 3. A version that is written while a party's entry exists is not deleted until that entry is
//!    gone. Since the party's writes require the entry, the register never goes back to version 0
//!    while such a write is still possible.
//! 4. Round numbers restart after a deletion, which is why a round is identified by both its number
//!    and its parties.
//!
//! ## Wake-ups and cancellation
//!
//! 1. Every change to the queue or register wakes all parties, so a round costs O(n²) wake-ups and
//!    up to O(n²) reads. Each decision costs n compare-and-swaps, one of which succeeds. This is
//!    fine for tens or hundreds of parties, but not for thousands.
//! 2. The steps run in a driver task that is cancelled along with the caller's future. A write that
//!    is dropped in flight is still correct as long as its condition holds.
//! 3. Dropping the guard withdraws the entry. Leaving runs in a separate task, which keeps going
//!    even if the caller drops its future.

mod enter_leave;
mod round;

#[cfg(any(test, fuzzing))]
pub(crate) use round::check_double_barrier;
pub(super) use round::is_round;

use std::fmt;
use std::ops::Deref;

use self::enter_leave::{BarrierFailure, Enter, Leave, PartyView, entering_mode, leaving_mode};
use self::round::Round;
use crate::client::coordinator::Coordinator;
use crate::client::held_guard::HeldGuard;
use crate::client::key_handle::KeyHandle;
use crate::contract::key_path::KeyKind;
use crate::contract::loss::LossReason;
use crate::engine::acquisition::AcquireOptions;
use crate::engine::held::Held;
use crate::engine::hold::work_ignoring_stop;
use crate::engine::hold_task::EntryPatch;
use crate::error::{Error, ErrorKind};
use crate::rules::AlwaysGranted;
use crate::util::acquire_timeout::AcquireTimeout;

/// A reusable barrier that a fixed number of parties enter together and leave together.
///
/// Use a double barrier to keep several processes in step. Each party waits for all the others to
/// arrive before it enters, and for all of them to finish before it leaves.
///
/// ```
/// # use leasehold_core::{Coordinator, Error};
/// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
/// let barrier = coordinator.double_barrier("step", 3);
/// let inside = barrier.enter().await?;
/// // All three parties have arrived.
/// inside.leave().await?;
/// // All three parties have finished.
/// # Ok(()) }
/// ```
///
/// A `DoubleBarrier` is just a name, a number of parties and a [`Coordinator`], so creating one
/// involves no I/O.
///
/// # Guarantees and limits
///
/// Each round admits exactly the given number of parties, in the order in which they arrived. Extra
/// parties wait for the next round, which begins once all parties from the previous round are gone.
///
/// A party breaks the round if it crashes, stops waiting, or drops its [`DoubleBarrierGuard`]
/// without leaving. The other parties then get [`PeerLost`](ErrorKind::PeerLost). In the worst
/// case, the error is delayed until the missing party's session ends. The remaining parties can
/// enter again as soon as they receive the error.
///
/// The barrier cannot tell whether a party's *work* failed, so the parties have to communicate that
/// themselves. If a party loses its session, the barrier cannot force that party to stop. Use
/// [`Held::lost`] to detect a lost session.
///
/// For each name, the service stores the state of the latest round in a small register until you
/// call [`DoubleBarrier::delete`].
///
/// Because every party watches all the others, a round of *n* parties costs on the order of *n*²
/// requests.
#[doc(alias = "DistributedDoubleBarrier")]
#[derive(Clone)]
pub struct DoubleBarrier {
    key: KeyHandle,
    rounds: KeyHandle,
    parties: u32,
}

impl Coordinator {
    /// Returns a handle to the double barrier called `name`, for the given number of parties.
    ///
    /// This does not contact the service. If an argument is invalid, you get an error when you call
    /// `enter`.
    pub fn double_barrier(&self, name: impl AsRef<str>, parties: u32) -> DoubleBarrier {
        let name = name.as_ref();
        let rounds = KeyHandle::new(self.clone(), KeyKind::DoubleBarrierRound, name);
        DoubleBarrier { key: KeyHandle::new(self.clone(), KeyKind::DoubleBarrier, name), rounds, parties }
    }
}

impl DoubleBarrier {
    /// Returns the name that this handle was created with.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Returns the number of parties per round.
    pub fn parties(&self) -> u32 {
        self.parties
    }

    /// Enters the barrier, waiting until all parties have arrived.
    ///
    /// # Errors
    /// - [`PeerLost`](ErrorKind::PeerLost) if a party disappeared after arriving, in which case
    ///   none of the waiters were admitted.
    /// - [`Lost`](ErrorKind::Lost) if this party lost its session or entry while waiting. The peers
    ///   are notified.
    /// - [`Mismatch`](ErrorKind::Mismatch) if the first party in the queue was configured with a
    ///   different number of parties.
    /// - [`InvalidArgument`](ErrorKind::InvalidArgument) if the number of parties is zero.
    /// - [`InvalidName`](ErrorKind::InvalidName) if the name is invalid.
    /// - [`Closed`](ErrorKind::Closed) if the coordinator is shut down.
    /// - [`TooLarge`](ErrorKind::TooLarge) if the list of parties (33 bytes per party) exceeds the
    ///   service's maximum value size.
    /// - Any permanent error from the service.
    ///
    /// If the service is unreachable, the call keeps waiting.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the entry in the background within about one round trip, or at
    /// the latest when the session ends. Withdrawing breaks the round, and the other parties get
    /// `PeerLost`.
    pub async fn enter(&self) -> Result<DoubleBarrierGuard, Error> {
        const ENTER: &str = "enter";
        if self.parties == 0 {
            let detail = "the number of parties must be at least 1";
            return Err(self.key.error(ErrorKind::InvalidArgument, ENTER, detail));
        }

        let register = self.rounds.path(ENTER)?;
        let options =
            AcquireOptions::new(ENTER, &AlwaysGranted, entering_mode(self.parties), AcquireTimeout::Never);
        let guard = self.key.acquire(options).await?;

        let entry = self.key.held_condition(ENTER, guard.held())?;
        let view = PartyView::new(entry, register, self.parties);
        let entered = tokio::select! {
            biased;
            entered = self.key.wait_for(ENTER, Enter::new(view.clone())) => entered?,
            _ = guard.held().lost() => Err(BarrierFailure::Lost),
        };

        match entered {
            Ok(round) => Ok(DoubleBarrierGuard { barrier: self.clone(), guard, view, round }),
            Err(failure) => Err(self.error(ENTER, guard.held(), failure)),
        }
    }

    /// Deletes the state of the latest round from the service, even if that state is corrupt.
    ///
    /// Returns `false` if there was nothing to delete. It does not matter how many parties this
    /// handle was created with. You can still use the barrier afterwards, but its round numbers
    /// start over.
    ///
    /// # Errors
    /// Returns the same errors as [`Register::delete`](crate::Register::delete), plus
    /// [`InUse`](ErrorKind::InUse) if a party is waiting to enter, is inside the barrier or is
    /// waiting to leave.
    ///
    /// # Cancel safety
    /// Same as [`Register::delete`](crate::Register::delete).
    pub async fn delete(&self) -> Result<bool, Error> {
        const DELETE: &str = "delete";
        self.rounds.delete_record(DELETE, |_| self.check_unused(DELETE)).await
    }

    async fn check_unused(&self, operation: &'static str) -> Result<(), Error> {
        let path = self.key.path(operation)?;
        self.key.wait_for_withdrawals(&path).await;
        let entries = self.key.entries(operation, path).await?;
        if entries.is_empty() {
            return Ok(());
        }

        let detail = "the double barrier is still in use; delete it after all parties have left";
        Err(self.key.error(ErrorKind::InUse, operation, detail))
    }

    fn driver_gone_error(&self, operation: &'static str) -> Error {
        self.key.error(ErrorKind::DriverGone, operation, &LossReason::DriverGone.to_string())
    }

    fn error(&self, operation: &'static str, held: &Held, failure: BarrierFailure) -> Error {
        match failure {
            BarrierFailure::PeerLost => {
                self.key.error(ErrorKind::PeerLost, operation, "a party disappeared without leaving")
            }
            BarrierFailure::Mismatch(others) => {
                let detail = format!(
                    "this barrier expects {} parties, but another client expects {others}",
                    self.parties
                );
                self.key.error(ErrorKind::Mismatch, operation, &detail)
            }
            BarrierFailure::Lost => {
                let state = held.state();
                match state.end_reason().unwrap_or(LossReason::EntryRemoved) {
                    LossReason::DriverGone => self.driver_gone_error(operation),
                    reason => state.error(operation, reason),
                }
            }
        }
    }
}

impl fmt::Debug for DoubleBarrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DoubleBarrier")
            .field("name", &self.key)
            .field("parties", &self.parties)
            .finish_non_exhaustive()
    }
}

/// The guard that each party receives once all parties have arrived at a [`DoubleBarrier`].
///
/// The guard dereferences to [`Held`]. If you drop the guard without calling
/// [`leave`](DoubleBarrierGuard::leave), you break the round, just as a crash would.
#[must_use = "dropping the guard breaks the round; keep it in a named variable, as `let _ =` drops it too"]
pub struct DoubleBarrierGuard {
    barrier: DoubleBarrier,
    guard: HeldGuard,
    view: PartyView,
    round: Round,
}

impl DoubleBarrierGuard {
    /// Returns the round number, which is the same for all parties in the round.
    ///
    /// Round numbers increase but may have gaps, and they start over after
    /// [`DoubleBarrier::delete`].
    pub fn round(&self) -> u64 {
        self.round.number
    }

    /// Returns an owned [`Held`] that you can clone and pass to tasks working inside the barrier.
    pub fn held(&self) -> Held {
        self.guard.held().clone()
    }

    /// Runs `work` while this party is inside the barrier, and then
    /// [leaves](DoubleBarrierGuard::leave).
    ///
    /// ```
    /// # use leasehold_core::barrier::DoubleBarrier;
    /// # use leasehold_core::Error;
    /// # async fn example(barrier: DoubleBarrier) -> Result<(), Error> {
    /// barrier.enter().await?.with(async |_held| println!("all parties are here")).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the same errors as [`DoubleBarrierGuard::leave`]. If this party loses its session or
    /// entry while `work` is running, `work` is dropped at its current await point and you get
    /// [`Lost`](ErrorKind::Lost).
    ///
    /// # Cancel safety
    /// Dropping the future while `work` is running breaks the round. If you drop it after `work`
    /// has finished, the party still leaves normally.
    pub async fn with<F, W>(self, work: F) -> Result<W::Output, Error>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        let output = work_ignoring_stop(&*self, work).await?;
        self.leave().await.map(|()| output)
    }

    /// Leaves the barrier, waiting until all parties have left.
    ///
    /// # Errors
    /// - [`PeerLost`](ErrorKind::PeerLost) if another party disappeared and there is no sign that
    ///   it called `leave`.
    /// - [`Lost`](ErrorKind::Lost) if this party lost its session or entry before seeing all
    ///   parties leave.
    /// - [`Closed`](ErrorKind::Closed) if the coordinator is shut down before or during the call.
    /// - Any permanent error from the service.
    ///
    /// Even if the call fails, this party is no longer inside the barrier.
    ///
    /// # Cancel safety
    /// Once the future has been polled, the party leaves and waits for its peers even if you drop
    /// the future. The party stops waiting if the coordinator shuts down.
    pub async fn leave(self) -> Result<(), Error> {
        let barrier = self.barrier.clone();
        let driver = barrier.key.coordinator().engine().driver.clone();

        match driver.spawn(self.leave_now()).await {
            Ok(outcome) => outcome,
            // The task was dropped with its runtime.
            Err(_) => Err(barrier.driver_gone_error(LEAVE)),
        }
    }

    async fn leave_now(self) -> Result<(), Error> {
        let Self { barrier, guard, view, round } = self;
        let change = EntryPatch { mode: Some(leaving_mode(barrier.parties)), ..EntryPatch::default() };
        guard.change(LEAVE, change).await?;

        let outcome = tokio::select! {
            biased;
            outcome = barrier.key.wait_for(LEAVE, Leave::new(view, round)) => outcome?,
            _ = guard.held().lost() => Err(BarrierFailure::Lost),
        };
        let outcome = outcome.map_err(|failure| barrier.error(LEAVE, guard.held(), failure));

        // The round is over for this party, even if the release fails.
        let _released = guard.release().await;
        outcome
    }
}

const LEAVE: &str = "leave";

impl Deref for DoubleBarrierGuard {
    type Target = Held;

    fn deref(&self) -> &Held {
        self.guard.held()
    }
}

impl fmt::Debug for DoubleBarrierGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DoubleBarrierGuard")
            .field("round", &self.round.number)
            .field("held", &self.guard)
            .finish()
    }
}
