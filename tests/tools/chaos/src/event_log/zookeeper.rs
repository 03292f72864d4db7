//! The event log of ZooKeeper: the transaction logs of its servers.
//!
//! # Implementation
//!
//! 1. A server logs a transaction before acknowledging it, so a log may contain one that never
//!    reaches a quorum and is later truncated.
//! 2. A transaction counts once two of the three logs contain it. All earlier transactions in these
//!    logs then count too.
//! 3. A log's vote for a truncated transaction is withdrawn. A restarted server truncates its log
//!    before starting the next file.
//! 4. Within a transaction, creations are handled before deletions, because a mode change replaces
//!    an entry's node in a single transaction.

mod log;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;
use std::time::Duration;

use leasehold_core::backend::{AttemptId, Mode};
use tokio::time::sleep;

use super::{EventLog, ObservedEntry};
use log::{Change, LogReader, Transaction};

/// The delay between reads of the logs.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A majority of three logs.
const QUORUM: u32 = 2;

/// Starts to read the logs in these directories.
pub(crate) fn start(directories: Vec<PathBuf>, event_log: &EventLog) {
    let logs = directories.into_iter().map(LogReader::new).collect();
    let mut reader = Reader {
        logs,
        event_log: event_log.clone(),
        pending: BTreeMap::new(),
        newest: 0,
        nodes: HashMap::new(),
        owners: HashSet::new(),
    };
    event_log.reader(tokio::spawn(async move {
        loop {
            reader.read_logs();
            sleep(POLL_INTERVAL).await;
        }
    }));
}

struct Reader {
    logs: Vec<LogReader>,
    event_log: EventLog,
    /// Transactions not known to be committed, by zxid, with a bit mask of their logs.
    pending: BTreeMap<i64, (u32, Transaction)>,
    /// The newest recorded transaction.
    newest: i64,
    /// The existing entries, by path.
    nodes: HashMap<String, (String, String)>,
    /// The open sessions that have created a node. The expiry of a mere probe does not count.
    owners: HashSet<i64>,
}

impl Reader {
    fn read_logs(&mut self) {
        for number in 0..self.logs.len() {
            let bit = 1 << number;
            let look = self.logs[number].read_new();
            for gone in look.cut_off {
                if let Some((votes, _)) = self.pending.get_mut(&gone) {
                    *votes &= !bit;
                }
            }

            for transaction in look.transactions {
                if transaction.zxid > self.newest {
                    let zxid = transaction.zxid;
                    self.pending.entry(zxid).or_insert((0, transaction)).0 |= bit;
                }
            }
        }

        let committed = self.pending.iter().rev().find(|(_, (votes, _))| votes.count_ones() >= QUORUM);
        let Some((&zxid, &(by, _))) = committed else { return };
        let later = self.pending.split_off(&(zxid + 1));
        for (_, (votes, transaction)) in std::mem::replace(&mut self.pending, later) {
            if votes & by != 0 {
                self.committed(transaction);
            }
        }
        self.newest = zxid;
    }

    fn committed(&mut self, transaction: Transaction) {
        let Transaction { zxid, session, by_client, changes } = transaction;
        for change in &changes {
            if let Change::Created { path, ephemeral: true } = change {
                self.owners.insert(session);
                self.created(path, zxid, session);
            }
        }
        for change in changes {
            match change {
                Change::Created { .. } => {}
                Change::Deleted { path } => self.deleted(&path),
                Change::SessionClosed => {
                    let is_probe = !self.owners.remove(&session);
                    self.event_log.session_ended(&format!("{session:#x}"), by_client || is_probe);
                }
            }
        }
    }

    fn created(&mut self, path: &str, zxid: i64, session: i64) {
        let prefix = format!("/{}/", self.event_log.namespace());
        let Some((lock, name)) = path.strip_prefix('/').and_then(|path| path.rsplit_once('/')) else {
            return;
        };
        let Some(name) = NodeName::read(name).filter(|_| path.starts_with(&prefix)) else { return };
        let lock = lock.to_owned();
        let attempt = name.attempt.to_string();

        if name.origin.is_some() {
            // A mode change. The same transaction deletes the entry's old node.
            self.nodes.retain(|_, known| known.0 != lock || known.1 != attempt);
            self.nodes.insert(path.to_owned(), (lock.clone(), attempt.clone()));
            self.event_log.replaced(&lock, &attempt, path, name.mode);
            return;
        }

        let taken = self.nodes.values().any(|known| known.0 == lock && known.1 == attempt);
        // A second node of the same attempt is a duplicate, and needs its own removal.
        let entry = if taken { format!("{attempt}-{}", name.sequence) } else { attempt };
        self.nodes.insert(path.to_owned(), (lock.clone(), entry.clone()));
        self.event_log.created(ObservedEntry {
            lock,
            entry,
            key: path.to_owned(),
            session: format!("{session:#x}"),
            order: zxid.unsigned_abs(),
            position: u64::from(name.sequence),
            mode: name.mode,
        });
    }

    fn deleted(&mut self, path: &str) {
        if let Some((lock, entry)) = self.nodes.remove(path) {
            self.event_log.removed(&lock, &entry);
        }
    }
}

/// A parsed node name: `<attempt>-<mode>-<sequence>`. After a mode change, the zxid of the entry's
/// first node precedes the sequence.
struct NodeName {
    attempt: AttemptId,
    mode: Mode,
    origin: Option<i64>,
    sequence: u32,
}

impl NodeName {
    fn read(text: &str) -> Option<Self> {
        let parts: Vec<&str> = text.split('-').collect();
        let (attempt, mode, origin, sequence) = match parts[..] {
            [attempt, mode, sequence] => (attempt, mode, None, sequence),
            [attempt, mode, origin, sequence] => {
                (attempt, mode, Some(i64::from_str_radix(origin, 16).ok()?), sequence)
            }
            _ => return None,
        };
        Some(Self {
            attempt: attempt.parse().ok()?,
            mode: mode.parse().ok()?,
            origin,
            sequence: sequence.parse().ok()?,
        })
    }
}
