//! The conformance suite for situations that operators run into in production.
//!
//! It covers unresponsive and frozen servers, slow DNS, password rotation, running out of storage,
//! refused connections and read-only users. It also checks that you can find out why a lock was
//! lost.
//!
//! The cases check that every error has the right kind and a short, single-line message. Your
//! backend must either run each case or [give a reason for skipping
//! it](crate::conformance#skipped-cases).

mod addresses;
mod helpers;
mod loss_causes;
mod read_only;
mod refusals;
mod resource_limits;
mod rotation;
mod slow_dns;

crate::recipes::table! {
    addresses::connect_skips_an_unreachable_host [82]
    addresses::connect_skips_an_unreachable_resolved_address [82]
    addresses::connect_skips_a_frozen_host [83]
    addresses::connect_skips_a_frozen_resolved_address [83]
    addresses::locks_survive_failover_from_a_frozen_host [83]
    addresses::locks_survive_failover_between_resolved_addresses [83]
    addresses::the_error_stays_short_when_many_hosts_are_unreachable [84]
    slow_dns::connect_succeeds_despite_slow_dns [107]
    slow_dns::a_read_only_client_connects_despite_slow_dns [107]
    slow_dns::the_connect_timeout_error_mentions_the_hung_dns_lookup [107]
    slow_dns::locks_survive_a_reconnect_while_dns_is_down [107]
    rotation::password_rotation_works_if_the_server_is_updated_first [85]
    rotation::password_rotation_works_if_the_file_is_updated_first [85]
    rotation::an_outdated_password_is_reported_until_the_file_changes [85]
    rotation::work_resumes_once_the_password_file_is_updated [85]
    rotation::the_password_callback_is_called_again_after_an_auth_failure [85]
    rotation::locks_survive_a_failing_or_hung_password_callback [86]
    rotation::locks_survive_a_missing_password_file [86]
    rotation::locks_survive_a_half_written_password_file [86]
    resource_limits::holders_and_waiters_survive_full_storage [87]
    resource_limits::waiters_survive_hitting_the_connection_limit [88]
    refusals::connect_fails_fast_on_auth_errors [29, 89]
    refusals::connect_keeps_retrying_during_an_outage [99]
    read_only::a_read_only_client_never_writes [100]
    read_only::a_read_only_client_does_not_see_expired_entries [100]
    read_only::read_only_watches_survive_an_outage [100]
    read_only::a_read_only_client_rejects_an_unknown_format_version [100]
    read_only::a_read_only_client_works_despite_full_storage [101]
    read_only::minimal_permissions_allow_locking_and_inspection [102]
    loss_causes::lock_loss_is_attributed_to_a_process_pause [103]
    loss_causes::lock_loss_is_attributed_to_a_blocked_driver [103]
    loss_causes::lock_loss_is_attributed_to_an_unresponsive_service [103]
    loss_causes::lock_loss_is_attributed_to_session_expiry [103]
    loss_causes::lock_loss_is_attributed_to_a_refused_connection [104]
    loss_causes::lock_loss_is_attributed_to_an_authentication_failure [105]
}
