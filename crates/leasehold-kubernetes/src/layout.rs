//! The stored format: names, labels and annotations.
//!
//! Each Lease stores its [`Record`] as JSON in an annotation, with a checksum that covers the
//! Lease's name too. Editing or copying a Lease by hand can therefore destroy a record, but cannot
//! change an order or a TTL. Labels are used to filter listings, and `spec` is purely
//! informational.

use std::collections::BTreeSet;
use std::time::SystemTime;

use leasehold_core::backend::{AttemptId, KeyKind, KeyPath, Namespace, random_id};
use leasehold_core::config::HolderInfo;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::Result;
use crate::lease::{Lease, Metadata, Object, Record};

/// The version of the stored data.
pub(crate) const FORMAT: u32 = 2;

const NAME_PREFIX: &str = "leasehold-";
const SESSION_PREFIX: &str = "leasehold-session-";
const MAX_READABLE_CHARS: usize = 60;
const RANK_DIGITS: usize = 8;
const WAITING: &str = "waiting: ";

// The labels.
const SCOPE: &str = "leasehold/scope";
const KIND: &str = "leasehold/kind";
const SESSION: &str = "leasehold/session";
/// The hash of an entry's queue, or of a register's directory.
const PARENT: &str = "leasehold/parent";
/// For hashed kinds, the hash that starts the last path segment, as a decimal number.
const RANK: &str = "leasehold/rank";
/// `true` if a register has no staged write, and its version is its revision.
const PLAIN: &str = "leasehold/plain";

pub(crate) const SELECT_FOREIGN: &str = "!leasehold/scope";

// The annotations.
const RECORD: &str = "leasehold/record";
const CHECKSUM: &str = "leasehold/checksum";
/// A random id that forces a new revision, which a write that changes nothing would not get.
const WRITE: &str = "leasehold/write";

/// How `kubectl` shows an entry in its `HOLDER` column.
#[derive(Clone, Copy)]
pub(crate) enum ShownAs {
    /// Only the holder's name.
    Holder,
    /// The name, prefixed with [`WAITING`].
    Waiter,
}

fn hash(parts: &[&str]) -> String {
    let digest = Sha256::digest(parts.join("\0"));
    let first_bytes = &digest[..size_of::<u128>()];
    let number = first_bytes.iter().fold(0, |number, byte| number << 8 | u128::from(*byte));
    format!("{number:032x}")
}

/// Returns as much of a path's kind and name as a Lease name can represent.
fn readable(path: &str) -> String {
    let slash_before_kind = path.rmatch_indices('/').nth(1);
    let start = slash_before_kind.map_or(0, |(index, _)| index);
    let text = percent_encoding::percent_decode_str(&path[start..]).decode_utf8_lossy().to_ascii_lowercase();

    let words: Vec<_> =
        text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty()).collect();
    words.join("-").chars().take(MAX_READABLE_CHARS).collect()
}

pub(crate) fn entry_name(queue: &KeyPath, attempt: AttemptId) -> String {
    format!("{NAME_PREFIX}{}-{}", readable(queue.as_str()), hash(&[queue.as_str(), &attempt.to_string()]))
}

/// Returns the name of a register. The names of a hashed kind are sorted by their [`rank`].
pub(crate) fn register_name(register: &KeyPath) -> String {
    name_of_register(register.as_str())
}

fn name_of_register(path: &str) -> String {
    format!("{NAME_PREFIX}{}-{}", readable(path), hash(&[path]))
}

/// Returns the number in the first eight hexadecimal digits. Missing digits count as zeros.
pub(crate) fn rank(segment: &[u8]) -> i64 {
    let digit = |byte: &u8| match byte {
        b'0'..=b'9' | b'a'..=b'f' => char::from(*byte).to_digit(16),
        _ => None,
    };

    let digits = segment.iter().map_while(digit).chain([0; RANK_DIGITS]).take(RANK_DIGITS);
    digits.fold(0, |rank, digit| rank << 4 | i64::from(digit))
}

/// The format of a session's Leases.
#[derive(Debug)]
pub(crate) struct Layout {
    pub(crate) namespace: Namespace,
    /// The name of the session's Lease.
    pub(crate) session: String,
    /// Includes the format version, so that a session never mistakes Leases in another format for
    /// damaged ones.
    scope: String,
    holder: String,
}

impl Layout {
    pub(crate) fn new(namespace: &Namespace, session_id: &str) -> Self {
        let HolderInfo { host, pid, .. } = HolderInfo::this_process();
        Self {
            namespace: namespace.clone(),
            session: format!("{SESSION_PREFIX}{session_id}"),
            scope: hash(&[namespace.as_str(), &FORMAT.to_string()]),
            holder: format!("{host} (pid {pid})"),
        }
    }

    pub(crate) fn select_all(&self) -> String {
        format!("{SCOPE}={}", self.scope)
    }

    pub(crate) fn select_all_but_registers(&self) -> String {
        format!("{},{KIND}!=register", self.select_all())
    }

    pub(crate) fn select_kind(&self, kind: &str) -> String {
        format!("{},{KIND}={kind}", self.select_all())
    }

    pub(crate) fn select_owned(&self) -> String {
        format!("{SESSION}={}", self.session)
    }

    pub(crate) fn select_queue(&self, queue: &KeyPath) -> String {
        format!("{},{PARENT}={}", self.select_all(), hash(&[queue.as_str()]))
    }

    /// Selects the Leases of several queues.
    pub(crate) fn select_queues(&self, queues: &[&KeyPath]) -> String {
        if let [queue] = queues {
            return self.select_queue(queue);
        }

        let hashes: Vec<_> = queues.iter().map(|queue| hash(&[queue.as_str()])).collect();
        format!("{},{PARENT} in ({})", self.select_all(), hashes.join(","))
    }

    /// Selects several registers of hashed kinds, and the rare others with the same [`rank`].
    pub(crate) fn select_hashed_registers(&self, registers: &[&KeyPath]) -> String {
        let mut directories = BTreeSet::new();
        let mut ranks = BTreeSet::new();
        for register in registers {
            let (directory, segment) = register.as_str().rsplit_once('/').unwrap_or_default();
            directories.insert(hash(&[directory]));
            ranks.insert(rank(segment.as_bytes()).to_string());
        }

        let directories = Vec::from_iter(directories).join(",");
        let ranks = Vec::from_iter(ranks).join(",");
        format!("{},{PARENT} in ({directories}),{RANK} in ({ranks})", self.select_all())
    }

    pub(crate) fn select_registers(&self, kind: KeyKind, min_rank: i64) -> String {
        let directory = hash(&[KeyPath::prefix(&self.namespace, kind).trim_end_matches('/')]);
        match min_rank {
            0 => format!("{PARENT}={directory}"),
            _ => format!("{PARENT}={directory},{RANK}>{}", min_rank - 1),
        }
    }

    fn labels(&self, record: &Record) -> Vec<(&'static str, String)> {
        let in_queue = |path: &str, session: &str| vec![(PARENT, hash(&[path])), (SESSION, session.into())];
        let (kind, mut labels) = match record {
            Record::Session { .. } => ("session", Vec::new()),
            Record::Entry(entry) => ("entry", in_queue(&entry.path, &entry.session)),
            Record::Tombstone { path, session, .. } => ("tombstone", in_queue(path, session)),
            Record::Register(register) => {
                let (directory, segment) = register.path.rsplit_once('/').unwrap_or_default();
                let is_plain = register.version.is_none() && register.staged.is_none();
                let rank = rank(segment.as_bytes()).to_string();
                ("register", vec![(PARENT, hash(&[directory])), (RANK, rank), (PLAIN, is_plain.to_string())])
            }
        };

        labels.extend([(SCOPE, self.scope.clone()), (KIND, kind.into())]);
        labels
    }

    /// Returns the body of a create request, which also works as a merge patch.
    pub(crate) fn encode(&self, name: &str, record: &Record) -> Result<Value> {
        let text = json!(record).to_string();
        let mut lease = json!({"metadata": {
            "name": name,
            "labels": Value::from_iter(self.labels(record)),
            "annotations": {CHECKSUM: hash(&[name, &text]), RECORD: text, WRITE: random_id()?},
        }});

        match record {
            Record::Session { ttl_ms, .. } => {
                // The server requires six decimal places.
                let now = humantime::format_rfc3339_micros(SystemTime::now().max(SystemTime::UNIX_EPOCH));
                lease["spec"] = json!({
                    "holderIdentity": self.holder,
                    "leaseDurationSeconds": ttl_ms.div_ceil(1000),
                    "renewTime": now.to_string(),
                });
            }
            Record::Tombstone { .. } => lease["spec"] = json!({"holderIdentity": null}),
            Record::Entry(_) | Record::Register(_) => {}
        }

        Ok(lease)
    }

    /// Encodes an entry of this session, with the text for the `HOLDER` column in `kubectl`.
    pub(crate) fn encode_own(&self, name: &str, record: &Record, shown_as: ShownAs) -> Result<Value> {
        let mut lease = self.encode(name, record)?;
        let prefix = match shown_as {
            ShownAs::Holder => "",
            ShownAs::Waiter => WAITING,
        };
        lease["spec"]["holderIdentity"] = [prefix, &self.holder].concat().into();
        Ok(lease)
    }

    /// Returns a JSON patch that overwrites a plain register, and fails on any other Lease.
    pub(crate) fn encode_overwrite(
        &self,
        name: &str,
        record: &Record,
        if_version: Option<u64>,
    ) -> Result<Value> {
        let pointer = |map: &str, key: &str| format!("/metadata/{map}/{}", key.replace('/', "~1"));
        let test = |path: String, value: String| json!({"op": "test", "path": path, "value": value});

        let mut steps = vec![test(pointer("labels", PLAIN), "true".into())];
        if let Some(version) = if_version {
            steps.push(test("/metadata/resourceVersion".into(), version.to_string()));
        }

        let lease = self.encode(name, record)?;
        let labels = self.labels(record).into_iter().map(|(key, _)| pointer("labels", key));
        let annotations = [RECORD, CHECKSUM, WRITE].map(|key| pointer("annotations", key));
        for path in labels.chain(annotations) {
            steps.push(json!({"op": "add", "value": lease.pointer(&path), "path": path}));
        }
        Ok(steps.into())
    }

    pub(crate) fn decode(&self, Object { mut metadata, spec, .. }: Object) -> Result<Lease> {
        let is_deleted = metadata.deletion_timestamp.is_some();
        let record = if is_deleted { None } else { self.intact_record(&metadata) };

        let is_ours =
            |owner: &String| owner.starts_with(SESSION_PREFIX) && metadata.name.starts_with(NAME_PREFIX);
        let owner = match &record {
            Some(Record::Session { .. } | Record::Register(_)) => None,
            // A damaged session has ended, and is removed like its entries.
            None if metadata.labels.get(KIND).is_some_and(|kind| kind == "session") => {
                Some(metadata.name.clone())
            }
            _ => metadata.labels.remove(SESSION),
        };

        Ok(Lease {
            revision: metadata.revision()?,
            written_at: metadata.written_at(),
            is_edited: metadata.is_edited(),
            owner: owner.filter(is_ours),
            name: metadata.name,
            uid: metadata.uid,
            record,
            is_deleted,
            is_shown_waiting: spec.holder_identity.starts_with(WAITING),
        })
    }

    /// Returns the record of a Lease, unless it is missing or damaged.
    fn intact_record(&self, metadata: &Metadata) -> Option<Record> {
        let text = metadata.annotations.get(RECORD)?;
        let checksum = metadata.annotations.get(CHECKSUM)?;
        if *checksum != hash(&[&metadata.name, text]) {
            return None;
        }

        let record = serde_json::from_str(text).ok()?;
        if let Record::Entry(entry) = &record
            && let Some(stamp) = &entry.stamp
            && stamp.uid != metadata.uid
        {
            return None;
        }

        let is_valid = match &record {
            Record::Register(_) => true,
            // A read by name must agree with the listings.
            _ => self.labels(&record).iter().all(|(key, value)| metadata.labels.get(*key) == Some(value)),
        };
        if is_valid { Some(record) } else { None }
    }

    /// Returns the path of the register that a Lease stores. This works even if the record is
    /// damaged, as long as it is still JSON and names the right path.
    pub(crate) fn register_path(metadata: &Metadata) -> Option<String> {
        #[derive(Deserialize)]
        struct Named {
            path: String,
        }
        #[derive(Deserialize)]
        struct Stored {
            register: Named,
        }

        if metadata.labels.get(KIND)? != "register" {
            return None;
        }
        let Stored { register: Named { path } } =
            serde_json::from_str(metadata.annotations.get(RECORD)?).ok()?;
        if name_of_register(&path) == metadata.name { Some(path) } else { None }
    }

    pub(crate) fn decode_all(&self, objects: impl IntoIterator<Item = Object>) -> Result<Vec<Lease>> {
        objects.into_iter().map(|object| self.decode(object)).collect()
    }
}

#[cfg(test)]
#[path = "stored_format_tests.rs"]
mod stored_format_tests;

#[cfg(test)]
mod tests {
    use super::*;

    /// Every future format must be able to find the format version register under this name.
    #[test]
    fn the_format_version_register_has_a_stable_name() {
        let name = register_name(&KeyPath::format_version(&Namespace::default()));
        assert_eq!(name, "leasehold-leasehold-format-3acdf579bf79550e721f633ac69d24ac");
    }

    #[test]
    fn an_edited_or_renamed_record_is_treated_as_damaged() {
        let layout = Layout::new(&Namespace::default(), "0");
        let record = Record::Session { ttl_ms: 15_000, renewal: 0 };
        let mut lease = layout.encode(&layout.session, &record).unwrap();
        lease["metadata"]["resourceVersion"] = "7".into();
        let decode = |text: String| layout.decode(serde_json::from_str(&text).unwrap()).unwrap().record;

        assert_eq!(decode(lease.to_string()), Some(record));
        for (from, to) in
            [(":15000", ":1"), ("session-0", "session-1"), (SCOPE, "other"), (CHECKSUM, "other")]
        {
            assert_eq!(decode(lease.to_string().replace(from, to)), None, "{from}");
        }
    }
}
