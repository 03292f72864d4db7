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
    campaigning::a_candidates_lost_session_grants_no_leadership [52]
    campaigning::a_campaign_that_fails_leaves_nothing [53]
    campaigning::campaigns_dropped_at_every_poll [53]
    campaigning::release_succeeds_after_a_failed_set_value [54]
    campaigning::a_leader_removed_by_hand_can_campaign_again [55]
    campaigning::never_two_leaders_at_once_across_cuts [56]
    values::set_value_keeps_leadership_and_token
    values::values_are_published_in_order
    values::set_value_tolerates_cuts_and_lost_replies
    values::set_value_does_not_keep_a_release_waiting
    values::set_value_and_release_dropped_at_every_poll
    watching::an_election_without_candidates_has_no_leader [59]
    watching::the_newest_of_a_burst_is_delivered
    watching::watchers_tolerate_a_compaction [51]
    watching::watchers_tolerate_the_loss_of_their_session [52]
    watching::watchers_tolerate_a_restart_of_the_service
    watching::a_release_during_a_cut_is_not_missed [58]
    watching::candidates_that_vanish_while_they_are_read [57]
    watching::a_stream_ends_with_its_coordinator
    leading::lead_campaigns_again_after_a_loss
    leading::lead_waits_for_the_work_at_its_shutdown
    leading::lead_ends_with_a_shutdown_or_a_wrong_configuration
    local::every_handle_knows_the_leadership_of_its_coordinator
    local::a_lost_guard_does_not_hide_the_next_leadership
    local::an_unfinished_campaign_does_not_lead
    local::the_wait_for_the_leadership_ends_at_a_shutdown
}
