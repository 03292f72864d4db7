//! Properties of the plan, for fleets that start from arbitrary claims.

use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

const ITEMS: usize = 40;
const NORMAL: Conditions =
    Conditions { distrusts_newcomers: false, accepts_offers: true, capacity: usize::MAX };

#[derive(Debug, Clone)]
struct Member {
    /// The state based on the member's health alone. This is never `Full`.
    state: MemberState,
    claims: Claims,
    listed: Vec<ItemKey>,
    conditions: Conditions,
    is_alive: bool,
}

fn keys(items: impl IntoIterator<Item = usize>) -> BTreeSet<ItemKey> {
    items.into_iter().map(|item| ItemKey::of(&item.to_string())).collect()
}

fn healthy(items: usize) -> Member {
    let state = MemberState::Healthy;
    let claims = Claims { state, is_new: false, stamp: 0, keys: BTreeSet::new() };
    Member { state, claims, listed: keys(0..items).into_iter().collect(), conditions: NORMAL, is_alive: true }
}

fn any_keys() -> impl Strategy<Value = BTreeSet<ItemKey>> {
    btree_set(0..ITEMS, 0..ITEMS / 2).prop_map(keys)
}

prop_compose! {
    fn any_healthy_member()(keys in any_keys(), stamp in 0..4_u64) -> Member {
        let member = healthy(ITEMS);
        Member { claims: Claims { stamp, keys, ..member.claims }, ..member }
    }
}

prop_compose! {
    fn any_member()(
        mut member in any_healthy_member(),
        state in select(&[MemberState::Healthy, MemberState::Offering, MemberState::Probing][..]),
        unlisted in any_keys(),
        capacity in prop_oneof![Just(usize::MAX), 0..ITEMS],
        is_new in any::<bool>(),
        is_alive in prop::bool::weighted(0.8),
        distrusts_newcomers in any::<bool>(),
        accepts_offers in any::<bool>(),
    ) -> Member {
        member.listed.retain(|key| !unlisted.contains(key));

        let accepts_offers = accepts_offers && state == MemberState::Healthy;
        let conditions = Conditions { distrusts_newcomers, accepts_offers, capacity };
        Member { state, claims: Claims { state, is_new, ..member.claims }, conditions, is_alive, ..member }
    }
}

fn plan(fleet: &[Member], own: usize, open_for: Duration) -> Plan {
    let member = &fleet[own];
    let claims = Claims { state: member.state, ..member.claims.clone() };

    let mut members: Vec<_> = fleet.iter().map(|member| &member.claims).collect();
    members[own] = &claims;
    Fleet { members, own, listed: &member.listed, conditions: member.conditions }.plan(|_| open_for)
}

/// Runs the live members until none has anything left to write, with `at_once` of them acting on
/// the same view. Returns the number of items taken.
fn converge(fleet: &mut [Member], at_once: usize, open_for: Duration) -> usize {
    let alive: Vec<_> = (0..fleet.len()).filter(|member| fleet[*member].is_alive).collect();
    let mut taken = 0;

    for _round in 0..100 {
        let mut writes = 0;
        for actors in alive.chunks(at_once) {
            let view = fleet.to_vec();
            for &member in actors {
                let plan = plan(&view, member, open_for);
                taken += plan.claims.keys.len() - plan.kept.len();
                writes += usize::from(plan.claims != fleet[member].claims);
                fleet[member].claims = plan.claims;
            }
        }

        if writes == 0 {
            return taken;
        }
    }
    panic!("the writes do not end");
}

fn assert_even(fleet: &[Member], items: usize) {
    let mut claimed: Vec<_> = fleet.iter().flat_map(|member| &member.claims.keys).collect();
    claimed.sort();
    assert!(claimed.into_iter().eq(&keys(0..items)), "each item has one claim");

    let even = items / fleet.len()..=items.div_ceil(fleet.len());
    assert!(fleet.iter().all(|member| even.contains(&member.claims.keys.len())));
}

proptest! {
    #[test]
    fn equivalent_members_converge_on_even_shares(
        mut fleet in vec(any_healthy_member(), 1..9),
        at_once in 1..9_usize,
        are_all_unhealthy: bool,
    ) {
        if are_all_unhealthy {
            for member in &mut fleet {
                member.state = MemberState::Offering;
                member.conditions.accepts_offers = false;
            }
        }

        converge(&mut fleet, at_once, Duration::ZERO);
        assert_even(&fleet, ITEMS);
    }

    #[test]
    fn joining_or_leaving_moves_only_one_share_of_the_items(
        items in 0..100_usize,
        members in 1..9_usize,
        at_once in 1..9_usize,
        leaver: prop::sample::Index,
    ) {
        let mut fleet = vec![healthy(items); members];
        assert_eq!(converge(&mut fleet, at_once, Duration::ZERO), items);

        fleet.push(healthy(items));
        assert_eq!(converge(&mut fleet, at_once, Duration::ZERO), items / fleet.len());
        assert_even(&fleet, items);

        let left = fleet.remove(leaver.index(fleet.len()));
        assert_eq!(converge(&mut fleet, at_once, Duration::ZERO), left.claims.keys.len());
        assert_even(&fleet, items);
    }

    #[test]
    fn any_fleet_converges_and_claims_every_item_it_has_capacity_for(
        mut fleet in vec(any_member(), 1..7),
        at_once in 1..7_usize,
    ) {
        converge(&mut fleet, at_once, Duration::from_secs(4));

        for (index, member) in fleet.iter().enumerate() {
            if member.is_alive && member.claims.keys.len() < member.conditions.capacity {
                let is_claimed = |key| fleet.iter().any(|member| member.claims.keys.contains(key));
                assert!(member.listed.iter().all(is_claimed));
                assert_eq!(plan(&fleet, index, Duration::ZERO).offered, []);
            }
        }
    }

    #[test]
    fn a_member_keeps_its_share_and_takes_only_listed_items_that_fit(
        fleet in vec(any_member(), 1..7),
        seconds in 0..100_u64,
    ) {
        for (index, member) in fleet.iter().enumerate() {
            let plan = plan(&fleet, index, Duration::from_secs(seconds));
            let keys = &plan.claims.keys;
            assert!(plan.kept.iter().all(|key| keys.contains(key)));
            assert!(keys.iter().all(|key| member.listed.contains(key)));
            assert!(keys.len() <= member.conditions.capacity.max(plan.kept.len()));

            if member.claims.is_new && fleet.iter().any(|member| !member.claims.is_new) {
                assert!(keys.iter().all(|key| plan.kept.contains(key) || plan.unclaimed.contains(key)));
            }
        }
    }
}

#[test]
fn number_of_members_eligible_for_an_unclaimed_item_doubles_each_second() {
    let fleet = vec![healthy(1); 20];
    let claims: Vec<_> = fleet.iter().map(|member| &member.claims).collect();
    let listed = &fleet[0].listed;

    for (seconds, expected) in (0..).zip([0, 1, 2, 4, 8, 16, 20]) {
        let adopted = (0..fleet.len()).flat_map(|own| {
            let fleet = Fleet { members: claims.clone(), own, listed, conditions: NORMAL };
            fleet.adopted_items(listed.iter(), |_| Duration::from_secs(seconds))
        });
        assert_eq!(adopted.count(), expected, "after {seconds} s");
    }
}

#[test]
fn the_highest_stamp_wins_an_item_and_a_tie_goes_to_the_later_member() {
    let claims =
        |stamp, items: &[usize]| Claims { stamp, keys: keys(items.iter().copied()), ..healthy(0).claims };
    let members = [claims(2, &[0, 1]), claims(1, &[0, 2]), claims(2, &[1])];

    let winners: std::collections::HashMap<_, _> = claims_by_precedence(&members.each_ref()).collect();

    assert_eq!(["0", "1", "2"].map(|item| winners[&ItemKey::of(item)]), [0, 2, 1]);
}
