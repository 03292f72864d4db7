//! The grant rule for groups and double barriers.

use super::{Decision, GrantRule};
use crate::contract::contenders::{AttemptId, Contenders};

/// The rule that grants every entry.
pub(crate) struct AlwaysGranted;

impl GrantRule for AlwaysGranted {
    fn excludes(&self) -> bool {
        false
    }

    fn decide(&self, queue: &Contenders, me: AttemptId) -> Decision {
        match queue.get(me) {
            Some(_) => Decision::Granted,
            None => Decision::NotQueued,
        }
    }
}
