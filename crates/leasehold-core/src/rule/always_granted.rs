//! The grant rule of groups and double barriers.

use super::{Rule, Verdict};
use crate::contenders::{AttemptId, Contenders};

/// Grants every entry of the queue.
pub(crate) struct Everybody;

impl Rule for Everybody {
    fn verdict(&self, queue: &Contenders, me: AttemptId) -> Verdict {
        match queue.get(me) {
            Some(_) => Verdict::GRANTED,
            None => Verdict::NotQueued,
        }
    }
}
