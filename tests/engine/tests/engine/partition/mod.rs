//! The guarantees and costs of partitions, tested on whole fleets.

mod claim_failures;
mod health;
mod item_tasks;
mod rebalancing;
mod small_server;

use leasehold::admin::{ClaimsInfo, MemberState, Recipe};
use leasehold_fixtures::fleet::{Fleet, FleetStats, GROUP};

/// Returns the claims of the members in join order, as an operator sees them.
async fn claims(fleet: &Fleet) -> Vec<ClaimsInfo> {
    let admin = crate::fixture::connect(&fleet.service).await.admin();
    let members = admin.contenders(Recipe::Group, GROUP).await.unwrap();
    members.into_iter().filter_map(|member| member.details?.claims).collect()
}

async fn claim_counts(fleet: &Fleet) -> Vec<usize> {
    claims(fleet).await.iter().map(|claims| claims.count).collect()
}

async fn members_in(fleet: &Fleet, state: MemberState) -> usize {
    claims(fleet).await.iter().filter(|claims| claims.state == state).count()
}

fn progressing(fleet: &Fleet) -> usize {
    fleet.shares().iter().sum()
}

#[track_caller]
fn assert_even(shares: &[usize], items: usize) {
    let even = items / shares.len()..=items.div_ceil(shares.len());
    assert!(shares.iter().all(|share| even.contains(share)), "{shares:?}");
    assert_eq!(shares.iter().sum::<usize>(), items, "{shares:?}");
}

async fn assert_stable(fleet: &Fleet) {
    assert_eq!(fleet.run_for(100).await, FleetStats::default());
}
