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
mod full_service;
mod helpers;
mod loss_causes;
mod read_only;
mod refusals;
mod rotation;
mod slow_dns;

crate::recipes::table! {
    addresses::a_silent_first_host_is_passed_over [82]
    addresses::a_silent_first_address_of_a_name_is_passed_over [82]
    addresses::a_frozen_first_host_is_passed_over [83]
    addresses::a_frozen_first_address_of_a_name_is_passed_over [83]
    addresses::locks_outlive_a_frozen_host [83]
    addresses::locks_outlive_a_frozen_address_of_a_name [83]
    addresses::many_unreachable_hosts_give_a_short_error [84]
    slow_dns::slow_lookups_only_delay_a_connection [107]
    slow_dns::slow_lookups_only_delay_a_reader [107]
    slow_dns::an_explicit_timeout_includes_the_lookup_and_names_dns [107]
    slow_dns::locks_outlive_a_reconnection_without_dns [107]
    rotation::the_password_changes_on_the_server_first [85]
    rotation::the_password_changes_in_the_file_first [85]
    rotation::an_outdated_password_is_reported_until_the_file_changes [85]
    rotation::the_work_resumes_after_a_late_password [85]
    rotation::a_refused_password_is_replaced_by_its_callback [85]
    rotation::a_callback_that_fails_or_hangs_costs_no_lock [86]
    rotation::a_missing_password_file_costs_no_lock [86]
    rotation::a_half_written_password_file_costs_no_lock [86]
    full_service::full_storage_is_waited_out [87]
    full_service::a_connection_limit_is_waited_out [88]
    refusals::refused_users_fail_at_once [29, 89]
    refusals::connect_waits_out_an_outage [99]
    read_only::looking_changes_nothing [100]
    read_only::a_reader_sees_no_entry_of_an_ended_session [100]
    read_only::a_reader_follows_changes_across_an_outage [100]
    read_only::a_reader_refuses_another_format [100]
    read_only::a_reader_works_on_a_full_service [101]
    read_only::the_least_rights_suffice_for_locking_and_looking [102]
    loss_causes::a_loss_names_a_pause [103]
    loss_causes::a_loss_names_a_blocked_driver [103]
    loss_causes::a_loss_names_a_silent_service [103]
    loss_causes::a_loss_names_an_ended_session [103]
    loss_causes::a_loss_names_a_refused_connection [104]
    loss_causes::a_loss_names_a_refused_login [105]
}
