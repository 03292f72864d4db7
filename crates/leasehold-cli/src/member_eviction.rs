//! Frees the items of partition members that have been removed from their group.
//!
//! # Implementation
//!
//! 1. The membership goes first. Otherwise, its claims would keep the other members from taking the
//!    freed items.
//! 2. The claims don't say which locks the member has, and another member may hold a claimed item
//!    by now. We therefore list the group's items, and remove the entries of the member's session
//!    by their ids, which can't affect any other holder.
//! 3. A member's driver enqueues a removed waiter again until it notices that the membership is
//!    lost, or in version 0.6 for as long as the member's runtime is blocked. We give it time to do
//!    so, and repeat until a listing has none of its entries.
//! 4. A healthy member rejoins in the same session and is entitled to new items, so the repetition
//!    leaves out each session that is back in the group.
//!
//! If the command is interrupted, repeating it removes the remaining entries.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use leasehold::admin::{Admin, ContenderInfo, EntryId, Recipe};
use leasehold_core::backend::join_names;
use tokio::time::sleep;

use crate::contender::describe;
use crate::exit::{CliError, NOT_OBTAINED};

/// How long a live waiter may take to notice that its entry is gone, and to enqueue again.
const REQUEUE_TIME: Duration = Duration::from_secs(3);

const MAX_ROUNDS: usize = 5;

const CONCURRENT_REMOVALS: usize = 256;

/// Removes the entries that the sessions of `members` have in the group's items, and returns how
/// many items had such an entry.
pub(crate) async fn free_items(
    admin: &Admin,
    group: &str,
    mut members: Vec<EntryId>,
    requester: &str,
) -> Result<usize, CliError> {
    let admin = &admin.clone().grace(Duration::ZERO);
    let mut freed = BTreeSet::new();
    let mut entries = item_entries(admin, group, &members).await?;

    for _ in 0..MAX_ROUNDS {
        let removals = stream::iter(&entries).map(|(item, contender)| {
            admin.force_release_entry(Recipe::Partition, item, contender.entry, requester)
        });
        removals.buffer_unordered(CONCURRENT_REMOVALS).try_for_each(async |_| Ok(())).await?;

        if entries.iter().any(|(_, contender)| !contender.holds()) {
            sleep(REQUEUE_TIME).await;
        }
        freed.extend(entries.into_iter().map(|(item, _)| item));

        members = still_absent(admin, group, &members).await?;
        entries = item_entries(admin, group, &members).await?;
        if entries.is_empty() {
            return Ok(freed.len());
        }
    }

    let processes: BTreeSet<_> = entries.iter().map(|(_, contender)| describe(contender)).collect();
    let processes = Vec::from_iter(processes).join(", ");
    let message = format!("an evicted member keeps queueing for items; stop {processes}");
    Err(CliError::new(NOT_OBTAINED, message))
}

/// Returns those of `members` whose sessions aren't in the group.
pub(crate) async fn still_absent(
    admin: &Admin,
    group: &str,
    members: &[EntryId],
) -> Result<Vec<EntryId>, CliError> {
    let present = admin.contenders(Recipe::Group, group).await?;
    let is_absent = |member: &EntryId| !present.iter().any(|other| other.entry.shares_session_with(*member));
    Ok(members.iter().copied().filter(is_absent).collect())
}

/// Lists the entries that the members' sessions have in the group's items, each with the name of
/// its lock.
pub(crate) async fn item_entries(
    admin: &Admin,
    group: &str,
    members: &[EntryId],
) -> Result<Vec<(String, ContenderInfo)>, CliError> {
    let is_own =
        |contender: &ContenderInfo| members.iter().any(|member| contender.entry.shares_session_with(*member));

    let mut entries = Vec::new();
    for queue in admin.queues(Recipe::Partition, join_names(group, "")).await? {
        let own = queue.contenders?.into_iter().filter(is_own);
        entries.extend(own.map(|contender| (queue.name.clone(), contender)));
    }
    Ok(entries)
}
