//! The conformance suite for the semaphore.
//!
//! The cases prove:
//!
//! * The limit is reached but never exceeded, even with weighted permits.
//! * Grants follow FIFO order, so large requests are not starved. `try_acquire` neither overtakes
//!   nor deadlocks. Concurrent calls get all the free permits.
//! * The number of wake-ups is proportional to the number of grants.
//! * A release admits all waiters that fit, without a write in between. None of them has to wait
//!   for another contender to act.
//! * A cancelled waiter doesn't block those behind it, even in the middle of the queue.
//! * A lost session returns its permits and isn't granted any more. No permit is returned twice.
//! * Permits can be acquired after an outage or a restart.
//! * Cancelled and timed-out acquisitions leave no entries.
//! * With different limits, the smallest applies. Invalid arguments are errors.
//! * Entries with another mode delay later waiters. Foreign data is ignored.

mod cancel;
mod limits;
mod loss;
mod order;
mod sharing;
mod try_acquire;
mod wakeups;

use cancel::{
    a_cancelled_waiter_leaves_the_queue, a_timed_out_waiter_leaves_the_queue,
    acquire_can_be_dropped_at_every_poll, timeouts_and_cancellations_leave_no_entries,
};
use limits::{
    a_lowered_limit_applies_as_soon_as_it_is_requested, a_raised_limit_applies_once_old_holders_release,
    an_entry_with_an_incompatible_mode_blocks_later_waiters, foreign_data_is_ignored,
    invalid_arguments_are_rejected,
};
use loss::{
    a_lost_session_returns_its_permits, a_permit_is_never_returned_twice,
    a_waiter_requeues_after_its_session_expires, permits_are_freed_after_their_holder_crashes,
    permits_can_be_acquired_after_a_long_outage, waiters_survive_a_server_restart,
};
use order::{
    a_large_request_is_not_overtaken, small_requests_do_not_starve_a_large_one,
    try_acquire_returns_busy_when_permits_run_out, waiters_acquire_in_fifo_order,
};
use sharing::{
    the_limit_is_reached_and_never_exceeded, the_smallest_limit_applies_when_holders_disagree,
    weighted_permits_never_exceed_the_limit,
};
use try_acquire::concurrent_try_acquire_calls_take_exactly_the_available_permits;
use wakeups::{
    a_cancelled_waiter_does_not_block_later_waiters, a_crashed_waiter_blocks_the_queue_only_until_it_expires,
    a_frozen_waiter_ties_up_only_its_own_permits, a_release_wakes_at_most_two_waiters,
    cancelled_or_evicted_waiters_do_not_stall_other_local_waiters, new_waiters_wake_only_the_first_waiter,
    one_release_admits_all_eligible_waiters_without_extra_writes,
    one_release_admits_several_waiters_in_order,
};

use super::table;

table! {
    the_limit_is_reached_and_never_exceeded [47]
    weighted_permits_never_exceed_the_limit [47]
    waiters_acquire_in_fifo_order [8]
    a_large_request_is_not_overtaken [49]
    small_requests_do_not_starve_a_large_one [49]
    try_acquire_returns_busy_when_permits_run_out [7, 43]
    concurrent_try_acquire_calls_take_exactly_the_available_permits
    a_release_wakes_at_most_two_waiters
    new_waiters_wake_only_the_first_waiter
    one_release_admits_several_waiters_in_order
    one_release_admits_all_eligible_waiters_without_extra_writes
    cancelled_or_evicted_waiters_do_not_stall_other_local_waiters [33]
    a_cancelled_waiter_does_not_block_later_waiters [33]
    a_frozen_waiter_ties_up_only_its_own_permits
    a_crashed_waiter_blocks_the_queue_only_until_it_expires
    a_lost_session_returns_its_permits [41]
    permits_are_freed_after_their_holder_crashes [41]
    a_waiter_requeues_after_its_session_expires [3, 40]
    permits_can_be_acquired_after_a_long_outage [44]
    waiters_survive_a_server_restart [44]
    a_permit_is_never_returned_twice [48]
    a_raised_limit_applies_once_old_holders_release [42]
    a_lowered_limit_applies_as_soon_as_it_is_requested [42]
    the_smallest_limit_applies_when_holders_disagree [42]
    invalid_arguments_are_rejected [26]
    an_entry_with_an_incompatible_mode_blocks_later_waiters [13]
    foreign_data_is_ignored [13]
    timeouts_and_cancellations_leave_no_entries [45]
    a_cancelled_waiter_leaves_the_queue [46]
    a_timed_out_waiter_leaves_the_queue [46]
    acquire_can_be_dropped_at_every_poll [46]
}
