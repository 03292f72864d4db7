//! The steps for entering and leaving. See [`crate::recipes::double_barrier`] for why they are
//! correct.

use std::collections::BTreeSet;

use async_trait::async_trait;

use super::round::{Round, RoundPhase};
use crate::client::requests::Condition;
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::contenders::{AttemptId, Contenders, Mode};
use crate::contract::key_path::KeyPath;
use crate::contract::queue::{Queue, QueueScope, UpdateEntry, WatchTarget};
use crate::contract::session::{HeldEntry, RegisterWrite, RegisterWriteOutcome};
use crate::engine::LiveSession;

/// The reason why entering or leaving failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BarrierFailure {
    PeerLost,
    /// The first entry expects a different number of parties, given here.
    Mismatch(u32),
    /// The party's own entry no longer exists.
    Lost,
}

/// Returns the mode for a party that has not left yet.
pub(super) fn entering_mode(parties: u32) -> Mode {
    Mode::Permits { count: 1, limit: parties, marked: false }
}

/// Returns the mode for a party that has left, which is indicated by the `marked` flag.
pub(super) fn leaving_mode(parties: u32) -> Mode {
    Mode::Permits { count: 1, limit: parties, marked: true }
}

/// A party's view of the barrier.
#[derive(Clone)]
pub(super) struct PartyView {
    /// The party's own entry.
    pub(super) entry: HeldEntry,
    pub(super) register: KeyPath,
    pub(super) parties: u32,
    /// The register's version and value, cached until we learn of a change.
    cached_round: Option<(u64, Round)>,
}

/// A snapshot of the queue.
struct PartySnapshot {
    revision: u64,
    entries: Vec<(AttemptId, Mode)>,
}

impl PartySnapshot {
    async fn read_cached(queue: &dyn Queue) -> Result<Self, BackendError> {
        let mut snapshot = Self { revision: 0, entries: Vec::new() };
        let visit = &mut |contenders: &Contenders| {
            snapshot.revision = contenders.revision();
            snapshot.entries =
                contenders.iter().map(|contender| (contender.attempt, contender.mode)).collect();
        };

        queue.view(QueueScope::Whole, visit).await?;
        Ok(snapshot)
    }

    /// Reads a snapshot newer than every earlier reply to this session.
    async fn read_fresh(queue: &dyn Queue) -> Result<Self, BackendError> {
        let entries = queue.entries().await?;
        Ok(Self { revision: 0, entries: entries.iter().map(|entry| (entry.attempt, entry.mode)).collect() })
    }

    fn contains(&self, attempt: AttemptId) -> bool {
        self.entries.iter().any(|(present, _)| *present == attempt)
    }

    /// Returns the index after the last entry of `round`, or 0 if none is left.
    fn index_after_round(&self, round: &Round) -> usize {
        let last = self.entries.iter().rposition(|(party, _)| round.includes(*party));
        last.map_or(0, |last| last + 1)
    }

    fn with_mode(&self, mode: Mode) -> impl Iterator<Item = AttemptId> + '_ {
        self.entries.iter().filter(move |(_, has)| *has == mode).map(|(attempt, _)| *attempt)
    }
}

/// The outcome of a conditional write to the register.
enum RoundWriteOutcome {
    Done,
    /// The register has changed.
    Outdated,
    /// The party's entry no longer exists.
    NotHeld,
}

impl PartyView {
    pub(super) fn new(entry: HeldEntry, register: KeyPath, parties: u32) -> Self {
        Self { entry, register, parties, cached_round: None }
    }

    /// Returns the round and its version. Must be called before reading the queue.
    async fn round(&mut self, live: &LiveSession) -> Result<(u64, Round), BackendError> {
        if let Some(known) = &self.cached_round {
            return Ok(known.clone());
        }

        // This follows the party's own write, and the party watches the register for later changes.
        let register = live.session.read_unconfirmed(&self.register).await?;
        let version = register.as_ref().map_or(0, |register| register.version);
        let known = (version, Round::read(register.as_ref())?);

        self.cached_round = Some(known.clone());
        Ok(known)
    }

    /// Replaces the round if the register still has `version` and the party's entry exists.
    async fn write(
        &mut self,
        live: &LiveSession,
        version: u64,
        round: Round,
    ) -> Result<RoundWriteOutcome, BackendError> {
        self.cached_round = None;
        let write = RegisterWrite {
            value: round.encode(),
            if_version: Some(version),
            if_held: Some(self.entry.clone()),
        };

        match live.session.write(&self.register, write).await? {
            RegisterWriteOutcome::Written { version } => {
                self.cached_round = Some((version, round));
                Ok(RoundWriteOutcome::Done)
            }
            RegisterWriteOutcome::VersionDiffers => Ok(RoundWriteOutcome::Outdated),
            RegisterWriteOutcome::NotHeld => Ok(RoundWriteOutcome::NotHeld),
        }
    }

    /// Waits until the queue or the register changes.
    async fn changed(
        &mut self,
        live: &LiveSession,
        queue: &dyn Queue,
        revision: u64,
        version: u64,
    ) -> Result<(), BackendError> {
        tokio::select! {
            // If both futures are ready, the cached round must be discarded.
            biased;
            changed = live.session.register_changed(&self.register, version) => {
                self.cached_round = None;
                changed
            }
            changed = queue.wait(QueueScope::Whole, WatchTarget::Queue { revision }) => changed.map(drop),
        }
    }
}

/// The condition that an entering party waits for. Its output is the round that it entered.
pub(super) struct Enter {
    view: PartyView,
    seen_waiting: SeenWaiting,
}

impl Enter {
    pub(super) fn new(view: PartyView) -> Self {
        Self { view, seen_waiting: SeenWaiting::default() }
    }
}

/// The parties seen waiting while `round` was the latest.
#[derive(Default)]
struct SeenWaiting {
    round: Round,
    parties: BTreeSet<AttemptId>,
}

impl SeenWaiting {
    /// Adds the parties waiting behind `round` and forgets any that were recorded for another
    /// round.
    fn record(&mut self, round: &Round, waiting: impl Iterator<Item = AttemptId>) {
        if !self.round.is_same_round(round) {
            *self = Self { round: round.clone(), parties: BTreeSet::new() };
        }
        self.parties.extend(waiting);
    }

    fn is_any_missing(&self, snapshot: &PartySnapshot) -> bool {
        self.parties.iter().any(|party| !snapshot.contains(*party))
    }
}

#[async_trait]
impl Condition for Enter {
    type Output = Result<Round, BarrierFailure>;

    async fn check_or_wait(&mut self, live: &LiveSession) -> Result<Option<Self::Output>, BackendError> {
        let view = &mut self.view;
        let (version, round) = view.round(live).await?;
        if round.includes(view.entry.attempt) {
            let outcome = match round.phase {
                RoundPhase::Open => Ok(round),
                RoundPhase::Done | RoundPhase::Broken => Err(BarrierFailure::PeerLost),
            };
            return Ok(Some(outcome));
        }

        let queue = live.session.queue(&view.entry.queue);
        let snapshot = PartySnapshot::read_cached(&*queue).await?;
        if !snapshot.contains(view.entry.attempt) {
            return Ok(Some(Err(BarrierFailure::Lost)));
        }
        if let Some((_, Mode::Permits { limit, .. })) = snapshot.entries.first()
            && *limit != view.parties
        {
            return Ok(Some(Err(BarrierFailure::Mismatch(*limit))));
        }

        // Waiters are behind the entries of the latest round.
        let first_waiting = snapshot.index_after_round(&round);
        let mode = entering_mode(view.parties);
        let waiting = snapshot.entries[first_waiting..].iter().filter(|(_, has)| *has == mode);
        self.seen_waiting.record(&round, waiting.map(|(party, _)| *party));

        let is_round_gone = first_waiting == 0;
        if is_round_gone && self.seen_waiting.is_any_missing(&snapshot) {
            let fresh = PartySnapshot::read_fresh(&*queue).await?;
            if self.seen_waiting.is_any_missing(&fresh) {
                let parties = fresh.with_mode(mode).collect();
                let broken = Round { number: round.number + 1, phase: RoundPhase::Broken, parties };
                return match view.write(live, version, broken).await? {
                    RoundWriteOutcome::Done => Ok(Some(Err(BarrierFailure::PeerLost))),
                    RoundWriteOutcome::Outdated => Ok(None),
                    RoundWriteOutcome::NotHeld => Ok(Some(Err(BarrierFailure::Lost))),
                };
            }
        }

        if is_round_gone {
            let parties: Vec<_> = snapshot.with_mode(mode).take(view.parties as usize).collect();
            if parties.len() == view.parties as usize {
                let open = Round { number: round.number + 1, phase: RoundPhase::Open, parties };
                return match view.write(live, version, open).await? {
                    // The next step checks if the round includes this party.
                    RoundWriteOutcome::Done | RoundWriteOutcome::Outdated => Ok(None),
                    RoundWriteOutcome::NotHeld => Ok(Some(Err(BarrierFailure::Lost))),
                };
            }
        }

        view.changed(live, &*queue, snapshot.revision, version).await?;
        Ok(None)
    }
}

/// The condition that a leaving party waits for once it has published its leaving mode.
pub(super) struct Leave {
    view: PartyView,
    round: Round,
    /// The parties seen in leaving mode.
    left: BTreeSet<AttemptId>,
}

impl Leave {
    pub(super) fn new(mut view: PartyView, round: Round) -> Self {
        // An up-to-date hint can save the backend a request.
        view.entry.mode = leaving_mode(view.parties);
        Self { view, round, left: BTreeSet::new() }
    }

    /// Records the parties in leaving mode. Returns `true` if a party disappeared without leaving.
    fn record_departures(&mut self, snapshot: &PartySnapshot) -> bool {
        let parties = &self.round.parties;
        let leaving = snapshot.with_mode(leaving_mode(self.view.parties));
        self.left.extend(leaving.filter(|party| parties.contains(party)));

        parties.iter().any(|party| !snapshot.contains(*party) && !self.left.contains(party))
    }

    /// Publishes the leaving mode again. Returns `false` if the party's entry no longer exists.
    async fn publish_again(&self, queue: &dyn Queue) -> Result<bool, BackendError> {
        let attempt = self.view.entry.attempt;
        let mode = leaving_mode(self.view.parties);
        let Some(entry) = queue.entry(attempt).await? else { return Ok(false) };

        let update = UpdateEntry { attempt, mode, value: entry.value, if_version: Some(entry.version) };
        match queue.update_entry(update).await {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == BackendErrorKind::NoEntry => Ok(false),
            Err(error) => Err(error),
        }
    }
}

#[async_trait]
impl Condition for Leave {
    type Output = Result<(), BarrierFailure>;

    async fn check_or_wait(&mut self, live: &LiveSession) -> Result<Option<Self::Output>, BackendError> {
        let (version, round) = self.view.round(live).await?;
        if !round.is_same_round(&self.round) {
            return Ok(Some(Err(BarrierFailure::PeerLost)));
        }
        match round.phase {
            RoundPhase::Open => {}
            RoundPhase::Done => return Ok(Some(Ok(()))),
            RoundPhase::Broken => return Ok(Some(Err(BarrierFailure::PeerLost))),
        }

        let queue = live.session.queue(&self.view.entry.queue);
        let snapshot = PartySnapshot::read_cached(&*queue).await?;
        let own = self.view.entry.attempt;
        let lacks_own_flag = snapshot.with_mode(entering_mode(self.view.parties)).any(|party| party == own);
        if lacks_own_flag {
            // Reads reflect the session's own writes, so the service must have lost the flag.
            let exists = self.publish_again(&*queue).await?;
            return if exists { Ok(None) } else { Ok(Some(Err(BarrierFailure::Lost))) };
        }

        let mut peer_lost = self.record_departures(&snapshot);
        if peer_lost {
            // The queue replica may lag. A fresh read is newer than the register, so a party
            // missing there has really disappeared.
            let fresh = PartySnapshot::read_fresh(&*queue).await?;
            peer_lost = self.record_departures(&fresh);
        }

        let all_left = self.left.len() == self.round.parties.len();
        if !all_left && !peer_lost {
            self.view.changed(live, &*queue, snapshot.revision, version).await?;
            return Ok(None);
        }

        let phase = if all_left { RoundPhase::Done } else { RoundPhase::Broken };
        let outcome = if all_left { Ok(()) } else { Err(BarrierFailure::PeerLost) };
        match self.view.write(live, version, Round { phase, ..round }).await? {
            RoundWriteOutcome::Done => Ok(Some(outcome)),
            RoundWriteOutcome::Outdated => Ok(None),
            RoundWriteOutcome::NotHeld => Ok(Some(Err(BarrierFailure::Lost))),
        }
    }
}
