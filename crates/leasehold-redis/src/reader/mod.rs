//! A read-only connection. It uses plain commands, because a read-only user cannot run scripts.
//!
//! An entry is included under the same conditions as in `list` of `prelude.lua`. The index, the
//! headers and the sessions are read one after the other, so an entry that disappears in between is
//! left out.

mod fingerprints;
mod read_batch;

use leasehold_core::backend::read_only::Reader;
use leasehold_core::backend::{
    BackendError, BatchAnswer, BatchRead, Entry, Fingerprint, Followed, KeyKind, KeyPage, KeyPath,
    ReportRegisters, Session, SessionOptions, VersionedValue, async_trait, collect_yielding,
    poll_changed_registers, scan_registers,
};
use redis::cmd;

use self::fingerprints::VerifiedFingerprints;
use crate::connection::Connection;
use crate::connection::dialer::Dialer;
use crate::error::corrupt;
use crate::queue::codec;
use crate::queue::keys::Keyspace;
use crate::register;
use crate::stamps::RedisStamps;

/// The number of index members per request.
const PAGE_SIZE: usize = 250;

/// The number of entries per request that returns values.
const VALUES_PAGE_SIZE: usize = 64;

type Values = Vec<Option<Vec<u8>>>;

pub(crate) struct RedisReader {
    connection: Connection,
    keyspace: Keyspace,
    verified: VerifiedFingerprints,
}

/// An entry without its value.
struct Header {
    queue: String,
    owner: String,
    entry: Entry,
}

impl Header {
    /// Returns `None` unless `header` belongs to `member` of the index.
    fn parse(member: &str, header: &[u8]) -> Option<Self> {
        let fields: Vec<_> = std::str::from_utf8(header).ok()?.split(' ').collect();
        let [order, version, owner, mode, queue] = fields[..] else { return None };
        let attempt = member.strip_prefix(&format!("{queue}/{order}/"))?;

        let row = [attempt, order, version, mode, ""].map(Vec::from);
        let entry = codec::parse_entries(&row)?.pop()?;
        Some(Self { queue: queue.into(), owner: owner.into(), entry })
    }
}

impl RedisReader {
    pub(crate) async fn connect(dialer: Dialer, options: &SessionOptions) -> Result<Self, BackendError> {
        let SessionOptions { ref namespace, connect_timeout, request_timeout, .. } = *options;
        let keyspace = Keyspace::new(namespace, dialer.config().database_number(), "");
        let connection = Connection::new(dialer, namespace, connect_timeout, request_timeout).read_only(true);

        connection.check_server().await?;
        Ok(Self { connection, keyspace, verified: VerifiedFingerprints::default() })
    }

    fn key(&self, name: &str) -> String {
        format!("{}:{name}", self.keyspace.key_prefix())
    }

    /// Lists the members of a sorted set that follow `after`, up to the last one that starts with
    /// `prefix`.
    async fn members(
        &self,
        what: &str,
        set: &str,
        prefix: &str,
        after: &[u8],
        limit: usize,
    ) -> Result<Vec<Vec<u8>>, BackendError> {
        let min = [b"(", after].concat();
        let max = format!("({prefix}\x7f");

        let mut command = cmd("ZRANGEBYLEX");
        command.arg(self.key(set)).arg(min).arg(max);
        self.connection.read(what, command.arg("LIMIT").arg(0).arg(limit)).await
    }

    /// Lists the entries of live sessions whose index members start with `prefix`.
    async fn headers(&self, what: &str, prefix: &str) -> Result<Vec<Header>, BackendError> {
        let mut found = Vec::new();
        let mut after = Vec::from(prefix);
        loop {
            let page = self.members(what, "index", prefix, &after, PAGE_SIZE).await?;
            let Some(last) = page.last() else { return Ok(found) };

            let headers = self.live_headers(what, &page).await?;
            found.extend(headers);

            if page.len() < PAGE_SIZE {
                return Ok(found);
            }
            after.clone_from(last);
        }
    }

    /// Reads the headers for the given index members, except for those of ended sessions.
    async fn live_headers(&self, what: &str, members: &[Vec<u8>]) -> Result<Vec<Header>, BackendError> {
        if members.is_empty() {
            return Ok(Vec::new());
        }

        let headers = self.read_headers(what, members).await?;
        let sessions = self.read_sessions(what, &headers).await?;
        let pairs = headers.into_iter().zip(sessions);
        Ok(pairs.filter(|(_, session)| session.is_some()).map(|(header, _)| header).collect())
    }

    /// Reads the headers for the given index members.
    async fn read_headers(&self, what: &str, members: &[Vec<u8>]) -> Result<Vec<Header>, BackendError> {
        let members: Vec<_> = members.iter().map(|member| String::from_utf8_lossy(member)).collect();
        let attempts: Vec<_> = members.iter().filter_map(|member| member.rsplit('/').next()).collect();
        let stored: Values =
            self.connection.read(what, cmd("HMGET").arg(self.key("entries")).arg(attempts)).await?;

        let pairs = members.iter().zip(stored);
        Ok(pairs.filter_map(|(member, header)| Header::parse(member, &header?)).collect())
    }

    /// Reads the session key of each header's owner. The key is missing if the session has ended.
    async fn read_sessions(&self, what: &str, headers: &[Header]) -> Result<Values, BackendError> {
        if headers.is_empty() {
            return Ok(Vec::new());
        }

        let keys: Vec<_> =
            headers.iter().map(|header| self.key(&format!("session:{}", header.owner))).collect();
        self.connection.read(what, cmd("MGET").arg(keys)).await
    }

    /// Returns each entry that still exists, along with the name of its queue.
    async fn with_values<'a>(
        &self,
        what: &str,
        headers: &'a [Header],
    ) -> Result<Vec<(&'a str, Entry)>, BackendError> {
        let mut entries = Vec::new();
        for page in headers.chunks(VALUES_PAGE_SIZE) {
            // A value can be newer than its version, which merely makes an observer read the entry
            // again.
            let fields: Vec<_> = page
                .iter()
                .flat_map(|header| ["", "="].map(|mark| format!("{mark}{}", header.entry.attempt)))
                .collect();
            let read: Values =
                self.connection.read(what, cmd("HMGET").arg(self.key("entries")).arg(fields)).await?;

            for (header, pair) in page.iter().zip(read.chunks(2)) {
                let [Some(_stored_header), value] = pair else { continue };
                let value = value.clone().unwrap_or_default().into();
                entries.push((header.queue.as_str(), Entry { value, ..header.entry.clone() }));
            }
        }
        Ok(entries)
    }

    /// Returns the prefix of a queue's members in the index.
    fn member_prefix(&self, queue: &KeyPath) -> String {
        format!("{}/", self.keyspace.name(queue))
    }
}

#[async_trait]
impl Reader for RedisReader {
    async fn queues(&self, kind: KeyKind, prefix: &str) -> Result<Vec<KeyPath>, BackendError> {
        let headers = self.headers("listing queues", &format!("{}/{prefix}", kind.segment())).await?;
        let paths = headers.into_iter().filter_map(|header| self.keyspace.parse_queue(&header.queue));
        Ok(collect_yielding(paths).await)
    }

    async fn entries(&self, queue: &KeyPath) -> Result<Vec<Entry>, BackendError> {
        const WHAT: &str = "listing entries";
        let headers = self.headers(WHAT, &self.member_prefix(queue)).await?;
        let entries = self.with_values(WHAT, &headers).await?;
        Ok(entries.into_iter().map(|(_, entry)| entry).collect())
    }

    async fn read(&self, register: &KeyPath) -> Result<Option<VersionedValue>, BackendError> {
        const WHAT: &str = "reading a register";
        let key = self.keyspace.register_key(self.keyspace.name(register));
        let fields = self.connection.read_hash_fields(WHAT, &key, &["version", "value"]).await?;

        let [version, value] = <[_; 2]>::try_from(fields).map_err(|_| corrupt(WHAT))?;
        register::parse(WHAT, &key, version, value)
    }

    async fn read_batch(&self, reads: &[BatchRead]) -> Result<Vec<Option<BatchAnswer>>, BackendError> {
        self.answer_batch(reads).await
    }

    async fn register_matches(&self, register: &KeyPath, seen: &Fingerprint) -> Result<bool, BackendError> {
        self.compare_register(register, seen).await
    }

    async fn registers(
        &self,
        kind: KeyKind,
        prefix: &str,
        after: &str,
        count: usize,
    ) -> Result<Vec<KeyPath>, BackendError> {
        let of_kind = &format!("{}/", kind.segment());
        let within = &format!("{of_kind}{prefix}");

        let read_keys = |page: KeyPage| async move {
            let after = [of_kind.as_bytes(), &page.after].concat();
            let members = self.members("listing registers", "registers", within, &after, page.limit).await?;
            let keys = members.iter().filter_map(|member| member.strip_prefix(of_kind.as_bytes()));
            Ok(keys.map(<[u8]>::to_vec).collect())
        };

        scan_registers(self.keyspace.namespace(), kind, prefix, after, count, read_keys).await
    }

    async fn follow_registers(
        &self,
        session: &dyn Session,
        followed: Followed<'_>,
        report: ReportRegisters<'_>,
    ) -> Result<(), BackendError> {
        let stamps = RedisStamps { connection: &self.connection, keyspace: &self.keyspace };
        poll_changed_registers(&stamps, session, followed, report).await
    }
}
