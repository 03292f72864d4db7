//! The pure function that a member uses to choose its claims.
//!
//! 1. **A member only plans for itself, and only with the items it lists**, so an item never goes
//!    to a member that is dead or doesn't know about it.
//! 2. **When two members claim an item, the higher stamp wins**, with ties going to the one that
//!    joined later. The items that a member wins are its *share*.
//! 3. **Each member has a quota.** Quotas are as even as the members' [limits](Fleet::limit) allow.
//!    The remainder goes to the older members, so no quota rises when a member joins or falls when
//!    one leaves.
//! 4. **Members don't have to act at the same time.** They all pair the same unclaimed and surplus
//!    items with the same *vacancies* (unfilled places in a quota). When one member takes its
//!    items, the other pairings don't change.
//! 5. **An item that isn't taken opens up to other members**: one after a second, and twice as many
//!    with every second after that. They *adopt* it regardless of their quota.
//! 6. **Items stop moving once the members' states stop changing.** Between members without a
//!    limit, an item only moves to a smaller share. If that would merely swap the sizes of the two
//!    shares, the item goes to the member that is first in line for the remainder.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::engine::claims::{Claims, ItemKey, MemberState};

/// Inputs that only the planning member knows, which depend on the time and its health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Conditions {
    /// `true` if a new member has just left, which may be part of a crash loop.
    pub(super) distrusts_newcomers: bool,
    /// `true` to take offered items even beyond an even share.
    pub(super) accepts_offers: bool,
    /// The largest number of claims that the member has room for.
    pub(super) capacity: usize,
}

/// The input to the planner.
pub(super) struct Fleet<'a> {
    /// The claims of all members, in join order.
    pub(super) members: Vec<&'a Claims>,
    /// The index of the planning member.
    pub(super) own: usize,
    /// The items on the planning member's list, sorted and deduplicated.
    pub(super) listed: &'a [ItemKey],
    pub(super) conditions: Conditions,
}

/// The result of a plan.
#[derive(Debug)]
pub(super) struct Plan {
    /// The member's share.
    pub(super) kept: Vec<ItemKey>,
    /// The claims to publish: the share, and the items that the member takes.
    pub(super) claims: Claims,
    /// The listed items that no member claims.
    pub(super) unclaimed: Vec<ItemKey>,
    /// The offered items that the member would accept.
    pub(super) offered: Vec<ItemKey>,
}

/// The listed items, grouped by the member that wins them. Each list is sorted.
struct Division {
    shares: Vec<Vec<ItemKey>>,
    unclaimed: Vec<ItemKey>,
}

/// The order in which members may adopt an item.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Preference {
    Settled,
    New,
    Limited,
    Distrusted,
}

/// Returns every claim with the index of its member, ordered so that an item's last claim wins.
/// `members` are in join order.
pub(super) fn claims_by_precedence(members: &[&Claims]) -> impl Iterator<Item = (ItemKey, usize)> {
    let mut by_stamp: Vec<_> = members.iter().enumerate().collect();
    by_stamp.sort_by_key(|(_, claims)| claims.stamp);

    by_stamp.into_iter().flat_map(|(member, claims)| claims.keys.iter().map(move |key| (*key, member)))
}

impl Fleet<'_> {
    /// Computes the plan. `open_for` returns how long an item has been unclaimed or offered.
    pub(super) fn plan(&self, open_for: impl Fn(ItemKey) -> Duration) -> Plan {
        let division = self.assign();
        let offered = self.acceptable_offers(&division);
        let kept = division.shares[self.own].clone();

        let paired = self.paired_items(&division);
        let adopted = self.adopted_items(division.unclaimed.iter().chain(&offered), open_for);

        let mut keys: BTreeSet<_> = kept.iter().copied().collect();
        for key in paired.into_iter().chain(adopted) {
            if keys.len() < self.conditions.capacity {
                keys.insert(key);
            }
        }

        let mut claims = Claims { keys, ..*self.members[self.own] };
        if claims.keys.len() > kept.len() {
            let highest = self.members.iter().map(|member| member.stamp).max();
            claims.stamp = highest.unwrap_or_default().saturating_add(1);
        }
        if claims.state == MemberState::Healthy && claims.keys.len() >= self.conditions.capacity {
            claims.state = MemberState::Full;
        }
        Plan { kept, claims, unclaimed: division.unclaimed, offered }
    }

    fn indices(&self) -> impl Iterator<Item = usize> {
        0..self.members.len()
    }

    /// Returns `true` if no member has settled, so that there is no running fleet to protect.
    fn is_cold_start(&self) -> bool {
        self.members.iter().all(|member| member.is_new || member.state == MemberState::Empty)
    }

    fn is_settling(&self, member: usize) -> bool {
        self.members[member].is_new && !self.is_cold_start()
    }

    fn is_distrusted(&self, member: usize) -> bool {
        self.conditions.distrusts_newcomers && self.is_settling(member)
    }

    fn is_failing_everywhere(&self) -> bool {
        self.indices().all(|member| !self.members[member].state.can_work() || self.is_distrusted(member))
    }

    fn assign(&self) -> Division {
        let mut by_position = vec![None; self.listed.len()];
        for (key, member) in claims_by_precedence(&self.members) {
            if let Ok(position) = self.listed.binary_search(&key) {
                by_position[position] = Some(member);
            }
        }

        let mut division = Division { shares: vec![Vec::new(); self.members.len()], unclaimed: Vec::new() };
        for (key, winner) in self.listed.iter().zip(by_position) {
            match winner {
                Some(member) => division.shares[member].push(*key),
                None => division.unclaimed.push(*key),
            }
        }
        division
    }

    /// Returns the maximum quota for a member that has `share` items.
    fn limit(&self, member: usize, share: usize) -> usize {
        let mut limit = match self.members[member].state {
            MemberState::Healthy => usize::MAX,
            MemberState::Probing => 1,
            MemberState::Offering if self.is_failing_everywhere() => usize::MAX,
            MemberState::Offering if self.conditions.accepts_offers => 0,
            MemberState::Offering | MemberState::Full | MemberState::Empty => share,
        };

        if self.is_distrusted(member) {
            limit = limit.min(share);
        }
        if member == self.own {
            limit = limit.min(self.conditions.capacity);
        }
        limit
    }

    /// Deals the items out like cards, skipping members that have reached their limit.
    fn quotas(&self, division: &Division) -> Vec<usize> {
        let limits: Vec<_> =
            self.indices().map(|member| self.limit(member, division.shares[member].len())).collect();

        let mut takers: Vec<_> = self.indices().collect();
        takers.sort_by_key(|member| match self.members[*member].state {
            MemberState::Offering => 2,
            MemberState::Probing => 1,
            _ => 0,
        });

        let mut quotas = vec![0; self.members.len()];
        let mut remaining = self.listed.len();
        while !takers.is_empty() {
            takers.retain(|member| quotas[*member] < limits[*member]);
            takers.truncate(remaining);

            for member in &takers {
                quotas[*member] += 1;
            }
            remaining -= takers.len();
        }
        quotas
    }

    /// Returns the items that are paired with this member's vacancies.
    fn paired_items(&self, division: &Division) -> Vec<ItemKey> {
        let quotas = self.quotas(division);
        if division.shares[self.own].len() >= quotas[self.own] {
            return Vec::new();
        }

        let mut items = division.unclaimed.clone();
        if !self.is_settling(self.own) {
            for member in self.indices() {
                items.extend(self.surplus(member, &division.shares[member], quotas[member]));
            }
        }

        // The smallest shares come first, so a newcomer gets the unclaimed items.
        let mut vacancies = Vec::new();
        for member in self.indices() {
            let levels = division.shares[member].len()..quotas[member];
            vacancies.extend(levels.map(|level| (level, member)));
        }
        vacancies.sort_unstable();

        let pairs = items.into_iter().zip(vacancies);
        pairs.filter(|(_, (_, member))| *member == self.own).map(|(key, _)| key).collect()
    }

    /// Returns the items in `share` that exceed `quota`.
    fn surplus(&self, member: usize, share: &[ItemKey], quota: usize) -> Vec<ItemKey> {
        if share.len() <= quota {
            return Vec::new();
        }

        // Vary the choice with the stamp, or every probe could get the same broken item.
        let mut surplus = share.to_vec();
        surplus.sort_by_cached_key(|key| key.shuffled(self.members[member].stamp));
        surplus.split_off(quota)
    }

    fn acceptable_offers(&self, division: &Division) -> Vec<ItemKey> {
        if !self.conditions.accepts_offers || self.is_settling(self.own) {
            return Vec::new();
        }

        let offering = self.indices().filter(|member| self.members[*member].state == MemberState::Offering);
        offering.flat_map(|member| &division.shares[member]).copied().collect()
    }

    /// Returns the `open` items that this member is now allowed to adopt.
    fn adopted_items<'k>(
        &self,
        open: impl Iterator<Item = &'k ItemKey>,
        open_for: impl Fn(ItemKey) -> Duration,
    ) -> Vec<ItemKey> {
        let own = self.preference(self.own);
        let preferred = self.indices().filter(|member| self.preference(*member) < own).count();
        let equals: Vec<_> = self.indices().filter(|member| self.preference(*member) == own).collect();
        let position = equals.partition_point(|member| *member < self.own);

        let has_opened = |key: &ItemKey| {
            let rotation = key.shuffled(0) as usize % equals.len();
            let rank = preferred + (position + rotation) % equals.len();

            let seconds = u32::try_from(open_for(*key).as_secs()).unwrap_or(u32::MAX);
            rank < 2_usize.saturating_pow(seconds) / 2
        };
        open.copied().filter(has_opened).collect()
    }

    fn preference(&self, member: usize) -> Preference {
        if self.is_distrusted(member) {
            Preference::Distrusted
        } else if self.members[member].state != MemberState::Healthy {
            Preference::Limited
        } else if self.members[member].is_new {
            Preference::New
        } else {
            Preference::Settled
        }
    }
}

#[cfg(test)]
mod tests;
