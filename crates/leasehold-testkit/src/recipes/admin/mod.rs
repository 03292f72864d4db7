//! The conformance suite for administration: listing, release requests and forced releases.
//!
//! The cases prove:
//!
//! * Listings show each contender's order, state, fencing token, holder and time. Names are listed
//!   by recipe and prefix, including unusual names.
//! * Each recipe's own rule decides which contenders are holders. Release requests and forced
//!   releases reach all of them.
//! * An observer sees every change, including changes within an entry. Its stream ends with the
//!   coordinator.
//! * Foreign entries are listed and can be released by force.
//! * A release request does not take the lock away. The request is delivered even if it arrives
//!   before the holder watches its entry.
//! * A release request never overwrites a concurrent update, and the entry stays in its owner's
//!   session.
//! * Free locks are reported as free. Invalid names and arguments are refused.
//! * A holder that releases within the grace period is not forced. Otherwise a live holder learns
//!   the reason and withdraws its own entry.
//! * The entry of a dead or disconnected holder is removed. Neither the old holder nor a racing
//!   forced release affects the next holder.
//! * A removed waiter rejoins the back of the queue.
//! * `why` follows the chain of holders and waiters and detects cycles.

mod ask_to_release;
mod force_release;
mod listing;
mod why;

use leasehold_core::Coordinator;
use leasehold_core::admin::{EntryId, Recipe};

use super::table;

table! {
    listing::contenders_are_listed_with_their_details
    listing::admin_treats_all_granted_readers_as_holders
    listing::watch_streams_queue_changes
    listing::names_are_listed_by_recipe_and_prefix
    listing::foreign_entries_are_listed_as_foreign [13]
    ask_to_release::an_asked_holder_is_notified_once_and_keeps_the_lock
    ask_to_release::release_request_right_after_the_grant_is_delivered
    ask_to_release::release_request_to_a_waiter_is_delivered_after_the_grant
    ask_to_release::release_request_merges_with_concurrent_entry_updates
    ask_to_release::release_request_keeps_the_entry_in_its_owners_session
    ask_to_release::admin_reports_free_locks_and_rejects_bad_arguments
    force_release::an_asked_holder_ends_its_work
    force_release::a_live_holder_is_released_by_force
    force_release::a_dead_holder_is_released_by_force [5]
    force_release::a_cut_holder_is_released_by_force [5]
    force_release::force_races_the_release
    force_release::a_waiter_is_removed_and_queues_again
    why::why_follows_a_chain_and_finds_its_cycle [106]
}

/// Returns the entry ids of a lock, in queue order.
async fn ids(node: &Coordinator, name: &str) -> Vec<EntryId> {
    let contenders = node.admin().contenders(Recipe::Mutex, name).await.expect("listed");
    contenders.iter().map(|contender| contender.entry).collect()
}
