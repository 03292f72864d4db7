//! The conformance suite for the read/write lock.
//!
//! The cases prove:
//!
//! * Readers share the lock and writers are exclusive, across many coordinators.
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
    sharing::writers_stay_exclusive_under_contention [35]
    sharing::read_locks_are_shared_and_write_locks_are_exclusive [35]
    sharing::waiters_acquire_in_fifo_order [8]
    sharing::a_stream_of_readers_does_not_starve_a_writer [37]
    sharing::all_queued_readers_acquire_before_the_next_writer
    sharing::try_read_and_try_write_do_not_jump_the_queue [7]
    sharing::concurrent_try_read_calls_all_succeed
    sharing::a_release_wakes_only_waiters_that_can_acquire [36]
    sharing::readers_do_not_wait_for_each_other [36]
    sharing::a_cancelled_waiter_does_not_block_later_waiters [36]
    downgrade::downgrade_keeps_the_lock_and_admits_waiting_readers [38]
    downgrade::downgrade_does_not_admit_a_waiting_writer [38]
    downgrade::downgrade_succeeds_despite_a_lost_reply [38]
    downgrade::downgrading_a_lost_lock_fails [38]
    downgrade::a_fence_rejects_only_stale_read_and_write_tokens
    loss::a_read_lock_is_freed_after_its_holder_crashes [39]
    loss::a_waiting_reader_requeues_after_its_session_expires [40]
    loss::session_expiry_notifies_the_holder_and_frees_the_lock [16]
    loss::waiters_survive_a_server_restart [15]
    cancel::a_cancelled_waiter_leaves_the_queue [10]
    cancel::a_timed_out_waiter_leaves_the_queue [11]
    cancel::read_can_be_dropped_at_every_poll [10]
    cancel::write_can_be_dropped_at_every_poll [10]
    cancel::downgrade_can_be_dropped_at_every_poll [10]
    foreign_data::an_entry_with_an_incompatible_mode_blocks_later_waiters [13]
    foreign_data::foreign_data_is_ignored [13]
    foreign_data::invalid_names_are_rejected [26]
}
