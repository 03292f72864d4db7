//! What a session knows of its own attempts.
//!
//! # Implementation
//!
//! A record lives from the first enqueue of an attempt to its withdrawal, and says whether an entry was confirmed or a
//! creation is *in doubt*: sent, and not answered. The client crate does not take a request back when its future is
//! dropped, so doubt is written down **before** a creation is handed to the client, under the attempt table's lock and in one
//! step with it; whoever looks later finds it, however the enqueue ended. The same lock orders
//! enqueues against withdrawals and against the end of the session: after either, no creation is handed over.
//!
//! A creation that was handed over earlier is ahead of anything that this session sends later: the client keeps the order
//! of its requests, also of those that wait for a connection, and fails those that a broken connection left
//! unanswered. What an old connection may still carry is either applied before the session is confirmed on the new one
//! (a server closes its old connection of a session that reconnects to it; a leader takes a follower's requests in
//! order), or refused after, because the session belongs to another server by then (`SessionMovedException`). So
//! `sync` and then a listing shows every creation that can ever be applied.
//!
//! When a session ends, the servers log the paths of all its entries in one record. A server cannot read a record of more than
//! `jute.maxbuffer`, 1 MiB by default, and so does not start again (ZOOKEEPER-4306). So the entries of a session have a budget of [`MAX_PATH_BYTES`]. It is lower than
//! that, since most entries beyond the budget of [`watches`](crate::connection::watches) cost a request each second.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use leasehold_core::sync::Mutex;
use leasehold_core::{AttemptId, BackendError, BackendErrorKind};

use crate::queue::layout::{Directory, NodeName};

/// How many withdrawals are remembered. It bounds the memory, and is far more than there can be enqueues under way
/// whose attempts were withdrawn meanwhile.
const MAX_WITHDRAWALS: usize = 1 << 16;

/// How many bytes the paths of a session's entries have at most, without a chroot.
const MAX_PATH_BYTES: usize = 256 * 1024;

/// How long the name of an entry is at most, with what a path takes beside its characters.
const NAME_BYTES: usize = 72;

/// What is known of an attempt's entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CreateStatus {
    /// A creation was sent and not answered.
    Unknown,
    /// The entry was created.
    Created {
        /// Its node.
        name: NodeName,
        /// Its order.
        order: u64,
    },
}

/// One turn at a time: two enqueues of one attempt must not both create.
pub(crate) type AttemptLock = Arc<tokio::sync::Mutex<()>>;

#[derive(Debug)]
struct AttemptRecord {
    directory: Directory,
    attempt_lock: AttemptLock,
    status: Option<CreateStatus>,
}

#[derive(Debug, Default)]
struct AttemptTableState {
    records: HashMap<AttemptId, AttemptRecord>,
    /// Of the paths of all records.
    bytes: usize,
    withdrawn: HashSet<AttemptId>,
    withdrawn_in_order: VecDeque<AttemptId>,
    closed: bool,
}

impl AttemptRecord {
    fn bytes(&self) -> usize {
        self.directory.path.len() + NAME_BYTES
    }
}

impl AttemptTableState {
    fn insert(&mut self, attempt: AttemptId, record: AttemptRecord) {
        self.bytes += record.bytes();
        if let Some(replaced) = self.records.insert(attempt, record) {
            self.bytes -= replaced.bytes();
        }
    }

    fn remove(&mut self, attempt: AttemptId) {
        if let Some(record) = self.records.remove(&attempt) {
            self.bytes -= record.bytes();
        }
    }

    fn check_may_create(&self, attempt: AttemptId) -> Result<(), BackendError> {
        if self.withdrawn.contains(&attempt) {
            let message = format!("the attempt {attempt} was withdrawn");
            return Err(BackendError::new(BackendErrorKind::Withdrawn, message));
        }
        if self.closed {
            return Err(BackendError::new(BackendErrorKind::SessionLost, "the session has ended"));
        }
        Ok(())
    }
}

/// The attempts of one session.
#[derive(Debug, Default)]
pub(crate) struct AttemptTable {
    state: Mutex<AttemptTableState>,
}

impl AttemptTable {
    /// Opens the record of an attempt.
    pub(crate) fn register(
        &self,
        attempt: AttemptId,
        directory: &Directory,
    ) -> Result<AttemptLock, BackendError> {
        let mut state = self.state.lock();
        state.check_may_create(attempt)?;
        if let Some(record) = state.records.get(&attempt) {
            return Ok(record.attempt_lock.clone());
        }
        let record = AttemptRecord {
            directory: directory.clone(),
            attempt_lock: AttemptLock::default(),
            status: None,
        };
        if state.bytes + record.bytes() > MAX_PATH_BYTES {
            let message = format!(
                "the session has {} entries, and the paths of all entries of a session may have {} KiB; \
                 take further locks in another session, by coordinator.session().connect()",
                state.records.len(),
                MAX_PATH_BYTES / 1024
            );
            return Err(BackendError::new(BackendErrorKind::TooLarge, message));
        }
        let attempt_lock = record.attempt_lock.clone();
        state.insert(attempt, record);
        Ok(attempt_lock)
    }

    pub(crate) fn status(&self, attempt: AttemptId) -> Option<CreateStatus> {
        self.state.lock().records.get(&attempt)?.status
    }

    /// Notes that a creation is in doubt and calls `send`, which hands it to the client.
    pub(crate) fn send_create<T>(
        &self,
        attempt: AttemptId,
        send: impl FnOnce() -> T,
    ) -> Result<T, BackendError> {
        let mut state = self.state.lock();
        state.check_may_create(attempt)?;
        if let Some(record) = state.records.get_mut(&attempt) {
            record.status = Some(CreateStatus::Unknown);
        }
        Ok(send())
    }

    /// Notes that nothing of the attempt exists or is under way.
    pub(crate) fn clear_status(&self, attempt: AttemptId) {
        if let Some(record) = self.state.lock().records.get_mut(&attempt) {
            record.status = None;
        }
    }

    /// Notes where the entry is.
    ///
    /// # Errors
    /// `Withdrawn` if the attempt was withdrawn meanwhile; the withdrawal has removed the entry or is about to.
    pub(crate) fn set_created(&self, name: NodeName, order: u64) -> Result<(), BackendError> {
        let mut state = self.state.lock();
        state.check_may_create(name.attempt)?;
        if let Some(record) = state.records.get_mut(&name.attempt) {
            record.status = Some(CreateStatus::Created { name, order });
        }
        Ok(())
    }

    /// Notes that the entry's node is another now, if the entry is one of this session's and not withdrawn.
    pub(crate) fn set_replaced(&self, name: NodeName, order: u64) {
        let mut state = self.state.lock();
        if let Some(record) = state.records.get_mut(&name.attempt) {
            record.status = Some(CreateStatus::Created { name, order });
        }
    }

    /// Closes the record of an attempt that has no entry and never will.
    pub(crate) fn remove(&self, attempt: AttemptId) {
        self.state.lock().remove(attempt);
    }

    /// Closes the record of an attempt unless there is a trace of an entry.
    pub(crate) fn remove_if_not_created(&self, attempt: AttemptId) {
        let mut state = self.state.lock();
        if state.records.get(&attempt).is_some_and(|record| record.status.is_none()) {
            state.remove(attempt);
        }
    }

    /// Bars an attempt: no creation of it is sent any more.
    pub(crate) fn mark_withdrawn(&self, attempt: AttemptId) {
        let mut state = self.state.lock();
        if state.withdrawn.insert(attempt) {
            state.withdrawn_in_order.push_back(attempt);
            if state.withdrawn_in_order.len() > MAX_WITHDRAWALS
                && let Some(oldest) = state.withdrawn_in_order.pop_front()
            {
                state.withdrawn.remove(&oldest);
            }
        }
    }

    /// Bars all attempts, and answers those that may have an entry, each with its queue's directory.
    pub(crate) fn close(&self) -> Vec<(Directory, AttemptId, CreateStatus)> {
        let mut state = self.state.lock();
        state.closed = true;
        let records = std::mem::take(&mut state.records);
        let traced =
            |(attempt, record): (_, AttemptRecord)| Some((record.directory, attempt, record.status?));
        records.into_iter().filter_map(traced).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::layout::Layout;
    use leasehold_core::{AttemptIds, Mode};

    fn directory() -> Directory {
        Directory { path: "/q".into(), layout: Layout::Native }
    }

    #[test]
    fn status_is_unknown_from_send_until_creation_is_confirmed() {
        let attempts = AttemptTable::default();
        let attempt = AttemptIds::new().unwrap().next();
        attempts.register(attempt, &directory()).unwrap();
        assert_eq!(attempts.status(attempt), None);
        attempts.send_create(attempt, || ()).unwrap();
        assert_eq!(attempts.status(attempt), Some(CreateStatus::Unknown));
        let name = NodeName { attempt, mode: Mode::Exclusive, original_zxid: None, sequence: 7 };
        attempts.set_created(name, 99).unwrap();
        assert_eq!(attempts.status(attempt), Some(CreateStatus::Created { name, order: 99 }));
        assert_eq!(attempts.close().len(), 1);
        assert_eq!(attempts.send_create(attempt, || ()).unwrap_err().kind(), BackendErrorKind::SessionLost);
    }

    #[test]
    fn a_withdrawn_attempt_stays_withdrawn() {
        let attempts = AttemptTable::default();
        let attempt = AttemptIds::new().unwrap().next();
        attempts.register(attempt, &directory()).unwrap();
        attempts.send_create(attempt, || ()).unwrap();
        attempts.mark_withdrawn(attempt);
        let mut sent = false;
        assert_eq!(
            attempts.send_create(attempt, || sent = true).unwrap_err().kind(),
            BackendErrorKind::Withdrawn
        );
        assert!(!sent);
        let name = NodeName { attempt, mode: Mode::Exclusive, original_zxid: None, sequence: 7 };
        assert_eq!(attempts.set_created(name, 1).unwrap_err().kind(), BackendErrorKind::Withdrawn);
        assert_eq!(attempts.status(attempt), Some(CreateStatus::Unknown), "until the withdrawal is through");
        attempts.remove(attempt);
        assert_eq!(attempts.register(attempt, &directory()).unwrap_err().kind(), BackendErrorKind::Withdrawn);
    }

    #[test]
    fn the_memory_of_withdrawals_is_bounded() {
        let (attempts, ids) = (AttemptTable::default(), AttemptIds::new().unwrap());
        for _ in 0..MAX_WITHDRAWALS + 10 {
            attempts.mark_withdrawn(ids.next());
        }
        let state = attempts.state.lock();
        assert_eq!(state.withdrawn.len(), MAX_WITHDRAWALS);
        assert_eq!(state.withdrawn_in_order.len(), MAX_WITHDRAWALS);
    }

    #[test]
    fn path_bytes_are_limited_and_freed_with_their_entries() {
        let (attempts, ids) = (AttemptTable::default(), AttemptIds::new().unwrap());
        let opened: Vec<_> = (0..MAX_PATH_BYTES)
            .map(|_| ids.next())
            .take_while(|id| attempts.register(*id, &directory()).is_ok())
            .collect();
        assert!((3_000..4_000).contains(&opened.len()), "{}", opened.len());
        let error = attempts.register(ids.next(), &directory()).unwrap_err();
        assert_eq!(error.kind(), BackendErrorKind::TooLarge);
        assert!(attempts.register(opened[0], &directory()).is_ok(), "it is there already");
        attempts.remove(opened[0]);
        attempts.register(ids.next(), &directory()).unwrap();
        opened[1..].iter().for_each(|id| attempts.remove(*id));
        assert_eq!(attempts.state.lock().bytes, directory().path.len() + NAME_BYTES);
    }
}
