//! The state of a session's own attempts.
//!
//! # Implementation
//!
//! A record exists from an attempt's first enqueue until its withdrawal. The record says whether
//! the entry was created, or whether the outcome is unknown because no reply has arrived.
//!
//! 1. Dropping a future does not cancel its request in the client. We therefore set the status to
//!    `Unknown` **before** handing the create request to the client or to a
//!    [batch](crate::queue::write_batch). Later readers see the status no matter how the enqueue
//!    ended.
//! 2. The client gets each create request under the table's mutex, which orders it against
//!    withdrawals and the end of the session. No create request is sent after either of those.
//! 3. A create request precedes all of the session's later requests. The client keeps requests in
//!    order, even while disconnected, and fails any unanswered ones when a connection breaks.
//! 4. A request on an old connection can only be accepted before the new connection is confirmed. A
//!    server closes the old connection of a reconnecting session, and a leader processes a
//!    follower's requests in order. After a move to another server, the request is rejected
//!    (`SessionMovedException`).
//! 5. It follows that by the time the leader receives a request from the new connection, it has
//!    accepted every create request that can ever be applied. A listing sent after a
//!    [transaction](crate::client::NoOp) shows them all. A `sync` is not enough, because on
//!    the leader it can overtake a create request forwarded by a follower
//!    (`forward_learner_requests_to_commit_processor_disabled`).
//!
//! **Path budget.** When a session ends, the servers log the paths of all its entries in a single
//! record. If that record exceeds `jute.maxbuffer` (1 MiB by default), a server can't read it back
//! and fails to restart (ZOOKEEPER-4306). To prevent this, a session's entries are limited to
//! [`MAX_PATH_BYTES`]. The limit is far below 1 MiB because a session can also watch only a limited
//! amount of path data (see [`watches`](crate::connection::watches)). Most entries that don't get a
//! watch are [polled](crate::connection::polled_nodes).

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{AttemptId, BackendError, BackendErrorKind};

use crate::layout::{Directory, NodeName};

/// How many withdrawals to remember. This bounds memory use while far exceeding the number of
/// enqueues that could still be pending for withdrawn attempts.
const MAX_WITHDRAWALS: usize = 1 << 16;

/// The maximum total length of a session's entry paths, without the chroot.
const MAX_PATH_BYTES: usize = 256 * 1024;

/// The part of [`MAX_PATH_BYTES`] that is off limits to the kinds that can fill a session, so that
/// there is still room for the other kinds.
pub(crate) const RESERVED_PATH_BYTES: usize = 16 * 1024;

/// The maximum length of an entry's name, plus a slash and the path's 4-byte length prefix. The
/// longest name is that of a request for permits whose mode has changed.
const NAME_BYTES: usize = 91;

/// The known state of an attempt's entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CreateStatus {
    /// A create request may have been sent, but has not been answered.
    Unknown,
    /// The entry was created.
    Created {
        /// The name of the entry's node.
        name: NodeName,
        /// The order in the fencing token.
        order: u64,
    },
}

impl CreateStatus {
    /// Returns the name of the entry's node, if it is known.
    pub(crate) fn name(self) -> Option<NodeName> {
        match self {
            Self::Created { name, .. } => Some(name),
            Self::Unknown => None,
        }
    }
}

/// Serialises the enqueues of an attempt, so they cannot create two entries.
pub(crate) type AttemptLock = Arc<tokio::sync::Mutex<()>>;

struct AttemptRecord {
    directory: Directory,
    attempt_lock: AttemptLock,
    status: Option<CreateStatus>,
}

#[derive(Default)]
struct AttemptTableState {
    records: HashMap<AttemptId, AttemptRecord>,
    /// The total path length of all records.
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
#[derive(Default)]
pub(crate) struct AttemptTable {
    state: Mutex<AttemptTableState>,
}

impl AttemptTable {
    /// Returns `true` if the session has no entries and isn't creating any.
    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().records.is_empty()
    }

    /// Returns the attempt's lock, creating its record if necessary. A new record must leave
    /// `reserved` bytes of the path budget free.
    pub(crate) fn register(
        &self,
        attempt: AttemptId,
        directory: &Directory,
        reserved: usize,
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
        if state.bytes + record.bytes() + reserved > MAX_PATH_BYTES {
            let message = format!(
                "the session has {} entries, and their paths are limited to {} KiB in total; \
                 to take more locks, open another session with coordinator.to_builder().connect()",
                state.records.len(),
                MAX_PATH_BYTES / 1024
            );
            return Err(BackendError::new(BackendErrorKind::SessionFull, message));
        }

        let attempt_lock = record.attempt_lock.clone();
        state.insert(attempt, record);
        Ok(attempt_lock)
    }

    pub(crate) fn status(&self, attempt: AttemptId) -> Option<CreateStatus> {
        self.state.lock().records.get(&attempt)?.status
    }

    /// Sets the status to `Unknown` and calls `send`, which passes the create request to the
    /// client or prepares it for a batch.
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

    /// Calls `send`, which passes a batch of create requests to the client, with a test of whether
    /// an attempt may still be created. The statuses of those attempts must already be `Unknown`.
    pub(crate) fn send_creates<T>(&self, send: impl FnOnce(&dyn Fn(AttemptId) -> bool) -> T) -> T {
        let state = self.state.lock();
        send(&|attempt| state.check_may_create(attempt).is_ok())
    }

    /// Records that the attempt has neither an entry nor a pending create request.
    pub(crate) fn clear_status(&self, attempt: AttemptId) {
        if let Some(record) = self.state.lock().records.get_mut(&attempt) {
            record.status = None;
        }
    }

    /// Records the created entry.
    ///
    /// # Errors
    /// Returns `Withdrawn` if the attempt was withdrawn in the meantime, in which case the
    /// withdrawal deletes the entry.
    pub(crate) fn set_created(&self, name: NodeName, order: u64) -> Result<(), BackendError> {
        let mut state = self.state.lock();
        state.check_may_create(name.attempt)?;

        if let Some(record) = state.records.get_mut(&name.attempt) {
            record.status = Some(CreateStatus::Created { name, order });
        }
        Ok(())
    }

    /// Records the entry's new node, if the attempt still has a record.
    pub(crate) fn set_replaced(&self, name: NodeName, order: u64) {
        let mut state = self.state.lock();
        if let Some(record) = state.records.get_mut(&name.attempt) {
            record.status = Some(CreateStatus::Created { name, order });
        }
    }

    /// Returns `true` if this session has begun to withdraw the attempt.
    pub(crate) fn is_withdrawn(&self, attempt: AttemptId) -> bool {
        self.state.lock().withdrawn.contains(&attempt)
    }

    /// Removes the record. The entry must not exist, now or later.
    pub(crate) fn remove(&self, attempt: AttemptId) {
        self.state.lock().remove(attempt);
    }

    /// Removes the record unless an entry may exist.
    pub(crate) fn remove_if_not_created(&self, attempt: AttemptId) {
        let mut state = self.state.lock();
        if state.records.get(&attempt).is_some_and(|record| record.status.is_none()) {
            state.remove(attempt);
        }
    }

    /// Prevents any more create requests for an attempt.
    pub(crate) fn mark_withdrawn(&self, attempt: AttemptId) {
        let mut state = self.state.lock();
        let is_new = state.withdrawn.insert(attempt);
        if !is_new {
            return;
        }

        state.withdrawn_in_order.push_back(attempt);
        if state.withdrawn_in_order.len() > MAX_WITHDRAWALS {
            let Some(oldest) = state.withdrawn_in_order.pop_front() else { return };
            state.withdrawn.remove(&oldest);
        }
    }

    /// Prevents any more create requests and returns the attempts that may have an entry.
    pub(crate) fn close(&self) -> Vec<(Directory, AttemptId, CreateStatus)> {
        let mut state = self.state.lock();
        state.closed = true;

        let records = std::mem::take(&mut state.records);
        records
            .into_iter()
            .filter_map(|(attempt, record)| Some((record.directory, attempt, record.status?)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::Layout;
    use leasehold_core::backend::{AttemptIds, Mode};

    fn directory() -> Directory {
        Directory { path: "/q".into(), layout: Layout::Native }
    }

    #[test]
    fn status_is_unknown_from_send_until_creation_is_confirmed() {
        let attempts = AttemptTable::default();
        let attempt = AttemptIds::new().unwrap().next();
        attempts.register(attempt, &directory(), 0).unwrap();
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
        attempts.register(attempt, &directory(), 0).unwrap();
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
        assert_eq!(attempts.status(attempt), Some(CreateStatus::Unknown), "the withdrawal is pending");

        attempts.remove(attempt);
        assert_eq!(
            attempts.register(attempt, &directory(), 0).unwrap_err().kind(),
            BackendErrorKind::Withdrawn
        );
    }

    #[test]
    fn the_withdrawal_history_is_bounded() {
        let attempts = AttemptTable::default();
        let ids = AttemptIds::new().unwrap();
        for _ in 0..MAX_WITHDRAWALS + 10 {
            attempts.mark_withdrawn(ids.next());
        }
        let state = attempts.state.lock();
        assert_eq!(state.withdrawn.len(), MAX_WITHDRAWALS);
        assert_eq!(state.withdrawn_in_order.len(), MAX_WITHDRAWALS);
    }

    #[test]
    fn the_path_budget_covers_the_longest_name() {
        let attempt = AttemptIds::new().unwrap().next();
        let mode = Mode::Permits { count: u32::MAX, limit: u32::MAX, marked: true };
        let name = NodeName { attempt, mode, original_zxid: Some(i64::MAX), sequence: i32::MIN };
        assert_eq!(size_of::<i32>() + "/".len() + Layout::Native.format_name(&name).len(), NAME_BYTES);
    }

    #[test]
    fn the_path_budget_is_enforced_and_freed_when_entries_are_removed() {
        let attempts = AttemptTable::default();
        let ids = AttemptIds::new().unwrap();
        let opened: Vec<_> = (0..MAX_PATH_BYTES)
            .map(|_| ids.next())
            .take_while(|id| attempts.register(*id, &directory(), 0).is_ok())
            .collect();
        assert!((2_500..3_000).contains(&opened.len()), "{}", opened.len());

        let error = attempts.register(ids.next(), &directory(), 0).unwrap_err();
        assert_eq!(error.kind(), BackendErrorKind::SessionFull);
        assert!(attempts.register(opened[0], &directory(), 0).is_ok(), "already registered");

        attempts.remove(opened[0]);
        attempts.register(ids.next(), &directory(), 0).unwrap();

        opened[1..].iter().for_each(|id| attempts.remove(*id));
        assert_eq!(attempts.state.lock().bytes, directory().path.len() + NAME_BYTES);
    }
}
