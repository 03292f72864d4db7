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
mod tries;
mod wakeups;

use cancel::{cancelled_while_waiting, dropped_at_every_poll, nothing_is_left_behind, timeout_while_waiting};
use limits::{
    a_larger_limit_applies_after_the_last_old_holder, a_smaller_limit_applies_from_its_first_request,
    bad_arguments_are_refused, entries_of_another_mode_are_waited_for, foreign_data_is_ignored,
};
use loss::{
    a_dead_holder_returns_its_permits, a_lost_session_returns_its_permits, a_permit_is_never_returned_twice,
    a_waiters_lost_session_is_no_grant, acquired_after_the_server_was_lost, waiters_outlive_a_restart,
};
use order::{
    a_large_request_is_not_overtaken, first_come_first_served, small_requests_do_not_starve_a_large_one,
    tries_neither_overtake_nor_wait,
};
use sharing::{
    mixed_limits_keep_the_smallest, the_limit_is_reached_and_never_exceeded, weighted_permits_keep_the_limit,
};
use tries::concurrent_tries_get_exactly_the_free_permits;
use wakeups::{
    a_cancelled_waiter_does_not_block_later_waiters, a_dead_predecessor_only_delays_the_grant,
    a_frozen_predecessor_keeps_only_its_own_permits, a_release_wakes_two_at_most,
    new_waiters_wake_only_the_first_waiter, one_release_grants_all_that_fit_without_a_write,
    one_release_grants_several_waiters_in_order, the_next_waiter_follows_the_queue_however_a_wait_ends,
};

use super::table;

table! {
    the_limit_is_reached_and_never_exceeded [47]
    weighted_permits_keep_the_limit [47]
    first_come_first_served [8]
    a_large_request_is_not_overtaken [49]
    small_requests_do_not_starve_a_large_one [49]
    tries_neither_overtake_nor_wait [7, 43]
    concurrent_tries_get_exactly_the_free_permits
    a_release_wakes_two_at_most
    new_waiters_wake_only_the_first_waiter
    one_release_grants_several_waiters_in_order
    one_release_grants_all_that_fit_without_a_write
    the_next_waiter_follows_the_queue_however_a_wait_ends [33]
    a_cancelled_waiter_does_not_block_later_waiters [33]
    a_frozen_predecessor_keeps_only_its_own_permits
    a_dead_predecessor_only_delays_the_grant
    a_lost_session_returns_its_permits [41]
    a_dead_holder_returns_its_permits [41]
    a_waiters_lost_session_is_no_grant [3, 40]
    acquired_after_the_server_was_lost [44]
    waiters_outlive_a_restart [44]
    a_permit_is_never_returned_twice [48]
    a_larger_limit_applies_after_the_last_old_holder [42]
    a_smaller_limit_applies_from_its_first_request [42]
    mixed_limits_keep_the_smallest [42]
    bad_arguments_are_refused [26]
    entries_of_another_mode_are_waited_for [13]
    foreign_data_is_ignored [13]
    nothing_is_left_behind [45]
    cancelled_while_waiting [46]
    timeout_while_waiting [46]
    dropped_at_every_poll [46]
}
