//! The conformance suite for reconciliation, which checks a session's state against the server.
//!
//! The sessions survive three faults that no notification reports:
//!
//! * The service is restored from a backup, and so forgets its last writes.
//! * Notifications stop permanently, while requests still work.
//! * A reply from the old server arrives after a restore.
//!
//! The cases prove:
//!
//! * A holder is notified if its entry is gone.
//! * An entry without an owner is removed, and its former holder can lock again.
//! * An entry with an owner stays.
//! * A session that missed the event for an entry does not overtake that entry.
//! * A waiter gets the lock as soon as the server's queue allows. Observers also follow the
//!   server's state, as do tasks waiting on registers, barriers and latches.
//!
//! A case runs several *scenarios* concurrently, so that they share a fault and its waiting time.
//! The workspace's tests check the limit of one TTL with a paused clock.

mod helpers;
mod late_replies;
mod lost_notifications;
mod ownership;
mod restored_holds;
mod restored_waits;
mod scenario;
mod skipped_events;
mod slow_enqueue;

use super::table;

table! {
    restored_holds::locks_are_reconciled_after_a_backup_is_restored [77, 78]
    restored_waits::waiters_resync_after_a_backup_is_restored [80, 81]
    lost_notifications::holders_detect_lock_loss_without_notifications [77]
    lost_notifications::waiters_make_progress_without_notifications [80, 81]
    late_replies::clients_recover_from_stale_replies_after_a_restore [77, 80, 81]
    ownership::entries_in_use_are_not_removed_as_orphans [79]
    skipped_events::missed_watch_events_do_not_break_exclusion
}
