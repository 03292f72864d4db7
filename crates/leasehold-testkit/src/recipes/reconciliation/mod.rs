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
    restored_holds::holds_after_a_restore [77, 78]
    restored_waits::waits_after_a_restore [80, 81]
    lost_notifications::holds_without_notifications [77]
    lost_notifications::waits_without_notifications [80, 81]
    late_replies::late_replies_of_the_former_server [77, 80, 81]
    ownership::owned_entries_stay [79]
    skipped_events::grants_after_skipped_events
}
