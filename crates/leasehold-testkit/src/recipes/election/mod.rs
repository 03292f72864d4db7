//! The conformance suite for the election.
//!
//! The cases prove:
//!
//! * The next candidate leads after a crash, an expiry or a release.
//! * There are never two leaders at once, even across network partitions.
//! * A failed or cancelled campaign leaves no entry.
//! * A leader can release after an error, and can campaign again in the same session after its
//!   entry is deleted.
//! * Candidates and watchers carry on after losing their session, and don't miss a release that
//!   happens while they are disconnected.
//! * Watchers receive the newest state after bursts, compactions and restarts. Their streams end
//!   with the coordinator.
//! * Reads succeed even if there are no candidates, or if they disappear between listing and
//!   reading.
//! * Value updates are applied in order and preserve the leadership and its fencing token. They
//!   tolerate disconnections, lost replies and cancellation, and do not delay a release.
//! * `lead` campaigns again after losing leadership and waits for the leader's task at shutdown. It
//!   only returns on shutdown or a configuration error.
//! * Every handle knows whether its coordinator is the leader, and can wait until it is.

mod campaigning;
mod helpers;
mod leading;
mod local;
mod values;
mod watching;

use super::table;

table! {
    campaigning::next_candidate_leads_after_crash_expiry_or_release [50]
    campaigning::a_candidate_requeues_after_its_session_expires [52]
    campaigning::a_failed_campaign_leaves_no_entry [53]
    campaigning::a_campaign_can_be_dropped_at_every_poll [53]
    campaigning::release_succeeds_after_a_failed_set_value [54]
    campaigning::a_manually_removed_leader_can_campaign_again [55]
    campaigning::network_partitions_never_produce_two_leaders [56]
    values::set_value_keeps_leadership_and_token
    values::values_are_published_in_order
    values::set_value_tolerates_disconnects_and_lost_replies
    values::a_pending_set_value_does_not_block_release
    values::set_value_and_release_can_be_dropped_at_every_poll
    watching::an_election_without_candidates_has_no_leader [59]
    watching::watchers_see_the_latest_value_after_a_burst_of_changes
    watching::watchers_survive_compaction [51]
    watching::watchers_survive_session_expiry [52]
    watching::watchers_survive_a_server_restart
    watching::a_release_during_a_network_partition_is_not_missed [58]
    watching::reads_tolerate_candidates_leaving_concurrently [57]
    watching::the_leader_stream_ends_on_shutdown
    leading::the_leader_loop_campaigns_again_after_losing_leadership
    leading::lead_waits_for_running_work_on_shutdown
    leading::lead_returns_on_shutdown_or_invalid_configuration
    local::all_handles_on_a_coordinator_share_its_leadership_state
    local::a_stale_guard_does_not_affect_the_next_term
    local::is_leader_is_false_until_campaign_returns
    local::wait_until_leader_fails_on_shutdown
}
