//! The files of a transaction log (`FileTxnLog`, `SerializeUtils` and `zookeeper.jute`).
//!
//! A file has a 16-byte header, followed by records. A record is an Adler-32 checksum (8 bytes), a
//! length (4 bytes), the transaction, and a `B`. Files are preallocated with zeros.
//!
//! An incomplete record is still being written and is read later, unless a complete record follows.
//! This happens after a full disk: the server writes its buffer again, behind the partial write.

use std::collections::HashSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

const HEADER: u64 = 16;

/// The search distance for the next complete record; larger than a server's buffer.
const BUFFER: usize = 64 << 10;

const CREATE: i32 = 1;
const DELETE: i32 = 2;
const MULTI: i32 = 14;
const CREATE2: i32 = 15;
const CREATE_CONTAINER: i32 = 19;
const DELETE_CONTAINER: i32 = 20;
const ERROR: i32 = -1;
const CLOSE_SESSION: i32 = -11;

/// The parts of a transaction that concern entries and sessions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Transaction {
    pub(super) zxid: i64,
    /// The requesting session.
    pub(super) session: i64,
    /// `true` if a client sent the request. An expired session is closed by a server.
    pub(super) by_client: bool,
    pub(super) changes: Vec<Change>,
}

/// An effect of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    Created { path: String, ephemeral: bool },
    Deleted { path: String },
    SessionClosed,
}

/// A reader that follows a server's log.
#[derive(Debug)]
pub(super) struct LogReader {
    directory: PathBuf,
    /// The number in the current file's name, and the read offset.
    at: Option<(i64, u64)>,
    /// The zxids read from the current file.
    seen: Vec<i64>,
}

/// The changes to a log since the last read.
#[derive(Debug, Default)]
pub(super) struct NewTransactions {
    pub(super) transactions: Vec<Transaction>,
    /// The zxids of truncated transactions.
    pub(super) cut_off: Vec<i64>,
}

impl LogReader {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self { directory, at: None, seen: Vec::new() }
    }

    pub(super) fn read_new(&mut self) -> NewTransactions {
        let mut looked = NewTransactions::default();
        loop {
            // List first: if a newer file exists, the current file is complete.
            let files = self.files();
            self.read_more(&mut looked);
            let next = files.into_iter().find(|number| self.at.is_none_or(|(at, _)| *number > at));
            let Some(next) = next else { return looked };

            if let Some((at, _)) = self.at {
                let mut again =
                    Self { directory: self.directory.clone(), at: Some((at, HEADER)), seen: Vec::new() };
                again.read_more(&mut NewTransactions::default());
                // A set, because a file has tens of thousands of transactions.
                let kept: HashSet<i64> = again.seen.into_iter().collect();
                looked.cut_off.extend(self.seen.iter().filter(|zxid| !kept.contains(zxid)));
            }

            self.at = Some((next, HEADER));
            self.seen = Vec::new();
        }
    }

    /// Returns the sorted file numbers.
    fn files(&self) -> Vec<i64> {
        let names = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let mut numbers: Vec<i64> = names
            .filter_map(|file| i64::from_str_radix(file.file_name().to_str()?.strip_prefix("log.")?, 16).ok())
            .collect();
        numbers.sort_unstable();
        numbers
    }

    fn read_more(&mut self, looked: &mut NewTransactions) {
        let Some((number, offset)) = &mut self.at else { return };
        let Ok(file) = File::open(self.directory.join(format!("log.{number:x}"))) else { return };
        while let Some((bytes, end)) =
            complete_record_at(&file, *offset).or_else(|| next_complete_record(&file, *offset))
        {
            *offset = end;
            if let Some(transaction) = transaction(&bytes) {
                self.seen.push(transaction.zxid);
                looked.transactions.push(transaction);
            }
        }
    }
}

/// Returns the first complete record after a torn record.
fn next_complete_record(file: &File, offset: u64) -> Option<(Vec<u8>, u64)> {
    let mut bytes = vec![0; BUFFER];
    let length = file.read_at(&mut bytes, offset).ok()?;
    // Unwritten space contains only zeros.
    let written = bytes[..length].iter().rposition(|byte| *byte != 0)?;
    (1..written as u64).find_map(|skipped| complete_record_at(file, offset + skipped))
}

/// Returns the transaction at `offset` and its end offset, if the record is complete.
fn complete_record_at(file: &File, offset: u64) -> Option<(Vec<u8>, u64)> {
    let mut head = [0; 12];
    file.read_exact_at(&mut head, offset).ok()?;
    let (checksum, length) = head.split_at(8);
    let checksum = u64::from_be_bytes(checksum.try_into().ok()?);
    let length = u32::from_be_bytes(length.try_into().ok()?);
    let end = offset + 12 + u64::from(length);
    let mut last = [0];
    file.read_exact_at(&mut last, end).ok()?;
    // At a wrong offset, the length is arbitrary. Reject most such offsets before allocating.
    if length == 0 || length > 64 << 20 || last != *b"B" {
        return None;
    }
    let mut bytes = vec![0; length as usize];
    file.read_exact_at(&mut bytes, offset + 12).ok()?;
    (adler32(&bytes) == checksum).then_some((bytes, end + 1))
}

fn adler32(bytes: &[u8]) -> u64 {
    let mut low = 1_u32;
    let mut high = 0_u32;
    for byte in bytes {
        low = (low + u32::from(*byte)) % 65_521;
        high = (high + low) % 65_521;
    }
    u64::from(high << 16 | low)
}

fn transaction(bytes: &[u8]) -> Option<Transaction> {
    let mut rest = Fields(bytes);
    let session = rest.long()?;
    let cxid = rest.int()?;
    let zxid = rest.long()?;
    let _time = rest.long()?;
    let kind = rest.int()?;
    let mut changes = Vec::new();
    change(kind, &mut rest, &mut changes);
    Some(Transaction { zxid, session, by_client: cxid != 0, changes })
}

/// Appends a record's effects to `changes`. Skips unreadable and irrelevant records.
fn change(kind: i32, record: &mut Fields<'_>, changes: &mut Vec<Change>) -> Option<()> {
    match kind {
        CREATE | CREATE2 => {
            let path = record.text()?;
            record.bytes()?;
            for _ in 0..record.int()?.max(0) {
                record.int()?;
                record.text()?;
                record.text()?;
            }
            let ephemeral = record.byte()? != 0;
            changes.push(Change::Created { path, ephemeral });
        }
        CREATE_CONTAINER => changes.push(Change::Created { path: record.text()?, ephemeral: false }),
        DELETE | DELETE_CONTAINER => changes.push(Change::Deleted { path: record.text()? }),
        CLOSE_SESSION => changes.push(Change::SessionClosed),
        MULTI => {
            for _ in 0..record.int()?.max(0) {
                let kind = record.int()?;
                // The log keeps the operations before a failed one, but the server applies none.
                if kind == ERROR {
                    changes.clear();
                    break;
                }
                change(kind, &mut Fields(record.bytes()?), changes);
            }
        }
        _ => {}
    }
    Some(())
}

/// The unread part of a record.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take(1).map(|byte| byte[0])
    }

    fn int(&mut self) -> Option<i32> {
        Some(i32::from_be_bytes(self.take(4)?.try_into().ok()?))
    }

    fn long(&mut self) -> Option<i64> {
        Some(i64::from_be_bytes(self.take(8)?.try_into().ok()?))
    }

    /// A null buffer has the length -1.
    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.int()?.max(0);
        self.take(usize::try_from(length).ok()?)
    }

    fn text(&mut self) -> Option<String> {
        String::from_utf8(self.bytes()?.to_vec()).ok()
    }
}

#[cfg(test)]
mod tests {
    use leasehold_fixtures::servers::{ServerOptions, ZooKeeperServer};
    use zookeeper_client::{Acls, Client, CreateMode};

    use super::*;

    #[tokio::test]
    async fn failed_multi_changes_nothing() {
        let server = ZooKeeperServer::start(ServerOptions::default()).await;
        let client = Client::connect(&server.endpoint()).await.unwrap();
        let options = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
        for (created, changed, succeeds) in [("/failed", "/absent", false), ("/applied", "/applied", true)] {
            let mut multi = client.new_multi_writer();
            multi.add_create(created, b"", &options).unwrap();
            multi.add_set_data(changed, b"", None).unwrap();
            assert_eq!(multi.commit().await.is_ok(), succeeds);
        }
        let log = LogReader::new(server.dir().join("data/version-2")).read_new();
        let changes = log.transactions.into_iter().flat_map(|transaction| transaction.changes);
        let created: Vec<_> = changes.filter(|change| *change != Change::SessionClosed).collect();
        assert_eq!(created, [Change::Created { path: "/applied".into(), ephemeral: true }]);
    }

    /// The library sends such transactions to prove that its server is in contact with a quorum.
    #[tokio::test]
    async fn check_only_multi_is_read_and_changes_nothing() {
        let server = ZooKeeperServer::start(ServerOptions::default()).await;
        let client = Client::connect(&server.endpoint()).await.unwrap();
        let mut reader = LogReader::new(server.dir().join("data/version-2"));
        reader.read_new();

        for (path, version, succeeds) in [("/", -1, true), ("/", 7, false), ("/absent", -1, false)] {
            let mut multi = client.new_multi_writer();
            multi.add_check_version(path, version).unwrap();
            assert_eq!(multi.commit().await.is_ok(), succeeds);
        }
        client.create("/next", b"", &CreateMode::Ephemeral.with_acls(Acls::anyone_all())).await.unwrap();

        let transactions = reader.read_new().transactions;
        let changes: Vec<_> = transactions.into_iter().map(|transaction| transaction.changes).collect();
        let created = Change::Created { path: "/next".into(), ephemeral: true };
        assert_eq!(changes, [vec![], vec![], vec![], vec![created]]);
    }

    fn record(zxid: i64) -> Vec<u8> {
        let fields = [7_i64.to_be_bytes().to_vec(), vec![0; 4], zxid.to_be_bytes().to_vec(), vec![0; 8]];
        let bytes = [fields.concat(), CLOSE_SESSION.to_be_bytes().to_vec()].concat();
        let length = u32::try_from(bytes.len()).unwrap().to_be_bytes();
        [adler32(&bytes).to_be_bytes().to_vec(), length.to_vec(), bytes, b"B".to_vec()].concat()
    }

    #[test]
    fn record_after_a_torn_record_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let mut reader = LogReader::new(directory.path().to_owned());
        let mut written = [vec![0; 16], record(1), record(2)[..20].to_vec()].concat();
        let mut look = |more: &[u8]| {
            written.extend_from_slice(more);
            // Imitate the server's preallocation.
            fs::write(directory.path().join("log.1"), [written.clone(), vec![0; 4096]].concat()).unwrap();
            let transactions = reader.read_new().transactions;
            transactions.iter().map(|transaction| transaction.zxid).collect::<Vec<_>>()
        };
        assert_eq!(look(&[]), [1]);
        assert_eq!(look(&[record(2), record(3)].concat()), [2, 3]);
        assert_eq!(look(&record(4)), [4]);
    }
}
