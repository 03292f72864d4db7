//! The conformance suite of the read/write lock.
//!
//! The cases prove:
//!
//! * Readers share the lock and writers are exclusive, across many nodes.
//! * Grants follow FIFO order, so writers are not starved. `try_read` and `try_write` neither
//!   overtake nor wait.
//! * A release wakes only the granted waiters. Readers do not wait for each other, and a cancelled
//!   waiter blocks no later waiter.
//! * A downgrade keeps the hold, even if the reply is lost, and fails for a lost hold. An upgrade
//!   is refused instead of deadlocking.
//! * A fence rejects only stale read and write tokens.
//! * The entry of a dead reader is removed, and an expired session gets no grant.
//! * Lost sessions are reported, and waiters survive a restart.
//! * Reading, writing and downgrading are cancel safe.
//! * Entries of another mode block the lock, foreign data is ignored, and invalid names are
//!   refused.

mod cancel;
mod downgrade;
mod foreign_data;
mod loss;
mod sharing;

use super::table;
use cancel::{
    cancelled_while_waiting, downgrading_dropped_at_every_poll, reading_dropped_at_every_poll,
    timeout_while_waiting, writing_dropped_at_every_poll,
};
use downgrade::{
    a_downgrade_keeps_the_hold, a_downgrade_lets_no_writer_in_between, a_downgrade_of_a_lost_hold,
    a_downgrade_with_a_lost_reply, a_fence_rejects_only_stale_read_and_write_tokens, an_upgrade_is_refused,
};
use foreign_data::{bad_names_are_refused, entries_of_another_mode_are_waited_for, foreign_data_is_ignored};
use loss::{
    a_dead_reader_is_cleaned_up, a_lost_session_is_reported_and_hands_over,
    an_expired_session_is_granted_nothing, waiters_outlive_a_restart,
};
use sharing::{
    a_cancelled_waiter_does_not_block_later_waiters, a_release_wakes_only_the_granted_waiters,
    a_stream_of_readers_does_not_starve_a_writer, first_come_first_served, many_nodes_read_and_write,
    readers_do_not_wait_for_each_other, readers_share_and_writers_are_alone, tries_neither_overtake_nor_wait,
};

table! {
    many_nodes_read_and_write [35]
    readers_share_and_writers_are_alone [35]
    first_come_first_served [8]
    a_stream_of_readers_does_not_starve_a_writer [37]
    tries_neither_overtake_nor_wait [7]
    a_release_wakes_only_the_granted_waiters [36]
    readers_do_not_wait_for_each_other [36]
    a_cancelled_waiter_does_not_block_later_waiters [36]
    a_downgrade_keeps_the_hold [38]
    a_downgrade_lets_no_writer_in_between [38]
    a_downgrade_with_a_lost_reply [38]
    a_downgrade_of_a_lost_hold [38]
    an_upgrade_is_refused [38]
    a_fence_rejects_only_stale_read_and_write_tokens
    a_dead_reader_is_cleaned_up [39]
    an_expired_session_is_granted_nothing [40]
    a_lost_session_is_reported_and_hands_over [16]
    waiters_outlive_a_restart [15]
    cancelled_while_waiting [10]
    timeout_while_waiting [11]
    reading_dropped_at_every_poll [10]
    writing_dropped_at_every_poll [10]
    downgrading_dropped_at_every_poll [10]
    entries_of_another_mode_are_waited_for [13]
    foreign_data_is_ignored [13]
    bad_names_are_refused [26]
}
