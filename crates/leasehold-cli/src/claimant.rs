//! The partition member that claims an item.
//!
//! The other members leave a claimed item alone even if its lock is free, so a stuck claimant keeps
//! its item idle.

use leasehold::Coordinator;
use leasehold::admin::Recipe;
use leasehold::group::Member;
use leasehold_core::backend::{quoted, split_names};
use serde_json::{Value, json};

use crate::contender::RecipeArg;
use crate::output::shell_word;

/// The member with the winning claim on an item.
pub(crate) struct Claimant {
    /// The name of the item's lock, `GROUP/ITEM`.
    name: String,
    group: String,
    member: Member,
    /// `true` if the member also holds the lock.
    pub(crate) is_holder: bool,
}

impl Claimant {
    /// Returns the claimant if `name` is that of a claimed item, unless another recipe was chosen.
    /// A claimant that is waiting for the lock is omitted, because it does so in every handover.
    ///
    /// This only adds to a command's output, and most names aren't items, so errors are ignored.
    pub(crate) async fn find(
        coordinator: &Coordinator,
        name: &str,
        chosen: Option<RecipeArg>,
    ) -> Option<Self> {
        if chosen.is_some_and(|kind| kind != RecipeArg::Partition) {
            return None;
        }

        let (group, item) = split_names(name)?;
        let assignment = coordinator.group(&group).assignment().await.ok()?;
        let member = assignment.member_for(item)?.clone();
        let membership = member.id().to_string().parse().ok()?;

        let queue = coordinator.admin().contenders(Recipe::Partition, name).await.ok()?;
        match queue.iter().find(|contender| contender.entry.shares_session_with(membership)) {
            Some(own) if !own.holds() => None,
            own => Some(Self { name: name.to_owned(), group, member, is_holder: own.is_some() }),
        }
    }

    pub(crate) fn text(&self) -> String {
        let holder = self.member.holder();
        let separator = if self.group.starts_with('-') { "-- " } else { "" };
        format!(
            "{} pid {} still claims {}, so no other member takes it; if that process is stuck, run \
             leasehold force-release --entry {} {separator}{}",
            holder.host,
            holder.pid,
            quoted(&self.name),
            self.member.id(),
            shell_word(&self.group)
        )
    }
}

/// Adds the claimant, if there is one, to a JSON object about its item.
pub(crate) fn with_claimant(mut document: Value, claimant: Option<&Claimant>) -> Value {
    if let Some(Claimant { group, member, .. }) = claimant {
        let holder = member.holder();
        document["claimed_by"] = json!({ "group": group, "entry": member.id().to_string(), "host": holder.host, "pid": holder.pid });
    }
    document
}
