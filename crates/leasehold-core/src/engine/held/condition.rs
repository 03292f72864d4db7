//! Making the application's own transactions conditional on a hold.

use super::Held;
use crate::contract::contenders::Mode;
use crate::contract::hold_condition::{EtcdCondition, HoldCondition, ZooKeeperCondition};
use crate::error::{Error, ErrorKind};

const OPERATION: &str = "condition";

impl Held {
    /// Returns a condition that you can add to your own etcd transactions so that they only succeed
    /// while you hold this lock.
    ///
    /// Use it to protect keys that are stored in the same etcd cluster as the lock. The condition
    /// becomes false before the next holder gets the lock, so etcd rejects a former holder's
    /// transaction no matter how late it arrives. This method doesn't contact the service.
    ///
    /// Downgrading a write lock also makes its condition false. Call this method again afterwards
    /// to get the condition for the read lock.
    ///
    /// Restoring etcd from a backup brings back the queue entries of everyone who was holding or
    /// waiting for the lock when the backup was taken. The condition for a restored entry is true
    /// again until the owning session expires or removes the entry.
    ///
    /// # Errors
    /// - [`ErrorKind::Lost`] if the lock is no longer held.
    /// - [`ErrorKind::Unsupported`] if the lock isn't stored in etcd, or if this handle
    ///   belongs to a cohort turn, a semaphore permit or a party in a double barrier.
    #[doc(alias = "IsOwner")]
    pub fn etcd_condition(&self) -> Result<EtcdCondition, Error> {
        match self.condition()? {
            Some(HoldCondition::Etcd(condition)) => Ok(condition),
            _ => Err(self.no_condition_error("the lock is not on etcd; use the fencing token")),
        }
    }

    /// Like [`Held::etcd_condition`], but for protecting your own nodes in the lock's ZooKeeper
    /// ensemble.
    ///
    /// # Errors
    /// Returns the same errors as [`Held::etcd_condition`], except that the lock must be stored in
    /// ZooKeeper rather than etcd.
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

        // Check this last, because the backend forgets an entry once its hold has ended.
        if let Some(reason) = state.end_reason() {
            return Err(state.error(OPERATION, reason));
        }
        Ok(condition)
    }

    fn no_condition_error(&self, detail: &'static str) -> Error {
        self.state.add_context(Error::new(ErrorKind::Unsupported, OPERATION, detail))
    }
}
