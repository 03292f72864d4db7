//! Frees the items of a partition member that has been removed from its group.
//!
//! # Implementation
//!
//! 1. The membership goes first. Otherwise, its claims would keep the other members from taking the
//!    freed items.
//! 2. The claims don't say which locks the member has, and another member may hold a claimed item
//!    by now. We therefore list the group's items, and remove the entries of the member's session
//!    by their ids, which can't affect any other holder.
//! 3. A member whose runtime is blocked still has a working driver, which enqueues a removed waiter
//!    again. We give it time to do so, and repeat until a listing has none of its entries.
//! 4. A healthy member rejoins in the same session and is entitled to new items, so the repetition
//!    also stops once the session is back in the group.
//!
//! If the command is interrupted, repeating it removes the remaining entries.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use leasehold::admin::{Admin, ContenderInfo, EntryId, Recipe};
use leasehold_core::backend::join_names;
use tokio::time::sleep;

use crate::exit::{CliError, NOT_OBTAINED};

/// How long a live waiter may take to notice that its entry is gone, and to enqueue again.
const REQUEUE_TIME: Duration = Duration::from_secs(3);

const MAX_ROUNDS: usize = 5;

const CONCURRENT_REMOVALS: usize = 256;

/// Removes the entries that the session of `member` has in the group's items, and returns how many
/// there were.
pub(crate) async fn free_items(
    admin: &Admin,
    group: &str,
    member: EntryId,
    requester: &str,
) -> Result<usize, CliError> {
    let admin = &admin.clone().grace(Duration::ZERO);
    let mut removed = 0;

    for _ in 0..MAX_ROUNDS {
        let entries = item_entries(admin, group, member).await?;
        if entries.is_empty() {
            return Ok(removed);
        }

        let removals = stream::iter(&entries).map(|(item, contender)| {
            admin.force_release_entry(Recipe::Partition, item, contender.entry, requester)
        });
        removals.buffer_unordered(CONCURRENT_REMOVALS).try_for_each(async |_| Ok(())).await?;
        removed += entries.len();

        if entries.iter().any(|(_, contender)| !contender.holds()) {
            sleep(REQUEUE_TIME).await;
        }
        let has_rejoined = has_membership(admin, group, member).await?;
        if has_rejoined {
            return Ok(removed);
        }
    }

    let message = "the member was removed, but it keeps queueing for items; stop its process";
    Err(CliError::new(NOT_OBTAINED, message))
}

/// Returns `true` if the session of `entry` is a member of the group.
pub(crate) async fn has_membership(admin: &Admin, group: &str, entry: EntryId) -> Result<bool, CliError> {
    let members = admin.contenders(Recipe::Group, group).await?;
    Ok(members.iter().any(|member| member.entry.shares_session_with(entry)))
}

/// Lists the session's entries in the group's items, each with the name of its lock.
pub(crate) async fn item_entries(
    admin: &Admin,
    group: &str,
    member: EntryId,
) -> Result<Vec<(String, ContenderInfo)>, CliError> {
    let mut entries = Vec::new();
    for queue in admin.queues(Recipe::Partition, join_names(group, "")).await? {
        let own =
            queue.contenders?.into_iter().filter(|contender| contender.entry.shares_session_with(member));
        entries.extend(own.map(|contender| (queue.name.clone(), contender)));
    }
    Ok(entries)
}
