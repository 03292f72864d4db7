//! A hold as the condition of the application's own transactions.

use super::Held;
use crate::contract::contenders::Mode;
use crate::contract::hold_condition::{EtcdCondition, HoldCondition, ZooKeeperCondition};
use crate::error::{Error, ErrorKind};

const OPERATION: &str = "condition";

impl Held {
    /// Returns a condition for transactions on the application's own keys, in the lock's etcd
    /// cluster. Sends no request.
    ///
    /// The condition is false before the next holder gets the lock. So etcd refuses a former
    /// holder's transaction, however late it arrives. The condition of a write lock is also false
    /// after a downgrade; a later call returns the condition of the read lock.
    ///
    /// A restored backup brings back the entries of its time, also those of waiters. Their
    /// conditions are true until their sessions remove them or expire.
    ///
    /// # Errors
    /// - [`ErrorKind::Lost`] if the hold has ended.
    /// - [`ErrorKind::Unsupported`] on another service, and for a cohort's turn, a permit and a
    ///   party of a double barrier.
    pub fn etcd_condition(&self) -> Result<EtcdCondition, Error> {
        match self.condition()? {
            Some(HoldCondition::Etcd(condition)) => Ok(condition),
            _ => Err(self.no_condition_error("the lock is not on etcd; use the fencing token")),
        }
    }

    /// Works like [`Held::etcd_condition`], for the application's own nodes in the lock's ZooKeeper
    /// ensemble.
    ///
    /// # Errors
    /// As for [`Held::etcd_condition`].
    pub fn zookeeper_condition(&self) -> Result<ZooKeeperCondition, Error> {
        match self.condition()? {
            Some(HoldCondition::ZooKeeper(condition)) => Ok(condition),
            _ => Err(self.no_condition_error("the lock is not on ZooKeeper; use the fencing token")),
        }
    }

    fn condition(&self) -> Result<Option<HoldCondition>, Error> {
        let state = &self.state;
        let entry = self.state.held_entry();
        if state.parent.is_some() {
            return Err(self.no_condition_error("the turns of a cohort share an entry; use a mutex"));
        }
        if matches!(entry.mode, Mode::Permits { .. }) {
            let detail = "a permit's entry changes while it is held; use a mutex";
            return Err(self.no_condition_error(detail));
        }

        let condition = match state.session.upgrade() {
            Some(live) => live.session.hold_condition(&entry),
            None => None,
        };

        // Checked last, because the backend forgets the entry of an ended hold.
        if let Some(reason) = state.end_reason() {
            return Err(state.error(OPERATION, reason));
        }
        Ok(condition)
    }

    fn no_condition_error(&self, detail: &'static str) -> Error {
        self.state.add_context(Error::new(ErrorKind::Unsupported, OPERATION, detail))
    }
}
