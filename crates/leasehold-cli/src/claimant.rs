//! The partition member that claims an item.
//!
//! The other members leave a claimed item alone even if its lock is free, so a stuck claimant keeps
//! its item idle.

use leasehold::Coordinator;
use leasehold::admin::ContenderInfo;
use leasehold::group::Member;
use leasehold_core::backend::{quoted, split_names};
use serde_json::{Value, json};

use crate::contender::RecipeArg;
use crate::exit::CliError;
use crate::output::{self, Format, shell_word};

/// The member with the winning claim on an item.
pub(crate) struct Claimant {
    /// The name of the item's lock, `GROUP/ITEM`.
    name: String,
    group: String,
    member: Member,
}

impl Claimant {
    /// Returns the claimant if `name` is that of a claimed item, unless another recipe was chosen.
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
        Some(Self { name: name.to_owned(), group, member })
    }

    /// Returns `true` if the claimant's session has the contender's entry.
    pub(crate) fn owns(&self, contender: &ContenderInfo) -> bool {
        self.member.id().to_string().parse().is_ok_and(|entry| contender.entry.shares_session_with(entry))
    }

    /// Prints the claimant as a line or as a document of its own.
    pub(crate) fn print(&self, format: Format) -> Result<(), CliError> {
        if format.json {
            output::json(&json!({ "recipe": "partition", "name": self.name, "claimed_by": self.json() }))
        } else {
            output::line(&self.text())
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

    pub(crate) fn json(&self) -> Value {
        let holder = self.member.holder();
        json!({ "group": self.group, "entry": self.member.id().to_string(), "host": holder.host, "pid": holder.pid })
    }
}
