//! The conformance suite for the read/write lock.
//!
//! The cases prove:
//!
//! * Readers share the lock and writers are exclusive, across many nodes.
//! * Grants follow FIFO order, so writers are not starved. `try_read` and `try_write` neither
//!   overtake nor wait. Concurrent calls to `try_read` all succeed.
//! * A release only wakes the waiters that get the lock. Readers do not wait for each other, and a
//!   cancelled waiter doesn't block those behind it.
//! * Readers that queue behind one writer are granted together, even if there are more than 128.
//! * A downgrade keeps the hold, even if the reply is lost, and fails for a lost hold.
//! * A fence rejects only stale read and write tokens.
//! * A dead reader's entry is removed, and an expired session is never granted the lock.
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

table! {
    sharing::many_nodes_read_and_write [35]
    sharing::readers_share_and_writers_are_alone [35]
    sharing::first_come_first_served [8]
    sharing::a_stream_of_readers_does_not_starve_a_writer [37]
    sharing::a_backlog_of_readers_is_granted_before_the_next_writer
    sharing::tries_neither_overtake_nor_wait [7]
    sharing::concurrent_tries_to_read_all_succeed
    sharing::a_release_wakes_only_the_granted_waiters [36]
    sharing::readers_do_not_wait_for_each_other [36]
    sharing::a_cancelled_waiter_does_not_block_later_waiters [36]
    downgrade::a_downgrade_keeps_the_hold [38]
    downgrade::a_downgrade_lets_no_writer_in_between [38]
    downgrade::a_downgrade_with_a_lost_reply [38]
    downgrade::a_downgrade_of_a_lost_hold [38]
    downgrade::a_fence_rejects_only_stale_read_and_write_tokens
    loss::a_dead_reader_is_cleaned_up [39]
    loss::an_expired_session_is_granted_nothing [40]
    loss::a_lost_session_is_reported_and_hands_over [16]
    loss::waiters_outlive_a_restart [15]
    cancel::cancelled_while_waiting [10]
    cancel::timeout_while_waiting [11]
    cancel::reading_dropped_at_every_poll [10]
    cancel::writing_dropped_at_every_poll [10]
    cancel::downgrading_dropped_at_every_poll [10]
    foreign_data::entries_of_another_mode_are_waited_for [13]
    foreign_data::foreign_data_is_ignored [13]
    foreign_data::bad_names_are_refused [26]
}
