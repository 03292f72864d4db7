//! The conformance suite of administration: listing, asking for a release, breaking a lock.
//!
//! | case | what it proves |
//! |---|---|
//! | `contenders_are_listed_with_their_details` | order, standing, token, holder, time |
//! | `admin_treats_all_granted_readers_as_holders` | standing by the recipe's own rule; all holders of a lock are asked and broken |
//! | `observe_streams_queue_changes` | every change comes to be seen, also within an entry; the stream ends with the coordinator |
//! | `names_are_listed_by_recipe_and_prefix` | hostile names too |
//! | `foreign_entries_are_listed_as_foreign` | neither dropped nor a crash, and can be broken |
//! | `an_asked_holder_is_notified_once_and_keeps_the_lock` | asking is a request and no more |
//! | `release_request_right_after_the_grant_is_delivered`, `release_request_to_a_waiter_is_delivered_after_the_grant` | not missed before the watch of the entry is armed |
//! | `release_request_merges_with_concurrent_entry_updates` | compare-and-set merge: nobody's write is lost |
//! | `release_request_keeps_the_entry_in_its_owners_session` | the entry stays tied to its owner's session |
//! | `admin_reports_free_locks_and_rejects_bad_arguments` | bad names and arguments; nobody there |
//! | `an_asked_holder_ends_its_work` | a release by force takes nothing from a holder that releases within the grace |
//! | `a_live_holder_is_released_by_force` | the holder hears why, and withdraws its entry itself |
//! | `a_dead_holder_is_released_by_force`, `a_cut_holder_is_released_by_force` | the entry is removed; the old holder harms nobody |
//! | `force_races_the_release` | the next holder's entry is never touched |
//! | `a_waiter_is_removed_and_queues_again` | at the end |

mod ask_to_release;
mod force_release;
mod listing;

use leasehold_core::{Coordinator, EntryId};

use super::table;
use ask_to_release::{
    admin_reports_free_locks_and_rejects_bad_arguments, an_asked_holder_is_notified_once_and_keeps_the_lock,
    release_request_keeps_the_entry_in_its_owners_session,
    release_request_merges_with_concurrent_entry_updates, release_request_right_after_the_grant_is_delivered,
    release_request_to_a_waiter_is_delivered_after_the_grant,
};
use force_release::{
    a_cut_holder_is_released_by_force, a_dead_holder_is_released_by_force,
    a_live_holder_is_released_by_force, a_waiter_is_removed_and_queues_again, an_asked_holder_ends_its_work,
    force_races_the_release,
};
use listing::{
    admin_treats_all_granted_readers_as_holders, contenders_are_listed_with_their_details,
    foreign_entries_are_listed_as_foreign, names_are_listed_by_recipe_and_prefix,
    observe_streams_queue_changes,
};

table! {
    contenders_are_listed_with_their_details
    admin_treats_all_granted_readers_as_holders
    observe_streams_queue_changes
    names_are_listed_by_recipe_and_prefix
    foreign_entries_are_listed_as_foreign [13]
    an_asked_holder_is_notified_once_and_keeps_the_lock
    release_request_right_after_the_grant_is_delivered
    release_request_to_a_waiter_is_delivered_after_the_grant
    release_request_merges_with_concurrent_entry_updates
    release_request_keeps_the_entry_in_its_owners_session
    admin_reports_free_locks_and_rejects_bad_arguments
    an_asked_holder_ends_its_work
    a_live_holder_is_released_by_force
    a_dead_holder_is_released_by_force [5]
    a_cut_holder_is_released_by_force [5]
    force_races_the_release
    a_waiter_is_removed_and_queues_again
}

/// The entries of a lock, first to last.
async fn ids(node: &Coordinator, name: &str) -> Vec<EntryId> {
    let contenders = node.mutex(name).contenders().await.expect("listed");
    contenders.iter().map(|contender| contender.entry).collect()
}
