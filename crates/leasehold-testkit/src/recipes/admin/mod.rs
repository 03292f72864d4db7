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
    listing::watch_reports_changes_to_the_queue
    listing::names_are_listed_by_recipe_and_prefix
    listing::foreign_entries_are_listed_as_foreign [13]
    ask_to_release::release_request_notifies_the_holder_without_revoking_the_lock
    ask_to_release::release_request_right_after_the_grant_is_delivered
    ask_to_release::release_request_to_a_waiter_is_delivered_after_the_grant
    ask_to_release::release_request_merges_with_concurrent_entry_updates
    ask_to_release::release_request_does_not_change_entry_ownership
    ask_to_release::releasing_a_free_lock_is_a_no_op_and_bad_arguments_are_rejected
    force_release::force_release_lets_the_holder_finish_within_the_grace_period
    force_release::force_release_evicts_a_live_holder
    force_release::force_release_evicts_a_crashed_holder [5]
    force_release::force_release_evicts_a_disconnected_holder [5]
    force_release::force_release_racing_with_release_does_not_evict_the_next_holder
    force_release::an_evicted_waiter_rejoins_the_back_of_the_queue
    why::blocking_chains_and_deadlocks_are_reported [106]
}

/// Returns the entry ids of a lock, in queue order.
async fn ids(coordinator: &Coordinator, name: &str) -> Vec<EntryId> {
    let contenders = coordinator.admin().contenders(Recipe::Mutex, name).await.expect("listed");
    contenders.iter().map(|contender| contender.entry).collect()
}
