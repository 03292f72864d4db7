//! The replica of a register's version.
//!
//! # Implementation
//!
//! 1. The replica is only used for waiting. Reads go to the service.
//! 2. The state is a `watch` channel, so a dropped waiter needs no cleanup.
//! 3. The replica may lag behind a waiter's read, so an older version does not count as a change.
//! 4. After a server is restored, versions restart from a lower number and a load returns a lower
//!    revision. Existing waiters then treat any different version as a change.

use tokio::sync::watch;

use super::Replica;
use crate::contract::backend_error::BackendError;

/// A local copy of a register's version, with change notifications.
#[derive(Debug)]
pub struct RegisterReplica(watch::Sender<RegisterReplicaState>);

/// The observed state of a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RegisterState {
    /// The version, or 0 if the register is absent.
    pub version: u64,
    /// The state's revision. All changes up to this revision are included.
    pub revision: u64,
}

#[derive(Debug, Default)]
struct RegisterReplicaState {
    phase: RegisterSyncPhase,
    /// The newest revision from a load, an event or a waiter.
    newest_revision: u64,
    /// How many loads returned a lower revision than one we had already seen.
    restore_count: u64,
}

#[derive(Debug, Default)]
enum RegisterSyncPhase {
    #[default]
    Opening,
    Synced(RegisterState),
    Failed(BackendError),
}

impl Default for RegisterReplica {
    fn default() -> Self {
        Self(watch::Sender::new(RegisterReplicaState::default()))
    }
}

impl RegisterReplica {
    /// Waits until the version differs from `seen`, and returns the new version.
    ///
    /// # Errors
    /// Fails if the session has ended or the service rejected the watch.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind.
    pub async fn changed(&self, seen: u64) -> Result<u64, BackendError> {
        // Otherwise a caller that checks in a loop would starve the watch task.
        tokio::task::coop::consume_budget().await;

        let mut states = self.0.subscribe();
        let mut restores_at_start = 0;
        self.0.send_if_modified(|state| {
            state.newest_revision = state.newest_revision.max(seen);
            restores_at_start = state.restore_count;
            false
        });

        loop {
            {
                let state = states.borrow_and_update();
                match &state.phase {
                    RegisterSyncPhase::Failed(failure) => return Err(failure.duplicate()),
                    RegisterSyncPhase::Synced(RegisterState { version, revision }) => {
                        // The replica may lag: accept only a higher version or a later deletion.
                        let was_deleted_later = *version == 0 && *revision >= seen;
                        let is_newer = *version > seen || was_deleted_later;
                        let was_restored = state.restore_count != restores_at_start;
                        if *version != seen && (is_newer || was_restored) {
                            return Ok(*version);
                        }
                    }
                    RegisterSyncPhase::Opening => {}
                }
            }

            // The sender is in `self`, so the channel cannot close meanwhile.
            let _ = states.changed().await;
        }
    }

    /// Applies an event, unless the replica is newer.
    fn advance(&self, found: RegisterState) {
        self.0.send_if_modified(|state| match &mut state.phase {
            RegisterSyncPhase::Synced(known) if found.revision > known.revision => {
                let differs = known.version != found.version;
                *known = found;
                state.newest_revision = state.newest_revision.max(found.revision);
                differs
            }
            _ => false,
        });
    }
}

impl Replica for RegisterReplica {
    type Snapshot = RegisterState;
    type Change = Vec<RegisterState>;

    fn reset(&self) {
        self.0.send_modify(|state| state.phase = RegisterSyncPhase::Opening);
    }

    fn known_revision(&self) -> u64 {
        self.0.borrow().newest_revision
    }

    fn load(&self, known: u64, snapshot: RegisterState) {
        self.0.send_modify(|state| {
            if snapshot.revision < known {
                state.restore_count += 1;
            }
            state.newest_revision = snapshot.revision;
            state.phase = RegisterSyncPhase::Synced(snapshot);
        });
    }

    fn apply(&self, change: Vec<RegisterState>) {
        change.into_iter().for_each(|found| self.advance(found));
    }

    fn fail(&self, error: &BackendError) {
        self.0.send_modify(|state| state.phase = RegisterSyncPhase::Failed(error.duplicate()));
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::super::tests::poll;
    use super::*;
    use crate::contract::backend_error::BackendErrorKind;
    use std::pin::pin;
    use std::task::Poll;

    fn at(version: u64, revision: u64) -> RegisterState {
        RegisterState { version, revision }
    }

    #[test]
    fn waiter_wakes_on_a_newer_version_or_a_deletion() {
        let register = RegisterReplica::default();
        let mut waiting = pin!(register.changed(5));
        assert!(poll(waiting.as_mut()).is_pending(), "the replica is not loaded");

        register.load(0, at(3, 4));
        assert!(poll(waiting.as_mut()).is_pending(), "the replica is older than version 5");

        register.apply(vec![at(3, 4)]);
        register.load(0, at(0, 4));
        assert!(poll(waiting.as_mut()).is_pending(), "the absence precedes version 5");

        register.apply(vec![at(5, 5)]);
        assert!(poll(waiting.as_mut()).is_pending(), "the version is unchanged");

        register.apply(vec![at(0, 7)]);
        assert_matches!(poll(waiting), Poll::Ready(Ok(0)));

        register.apply(vec![at(9, 9), at(8, 8)]);
        assert_matches!(poll(pin!(register.changed(0))), Poll::Ready(Ok(9)), "8 is older");
    }

    #[test]
    fn waiter_wakes_when_a_server_restore_rolls_back_the_version() {
        let register = RegisterReplica::default();
        register.load(0, at(58, 58));
        let mut waiting = pin!(register.changed(58));
        assert!(poll(waiting.as_mut()).is_pending());

        register.load(register.known_revision(), at(6, 8));
        assert_matches!(poll(waiting), Poll::Ready(Ok(6)), "the version differs");

        let mut waiting = pin!(register.changed(6));
        assert!(poll(waiting.as_mut()).is_pending());
        register.load(register.known_revision(), at(6, 9));
        assert!(poll(waiting).is_pending());
    }

    #[test]
    fn failure_is_returned_to_waiters_until_reset() {
        let register = RegisterReplica::default();
        let mut one = pin!(register.changed(0));
        let mut other = pin!(register.changed(1));
        assert!(poll(one.as_mut()).is_pending() && poll(other.as_mut()).is_pending());

        register.fail(&BackendError::new(BackendErrorKind::PermissionDenied, "no"));
        for waiting in [poll(one), poll(other)] {
            match waiting {
                Poll::Ready(Err(error)) => assert_eq!(error.kind(), BackendErrorKind::PermissionDenied),
                unexpected => panic!("{unexpected:?}"),
            }
        }

        register.reset();
        assert!(poll(pin!(register.changed(0))).is_pending());
    }
}
