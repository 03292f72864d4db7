//! The loop that keeps a member's claims and tasks in line with its [plan](super::plan).
//!
//! # Implementation
//!
//! 1. **An item starts only when its claim is published**, and stops as soon as the claim is beaten
//!    or the item leaves the list. So a slow or refused write stops no item, and keeps none either.
//! 2. **Wake-ups.** The loop plans after a change of the group or of the list, and after each step
//!    of the [`Publisher`]. Everything that depends on time or on the work is checked at each
//!    wake-up, and at least once per [`TICK`]. A tick without news makes no plan and no request.
//! 3. **An item that the session refuses** counts as unclaimed from then on, and limits the
//!    [`Room`]. The next tick drops all refused claims in a single write.
//! 4. **Drops.** The only await is the wait for a wake-up, and each of its branches keeps its state
//!    outside the future. The whole loop is dropped only with its membership.
//! 5. The timers run on the driver, because the caller's runtime may have none.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::time::Instant;

use super::health::{Health, SHARED_FAULT_TIME};
use super::item_list::ItemList;
use super::item_tasks::{ItemTasks, TaskEnd};
use super::open_items::OpenItems;
use super::peers::{Peer, Peers};
use super::plan::{Conditions, Fleet, Plan};
use super::publisher::{Publisher, TooManyClaims};
use super::report::Report;
use super::room::Room;
use super::runs::MAX_PROOF_TIME;
use crate::client::held_guard::HeldGuard;
use crate::client::key_handle::KeyHandle;
use crate::client::queue_watcher::{QueueStates, WatchScope};
use crate::contract::contenders::AttemptId;
use crate::engine::claims::{Claims, ItemKey, MemberState};
use crate::error::Error;

const TICK: Duration = Duration::from_secs(1);

/// The time after a plan in which changes of the group are collected for the next plan.
const COLLECTION_TIME: Duration = Duration::from_millis(50);

/// The time after which an unclaimed item is reported. It has opened to all members by then.
const UNCLAIMED_TIME: Duration = Duration::from_secs(15);

/// The part of a value that the keys leave for the state, the stamp and an operator's requests.
const RESERVED_BYTES: usize = 512;

/// The state of a run that outlasts a membership.
pub(super) struct RunState {
    pub(super) list: watch::Receiver<Arc<ItemList>>,
    pub(super) settling_time: Duration,
    pub(super) tasks: ItemTasks,
    pub(super) health: Health,
}

impl RunState {
    /// Returns the claims to join with.
    pub(super) fn first_claims(&self) -> Claims {
        let state = self.state_with(&self.list.borrow());
        Claims { state, is_new: !self.settling_time.is_zero(), stamp: 0, keys: BTreeSet::new() }
    }

    fn state_with(&self, list: &ItemList) -> MemberState {
        if list.keys().is_empty() { MemberState::Empty } else { self.health.state() }
    }
}

/// The inputs of a plan that change without a wake-up.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Situation {
    state: MemberState,
    is_new: bool,
    conditions: Conditions,
}

pub(super) struct Claimant<'a> {
    group: &'a KeyHandle,
    run: &'a mut RunState,
    id: AttemptId,
    joined_at: Instant,
    states: QueueStates,
    peers: Peers,
    publisher: Publisher<'a>,
    room: Room,
    /// The published claims with an item that the session has refused.
    refused: BTreeSet<ItemKey>,
    unclaimed: OpenItems,
    offered: OpenItems,
    report: Report,
    /// The situation of the last plan, or `None` if a further input has changed since.
    planned_for: Option<Situation>,
}

impl<'a> Claimant<'a> {
    /// `claims` are those with which the member has joined.
    pub(super) fn new(
        group: &'a KeyHandle,
        membership: &'a HeldGuard,
        claims: Claims,
        run: &'a mut RunState,
    ) -> Result<Self, Error> {
        let path = group.path("run")?;
        let (_path, id) = membership.state().entry();

        Ok(Self {
            group,
            run,
            id,
            joined_at: Instant::now(),
            report: Report::new(group, &path),
            states: group.coordinator().watch_queue(path, WatchScope::All),
            peers: Peers::default(),
            publisher: Publisher::new(group, membership, claims),
            room: Room::new(group.coordinator().engine()),
            refused: BTreeSet::new(),
            unclaimed: OpenItems::default(),
            offered: OpenItems::default(),
            planned_for: None,
        })
    }

    pub(super) async fn run(mut self) -> Result<Infallible, Error> {
        let mut collection_time = None;
        loop {
            self.wait(collection_time.take()).await?;
            self.read_collected_changes();

            let list = self.run.list.borrow().clone();
            let situation = self.assess(&list);
            if self.needs_plan(situation) {
                let plan = self.plan(&list, situation);
                self.carry_out(&list, plan);

                self.planned_for = Some(situation);
                collection_time = Some(COLLECTION_TIME);
            }
        }
    }

    /// Waits for a changed input or a tick. Ignores the group during `collection_time`.
    async fn wait(&mut self, collection_time: Option<Duration>) -> Result<(), Error> {
        let mut tick = pin!(self.group.sleep(TICK));
        let mut group_changed = pin!(async {
            if let Some(time) = collection_time {
                self.group.sleep(time).await;
            }
            poll_fn(|context| self.states.poll_next(context)).await
        });

        loop {
            tokio::select! {
                biased;
                Some(ended) = self.run.tasks.join_next() => {
                    if let TaskEnd::Refused { item, error } = ended? {
                        self.refused.insert(ItemKey::of(&item));
                        self.room.record_refusal(self.run.tasks.wanted_count(), &error, &self.report);
                        self.planned_for = None;
                    }
                    continue;
                }
                advanced = self.publisher.advance() => {
                    if let Err(TooManyClaims { count, error }) = advanced {
                        let fitted = self.publisher.published().keys.len();
                        self.room.record_refusal(fitted.midpoint(count), &error, &self.report);
                    }
                }
                entries = &mut group_changed => {
                    let entries = entries.ok_or_else(|| self.group.closed_error("run"))?;
                    self.peers.update(&entries, &self.report);
                }
                Ok(()) = self.run.list.changed() => {}
                () = &mut tick => return Ok(()),
            }

            self.planned_for = None;
            return Ok(());
        }
    }

    fn read_collected_changes(&mut self) {
        let newest = poll_fn(|context| self.states.poll_next(context)).now_or_never();
        if let Some(Some(entries)) = newest {
            self.peers.update(&entries, &self.report);
            self.planned_for = None;
        }
    }

    /// Brings the health and the room up to date.
    fn assess(&mut self, list: &ItemList) -> Situation {
        let runs = self.run.tasks.runs();
        self.run.health.update(&runs);
        self.room.grow(list.keys().len());

        let conditions = Conditions {
            distrusts_newcomers: self.peers.has_lost_newcomer_within(self.run.settling_time),
            accepts_offers: self.run.health.can_accept_offers() && !self.suspects_shared_fault(),
            room: self.room.limit().min(self.room_in_entry()),
        };
        let is_new = self.joined_at.elapsed() < self.run.settling_time;
        Situation { state: self.run.state_with(list), is_new, conditions }
    }

    /// Returns `true` if most members are sick, and this member may merely be late to notice.
    fn suspects_shared_fault(&self) -> bool {
        let Some(most_sick_for) = self.peers.most_sick_for() else { return false };
        let settled_for = self.joined_at.elapsed().saturating_sub(self.run.settling_time);

        if settled_for <= most_sick_for {
            // The member has got its items during the fault, and they may need minutes to fail.
            settled_for < MAX_PROOF_TIME
        } else {
            most_sick_for < SHARED_FAULT_TIME
        }
    }

    /// Returns the number of claims that fit into the entry, beside the application's value.
    fn room_in_entry(&self) -> usize {
        let max_bytes = self.group.coordinator().capabilities().max_value_bytes;
        let used_bytes = self.own_entry().map_or(0, |own| own.bytes_beside_claims);
        max_bytes.saturating_sub(used_bytes + RESERVED_BYTES) / ItemKey::BYTES
    }

    fn own_entry(&self) -> Option<&Peer> {
        self.peers.get(self.id)
    }

    fn needs_plan(&self, situation: Situation) -> bool {
        // Such a view is older than the join, or the membership is about to be lost.
        let Some(own) = self.own_entry() else { return false };

        self.planned_for != Some(situation)
            || !self.unclaimed.is_empty()
            || !self.offered.is_empty()
            || self.publisher.needs_repair(own.claims())
    }

    fn plan(&self, list: &ItemList, situation: Situation) -> Plan {
        let Situation { state, is_new, conditions } = situation;
        let published = self.publisher.published();
        let claims = Claims { state, is_new, stamp: published.stamp, keys: &published.keys - &self.refused };

        let mut members: Vec<_> = self.peers.before(self.id).collect();
        let own = members.len();
        members.push(&claims);
        members.extend(self.peers.after(self.id));

        let fleet = Fleet { members, own, listed: list.keys(), conditions };
        fleet.plan(|key| self.unclaimed.open_for(key).max(self.offered.open_for(key)))
    }

    fn carry_out(&mut self, list: &ItemList, plan: Plan) {
        self.run.tasks.reconcile(list.select(&plan.kept));

        self.unclaimed.update(&plan.unclaimed);
        self.offered.update(&plan.offered);
        self.room.set_needed(!self.unclaimed.is_empty());

        // A refusal ends with its claim, or when the plan takes the item again.
        let published = self.publisher.published();
        self.refused.retain(|key| published.keys.contains(key) && !plan.claims.keys.contains(key));

        // With fewer items than members, a probe may never get an item.
        let is_standby = plan.claims.state == MemberState::Probing && plan.claims.keys.is_empty();
        self.report.set_offering(plan.claims.state.is_sick() && !is_standby);
        self.report.set_unclaimed(self.unclaimed.count_open_for(UNCLAIMED_TIME));

        let seen = self.peers.get(self.id).and_then(Peer::claims);
        self.publisher.propose(plan.claims, seen);
    }
}
