//! The double barrier: *n* parties enter together and leave together.
//!
//! # Implementation
//!
//! The queue has an entry per party. The entry's mode contains the number of parties (`p1of<n>`),
//! and a flag once the party has left (`p1of<n>g`). A register stores the latest *round*: its
//! number, phase and parties. A party has *disappeared* when its entry no longer exists.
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
//! 3. If the round includes this party: enter if `open`, otherwise fail with `PeerLost`.
//! 4. Read the queue. Fail with `Mismatch` if the first entry has a different number of parties.
//!    Remember the waiters behind the round's entries.
//! 5. Wait while any entry of the round exists.
//! 6. If a waiter seen under this round has disappeared, write the next round as `broken`, for
//!    all current waiters.
//! 7. If n parties wait, write the next round as `open`, for the first n.
//! 8. Wait for a change of the queue or register, and go to step 2.
//!
//! ## Leaving
//!
//! 1. Publish the leaving flag in the entry.
//! 2. Read the round. `done` and `broken` are results.
//! 3. Read the queue and remember the parties with the flag. If a failover lost this party's flag,
//!    publish the flag again and go to step 2.
//! 4. If all have the flag, write `done`.
//! 5. If a party is missing and was never seen with the flag, confirm with a fresh read and write
//!    `broken`.
//! 6. Wait for a change, and go to step 2.
//! 7. After the result, withdraw the entry. The earlier flag distinguishes leaving from a crash.
//!
//! ## Invariants
//!
//! 1. Every decision is a compare-and-set of the register, based on a queue read made *after*
//!    reading the register. The write also requires the party's own entry, so a lost party decides
//!    nothing.
//! 2. A round is replaced only after all its parties have disappeared. This includes an `open`
//!    round in which all parties crashed.
//! 3. A live party withdraws only after seeing its round's outcome. By 2, no party misses an
//!    outcome, so old outcomes need not be stored. A slow party also cannot miss a fast party:
//!    `open` lists both, whatever the queue contains by then.
//! 4. An open round has exactly n parties: the first n of the queue. Further parties wait for the
//!    next round.
//! 5. An entry is a single attempt. By 2, an attempt belongs to at most one round.
//!
//! ## Stale reads are harmless
//!
//! 1. The queue replica of a party *p* may be older than the register, but never older than *p*'s
//!    enqueue.
//! 2. A round without *p* contains only entries ahead of *p*. The reason is that the round was
//!    chosen from a single read of the queue. An `open` round took the first n waiters, so *p* was
//!    behind them or not yet in the queue. A `broken` round took all waiters, so *p* was not yet in
//!    the queue.
//! 3. So *p*'s replica shows every remaining entry of such a round. If it shows none (entering,
//!    step 5), all have disappeared permanently.
//! 4. Entries of earlier rounds are even further ahead. So every entry behind the round waits for
//!    the next round, and has no reason to withdraw while the round is the latest (entering, step
//!    6).
//! 5. Disappearing and leaving are permanent. If the round has changed meanwhile, the
//!    compare-and-set fails.
//! 6. The fresh read (leaving, step 5) is newer than the register. So it distinguishes a party not
//!    *yet* in the replica from a party that has disappeared.
//!
//! ## Crashes
//!
//! The entry of a crashed party *x* expires with its session. The effect depends on when *x*
//! crashes:
//!
//! 1. Before its entry exists: no effect.
//! 2. While waiting: the parties that saw *x* break the round (entering, step 6), and all waiters
//!    fail. This may include a waiter that arrived after *x* disappeared. A party entering again is
//!    unaffected: its new entry is outside the broken round, and the round's withdrawals do not
//!    count as losses (step 5).
//! 3. While opening the round: before the write, every peer tries the same write. After the
//!    write, *x* has crashed inside.
//! 4. Inside, or before its leaving flag is published: the peers find *x* missing (leaving, step
//!    5).
//! 5. After its flag is published: peers that saw the flag count *x* as left. Peers that did not
//!    see the flag report a crash. This is also correct, because *x* crashed before all parties had
//!    left. The first write decides for all parties without a result.
//! 6. After writing an outcome: the peers read the outcome. The entry blocks the next round until
//!    the session ends.
//!
//! ## Deletion
//!
//! 1. A deletion reads the register, then finds the queue empty in a fresh read, and deletes the
//!    version of the first read. So invariant 2 also holds for a deletion.
//! 2. A party can arrive between the last two steps. The party finds no entry of the deleted round,
//!    and continues with an absent register.
//! 3. A version written while a party's entry exists is not deleted before this entry. The
//!    party's writes require the entry. So version 0 never returns while such a write is possible.
//! 4. The numbers restart after a deletion. So a round is identified by its number and its parties.
//!
//! ## Wake-ups and cancellation
//!
//! 1. Every change of the queue or register wakes all parties. A round costs O(n²) wake-ups and up
//!    to O(n²) reads. Each decision costs n compare-and-sets, of which one succeeds. This suits
//!    tens or hundreds of parties, not thousands.
//! 2. The steps run in a driver task, which ends with the caller's future. A write dropped in
//!    flight is still correct as long as its condition holds.
//! 3. Dropping the guard withdraws the entry. Leaving runs in a separate task, which no drop
//!    cancels.

mod enter_leave;
mod round;

#[cfg(any(test, fuzzing))]
pub(crate) use round::check_double_barrier;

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
/// Entering waits until all parties have arrived. Leaving waits until all have finished.
///
/// A `DoubleBarrier` is a name, a number of parties and a [`Coordinator`]. Creating it performs no
/// I/O.
///
/// # Guarantees and limits
///
/// Each round admits exactly the given number of parties, in arrival order. Further parties wait
/// for the next round, which begins when the previous round is empty.
///
/// A party breaks the round if it crashes, stops waiting, or drops its [`DoubleBarrierGuard`]
/// without leaving. Its peers then get [`PeerLost`](ErrorKind::PeerLost), at the latest when the
/// lost party's session ends. They may enter again immediately.
///
/// The barrier cannot detect a failure of a party's *work*; the parties must report this
/// themselves. It also cannot stop a party from working after a session loss; see [`Held::lost`].
///
/// The service keeps a small register per name, with the state of the latest round, until
/// [`DoubleBarrier::delete`].
///
/// A round of *n* parties costs on the order of *n*² requests, since each party watches all
/// parties.
///
/// ```
/// # use leasehold_core::{Coordinator, Error};
/// # async fn example(coordinator: Coordinator) -> Result<(), Error> {
/// let barrier = coordinator.double_barrier("step", 3);
/// let inside = barrier.enter().await?;
/// // All three are here.
/// inside.leave().await?;
/// // All three are done.
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct DoubleBarrier {
    key: KeyHandle,
    rounds: KeyHandle,
    parties: u32,
}

impl Coordinator {
    /// Returns a handle to the double barrier `name` for `parties` parties. Performs no I/O;
    /// invalid arguments are reported by `enter`.
    pub fn double_barrier(&self, name: impl AsRef<str>, parties: u32) -> DoubleBarrier {
        let name = name.as_ref();
        let rounds = KeyHandle::new(self.clone(), KeyKind::DoubleBarrierRound, name);
        DoubleBarrier { key: KeyHandle::new(self.clone(), KeyKind::DoubleBarrier, name), rounds, parties }
    }
}

impl DoubleBarrier {
    /// Returns the name as given.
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
    /// - [`PeerLost`](ErrorKind::PeerLost) if a party disappeared after arriving. No waiter was
    ///   admitted.
    /// - [`Lost`](ErrorKind::Lost) if this party lost its session or entry while waiting. The peers
    ///   are notified.
    /// - [`Mismatch`](ErrorKind::Mismatch) if the first entry in the queue has a different number
    ///   of parties.
    /// - [`InvalidArgument`](ErrorKind::InvalidArgument) for zero parties, or
    ///   [`InvalidName`](ErrorKind::InvalidName).
    /// - [`Closed`](ErrorKind::Closed) if the coordinator is shut down.
    /// - [`TooLarge`](ErrorKind::TooLarge) if the list of parties (33 bytes each) exceeds the
    ///   service's value limit.
    /// - Any permanent refusal by the service.
    ///
    /// While the service is unreachable, the call keeps waiting.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the entry in the background within about a round trip, at the
    /// latest when the session ends. This breaks the round for the peers.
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

    /// Deletes the state of the latest round from the service, even a damaged state. Returns
    /// `false` if nothing was stored. The number of parties of this handle does not matter.
    ///
    /// The barrier stays usable, and its round numbers start again.
    ///
    /// # Errors
    /// Same as [`Register::delete`](crate::Register::delete), and [`InUse`](ErrorKind::InUse) if a
    /// party is waiting, inside or leaving.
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

/// The guard of a party inside a [`DoubleBarrier`], after all parties have arrived.
///
/// Dropping the guard without [leaving](DoubleBarrierGuard::leave) breaks the round, like a crash.
/// The guard dereferences to [`Held`].
#[must_use = "dropping the guard without leaving breaks the round for all parties"]
pub struct DoubleBarrierGuard {
    barrier: DoubleBarrier,
    guard: HeldGuard,
    view: PartyView,
    round: Round,
}

impl DoubleBarrierGuard {
    /// Returns the round number, which all parties of the round share. Numbers rise, but may have
    /// gaps. They restart after [`DoubleBarrier::delete`].
    pub fn round(&self) -> u64 {
        self.round.number
    }

    /// Returns an owned, cloneable handle to the hold, for tasks working inside the barrier.
    pub fn held(&self) -> Held {
        self.guard.held().clone()
    }

    /// Runs `work` while this party is inside, and then [leaves](DoubleBarrierGuard::leave).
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
    /// Same as [`DoubleBarrierGuard::leave`], and [`Lost`](ErrorKind::Lost) if this party lost its
    /// session or entry during `work`. `work` is then dropped at its current await point.
    ///
    /// # Cancel safety
    /// Dropping the future during `work` breaks the round. Afterwards, the party leaves anyway.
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
    /// - [`PeerLost`](ErrorKind::PeerLost) if a party disappeared and was not seen to leave.
    /// - [`Lost`](ErrorKind::Lost) if this party lost its session or entry before seeing all
    ///   parties leave.
    /// - [`Closed`](ErrorKind::Closed) if the coordinator is shut down, even during the wait.
    /// - Any permanent refusal by the service.
    ///
    /// This party is outside the barrier after any error.
    ///
    /// # Cancel safety
    /// Once polled, the party leaves and waits for its peers even if the future is dropped. A
    /// coordinator shutdown ends the wait.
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
