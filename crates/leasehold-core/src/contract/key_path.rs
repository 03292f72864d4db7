//! Names, namespaces and the paths that backends use as keys.

use std::fmt;
use std::hash::Hasher;
use std::sync::Arc;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, PercentDecode, percent_decode_str, utf8_percent_encode};
use siphasher::sip::SipHasher24;

use crate::contract::client_layout::{ClientLayout, ForeignQueueLayout};
use crate::util::escape::quoted;

/// The maximum length of a name or a namespace, in bytes of UTF-8.
pub const MAX_NAME_BYTES: usize = 255;

/// The last segment of the path where the format version is stored.
pub(crate) const FORMAT_SEGMENT: &str = "!format";

/// The characters to percent-encode in a path segment.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// The error for an invalid name or namespace.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NameError {
    /// The name is empty.
    #[error("a name must have at least one character")]
    Empty,
    /// The name is longer than [`MAX_NAME_BYTES`].
    #[error("a name must be at most {MAX_NAME_BYTES} bytes long, but this one is {0}")]
    TooLong(usize),
    /// The name contains NUL or another control character.
    #[error("a name must not contain control characters, found U+{:04X} at byte {at}", *.character as u32)]
    ControlCharacter {
        /// The character.
        character: char,
        /// The character's byte offset in the name.
        at: usize,
    },
    /// The path is invalid in the requested client layout.
    #[error("invalid path for the {layout} layout: {why}")]
    InvalidForLayout {
        /// The client layout.
        layout: ClientLayout,
        /// The reason.
        why: &'static str,
    },
    /// The path of a lock shared with another client is inside the coordinator's namespace, or is
    /// an ancestor of that namespace.
    #[error("the path would share keys with the coordinator's own namespace {}", quoted(.0))]
    OwnNamespace(String),
}

/// One or more path segments that are prepended to every key that a coordinator writes.
///
/// Coordinators in different namespaces never contend with each other, even if they use the same
/// lock name.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Namespace(String);

impl Namespace {
    /// Parses a namespace such as `prod` or `team/prod`, ignoring leading and trailing slashes.
    ///
    /// # Errors
    /// Returns a [`NameError`] if the text is too long or contains an empty segment or a control
    /// character.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        let text = text.trim_matches('/');
        check_name(text)?;

        let mut segments = Vec::new();
        for segment in text.split('/') {
            if segment.is_empty() {
                return Err(NameError::Empty);
            }
            segments.push(escape(segment));
        }

        Ok(Self(segments.join("/")))
    }

    /// Returns the escaped path, without a leading or trailing slash.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for Namespace {
    fn default() -> Self {
        Self("leasehold".into())
    }
}

/// The kind of object stored at a key. Each kind has its own keys, so different recipes can use
/// the same name.
///
/// Backends should query a kind's properties, such as [`KeyKind::is_hashed`], and only match on
/// specific variants when implementing another client's layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum KeyKind {
    /// Mutexes.
    Mutex,
    /// Read/write locks.
    RwLock,
    /// Semaphores.
    Semaphore,
    /// Elections.
    Election,
    /// Groups of members.
    Group,
    /// The items that a group divides among its members.
    Partition,
    /// Barrier registers.
    Barrier,
    /// The parties at a double barrier.
    DoubleBarrier,
    /// The registers that track the rounds of a double barrier.
    DoubleBarrierRound,
    /// Countdown latch registers.
    Latch,
    /// `Once` records: one register per completed occurrence. A register whose name has no slash is
    /// not a record, but a pointer that version 0.4 kept for each job.
    Once,
    /// Queues of processes contending to run a `Once` job.
    OnceRun,
    /// Versioned registers, and counters.
    Register,
    /// Queues of processes that run a schedule.
    Schedule,
    /// The registers that store schedule state.
    ScheduleState,
}

impl KeyKind {
    /// The kinds that are queues.
    pub const QUEUES: [KeyKind; 9] = [
        KeyKind::Mutex,
        KeyKind::RwLock,
        KeyKind::Semaphore,
        KeyKind::Election,
        KeyKind::Group,
        KeyKind::Partition,
        KeyKind::DoubleBarrier,
        KeyKind::OnceRun,
        KeyKind::Schedule,
    ];

    /// The kinds that are registers.
    pub const REGISTERS: [KeyKind; 6] = [
        KeyKind::Barrier,
        KeyKind::DoubleBarrierRound,
        KeyKind::Latch,
        KeyKind::Once,
        KeyKind::Register,
        KeyKind::ScheduleState,
    ];

    /// Returns the path segment for this kind.
    pub fn segment(self) -> &'static str {
        match self {
            KeyKind::Mutex => "locks",
            KeyKind::RwLock => "rw-locks",
            KeyKind::Semaphore => "semaphores",
            KeyKind::Election => "elections",
            KeyKind::Group => "groups",
            KeyKind::Partition => "partitions",
            KeyKind::Barrier => "barriers",
            KeyKind::DoubleBarrier => "double-barriers",
            KeyKind::DoubleBarrierRound => "double-barrier-rounds",
            KeyKind::Latch => "latches",
            KeyKind::Once => "once",
            KeyKind::OnceRun => "once-runs",
            KeyKind::Register => "registers",
            KeyKind::Schedule => "schedules",
            KeyKind::ScheduleState => "schedule-states",
        }
    }

    /// Returns `true` if the last path segment starts with a hash of the name (eight hexadecimal
    /// digits) followed by `!`.
    ///
    /// Names are hashed if there can be many registers of this kind. Because the paths sort by
    /// hash, listing the registers from any starting point gives a random sample. A backend can
    /// also shard the registers by the leading digits of the hash.
    pub fn is_hashed(self) -> bool {
        matches!(self, KeyKind::Once)
    }

    /// Returns `true` if queues of this kind are only used to observe who is present. Their entries
    /// never wait, and granting an entry doesn't depend on reading the queue.
    ///
    /// For such a queue, a backend may cache the values that arrive in notifications, and may keep
    /// trusting its cache after the service is restored from a backup.
    pub fn is_only_observed(self) -> bool {
        matches!(self, KeyKind::Group)
    }

    /// Returns `true` if observers can assume that entries of this kind never change mode.
    pub fn has_fixed_modes(self) -> bool {
        matches!(self, KeyKind::Group | KeyKind::Election)
    }

    /// Returns `true` if a queue of this kind can contain both readers and writers. Every waiter in
    /// such a queue, even a writer, uses a view of the whole queue.
    #[doc(hidden)]
    pub fn has_readers(self) -> bool {
        matches!(self, KeyKind::RwLock)
    }

    /// Returns `true` if a session may keep joining queues of this kind until it reaches the
    /// backend's limit.
    ///
    /// A backend that limits the number of entries per session must reserve part of that limit for
    /// other kinds of queue.
    pub fn fills_session(self) -> bool {
        matches!(self, KeyKind::Partition)
    }
}

/// Joins two parts into a single name. Different pairs always produce different names.
///
/// For example, `Once` joins a job name and an occurrence name, and uses the result to identify
/// that occurrence's lock and record.
pub fn join_names(first: &str, second: &str) -> String {
    format!("{}/{second}", first.replace('%', "%25").replace('/', "%2F"))
}

/// Splits a name produced by [`join_names`] into its two parts. Returns `None` if `join_names`
/// could not have produced `name`.
pub fn split_names(name: &str) -> Option<(String, &str)> {
    let (first, second) = name.split_once('/')?;
    let first = first.replace("%2F", "/").replace("%25", "%");
    if join_names(&first, second) == name { Some((first, second)) } else { None }
}

/// The location of a queue or register in the service.
///
/// A normal path is `<namespace>/<kind>/<escaped name>`. Escaping turns each name into a single,
/// unique segment, so one name's path is never the parent of another's (`a` and `a/b` are
/// siblings). A path contains only ASCII letters, digits, `-_.~%!` and slashes between segments. It
/// has no leading or trailing slash, and no segment is `.` or `..`.
///
/// Escaping can triple the length of the namespace and the name, so a backend must be able to store
/// paths of up to 1,600 bytes. Path comparisons must be byte-for-byte and case-sensitive.
///
/// These rules do not apply to a path with a [`ForeignQueueLayout`]. Such a path is taken verbatim
/// from another client, lies outside the namespace, and always names a queue.
///
/// Cloning a path is cheap, because the clones share their text.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct KeyPath {
    text: Arc<str>,
    foreign_layout: Option<ForeignQueueLayout>,
}

impl KeyPath {
    /// Returns the path of `name`.
    ///
    /// # Errors
    /// Returns a [`NameError`] if the name is empty, is longer than [`MAX_NAME_BYTES`] or contains
    /// a control character.
    pub fn new(namespace: &Namespace, kind: KeyKind, name: &str) -> Result<Self, NameError> {
        check_name(name)?;

        let mut text = Self::prefix(namespace, kind);
        if kind.is_hashed() {
            // The hash is part of the stored format, so we can't use `std`'s unspecified hasher.
            let mut hasher = SipHasher24::new();
            hasher.write(name.as_bytes());
            text += &format!("{:08x}!", hasher.finish() >> 32);
        }
        text += &escape(name);

        Ok(Self { text: text.into(), foreign_layout: None })
    }

    /// Returns the path of a queue in another client's layout.
    ///
    /// Pass `path` exactly as you would to that client. The queue must not share any keys with the
    /// coordinator's `namespace`.
    ///
    /// # Errors
    /// Returns a [`NameError`] in the same cases as [`KeyPath::new`], and also if the path is
    /// invalid in the layout or lies inside or above the namespace.
    pub fn verbatim(
        namespace: &Namespace,
        layout: ForeignQueueLayout,
        path: &str,
    ) -> Result<Self, NameError> {
        check_name(path)?;
        if let Some(why) = layout.client.invalid_path_reason(path) {
            return Err(NameError::InvalidForLayout { layout: layout.client, why });
        }

        let own = format!("{}/", namespace.as_str());
        // Services with absolute paths do not distinguish `/a` from `a`.
        let other = format!("{}/", path.trim_matches('/'));
        let shares_keys = own.starts_with(&other) || other.starts_with(&own) || other == "/";
        if shares_keys {
            return Err(NameError::OwnNamespace(namespace.as_str().to_owned()));
        }

        Ok(Self { text: path.into(), foreign_layout: Some(layout) })
    }

    /// Returns the path of the [format version](crate::backend::check_format) register. It cannot
    /// collide with a name, because `!` is escaped in names.
    pub fn format_version(namespace: &Namespace) -> Self {
        Self { text: format!("{}/{FORMAT_SEGMENT}", namespace.as_str()).into(), foreign_layout: None }
    }

    /// Returns the path of the register that stores recent `Once` completion times.
    pub(crate) fn recent_times(namespace: &Namespace) -> Self {
        Self { text: format!("{}/!times", namespace.as_str()).into(), foreign_layout: None }
    }

    /// Returns the layout, if the path belongs to another client.
    pub fn foreign_layout(&self) -> Option<ForeignQueueLayout> {
        self.foreign_layout
    }

    /// Returns the path segment that identifies the kind of queue.
    #[cfg(any(feature = "tracing", feature = "metrics"))]
    pub(crate) fn kind_segment(&self) -> &'static str {
        let kind = match self.foreign_layout {
            Some(layout) => Some(layout.kind),
            None => self.native_kind(),
        };

        match kind {
            Some(kind) if KeyKind::QUEUES.contains(&kind) => kind.segment(),
            _ => "others",
        }
    }

    /// Returns a prefix to match against the last segment of a path. The prefix matches every name
    /// that starts with `name_prefix`, but may match other names too.
    pub(crate) fn segment_prefix(kind: KeyKind, name_prefix: &str) -> String {
        let is_too_long = name_prefix.len() > MAX_NAME_BYTES;

        // A name that consists only of dots is escaped differently.
        if kind.is_hashed() || is_too_long || name_prefix.bytes().all(|byte| byte == b'.') {
            String::new()
        } else {
            escape(name_prefix)
        }
    }

    /// Returns the path's kind, or `None` if the path is in another client's layout.
    pub fn native_kind(&self) -> Option<KeyKind> {
        if self.foreign_layout.is_some() {
            return None;
        }

        // Every acquisition calls this. Splitting bytes is much cheaper than splitting a `str`.
        let segment = self.text.as_bytes().rsplit(|byte| *byte == b'/').nth(1)?;
        let mut kinds = KeyKind::QUEUES.into_iter().chain(KeyKind::REGISTERS);
        kinds.find(|kind| kind.segment().as_bytes() == segment)
    }

    /// Returns the common prefix of all paths of a kind, including the trailing slash.
    pub fn prefix(namespace: &Namespace, kind: KeyKind) -> String {
        format!("{}/{}/", namespace.as_str(), kind.segment())
    }

    /// Returns the path as text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the unescaped name. For a path in another client's layout, returns the whole path.
    pub fn name(&self) -> String {
        if self.foreign_layout.is_some() {
            return self.as_str().to_owned();
        }

        unescape(self.last_segment()).decode_utf8_lossy().into_owned()
    }

    /// Rebuilds a path from the escaped last segment in a listing. Returns `None` if
    /// [`KeyPath::new`] could not have produced the segment.
    pub fn from_listing(namespace: &Namespace, kind: KeyKind, segment: &str) -> Option<Self> {
        let name = unescape(segment).decode_utf8().ok()?;
        let path = Self::new(namespace, kind, &name).ok()?;
        if path.last_segment() == segment { Some(path) } else { None }
    }

    /// Parses the path of a queue in `namespace`, returning `None` for anything else.
    pub fn parse_queue(namespace: &Namespace, text: &str) -> Option<Self> {
        let relative = text.strip_prefix(namespace.as_str())?.strip_prefix('/')?;
        let (kind, name) = relative.split_once('/')?;
        let kind = KeyKind::QUEUES.into_iter().find(|known| known.segment() == kind)?;
        Self::from_listing(namespace, kind, name)
    }

    /// Returns the escaped text after the last slash.
    pub fn last_segment(&self) -> &str {
        self.text.rsplit('/').next().unwrap_or_default()
    }
}

impl fmt::Display for KeyPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for KeyPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.foreign_layout {
            Some(layout) => write!(f, "KeyPath({} of {})", self.text, layout.client),
            None => write!(f, "KeyPath({})", self.text),
        }
    }
}

fn check_name(name: &str) -> Result<(), NameError> {
    if name.is_empty() {
        return Err(NameError::Empty);
    }
    if name.len() > MAX_NAME_BYTES {
        return Err(NameError::TooLong(name.len()));
    }

    match name.char_indices().find(|(_, character)| character.is_control()) {
        Some((at, character)) => Err(NameError::ControlCharacter { character, at }),
        None => Ok(()),
    }
}

/// Escapes a segment reversibly. If the segment consists entirely of dots, the first one is
/// escaped, because services treat `.` and `..` as relative paths.
fn escape(segment: &str) -> String {
    let escaped = utf8_percent_encode(segment, ESCAPED).to_string();
    let has_only_dots = escaped.bytes().all(|byte| byte == b'.');
    if has_only_dots { format!("%2E{}", &escaped[1..]) } else { escaped }
}

/// Decodes the name from a path's last segment, skipping the hash if there is one.
fn unescape(segment: &str) -> PercentDecode<'_> {
    let name = match segment.split_once('!') {
        Some((_hash, name)) => name,
        None => segment,
    };
    percent_decode_str(name)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn path(name: &str) -> KeyPath {
        KeyPath::new(&Namespace::default(), KeyKind::Mutex, name).unwrap()
    }

    #[test]
    fn hostile_names_round_trip_as_a_single_segment() {
        let names = [
            "a",
            "a/b",
            "/",
            "//",
            ".",
            "..",
            "...",
            ".a",
            "%2E",
            "%2F",
            "%",
            "zookeeper",
            "A",
            "naïve",
            "锁",
            " ",
            "a b",
            "*",
            "a/",
            "/a",
            "🔒",
        ];

        let mut seen = std::collections::HashSet::new();
        for name in names {
            let path = path(name);
            assert_eq!(path.as_str().matches('/').count(), 2, "{path}");
            assert!(![".", ".."].contains(&path.last_segment()));
            assert_eq!(path.name(), name);
            assert_eq!(
                KeyPath::from_listing(&Namespace::default(), KeyKind::Mutex, path.last_segment()),
                Some(path.clone())
            );
            assert!(seen.insert(path));
        }
    }

    #[test]
    fn once_record_path_has_a_stable_hash_and_round_trips() {
        let namespace = Namespace::default();
        let path = KeyPath::new(&namespace, KeyKind::Once, "job/1!").unwrap();
        assert_eq!((path.as_str(), path.name().as_str()), ("leasehold/once/da5da2b3!job%2F1%21", "job/1!"));
        assert_eq!(KeyPath::from_listing(&namespace, KeyKind::Once, path.last_segment()), Some(path.clone()));
        assert_eq!(KeyPath::from_listing(&namespace, KeyKind::Mutex, path.last_segment()), None);
        assert_eq!(KeyPath::from_listing(&namespace, KeyKind::Once, "00000000!job%2F1%21"), None);
    }

    #[test]
    fn no_path_is_longer_than_documented() {
        let widest = "%".repeat(MAX_NAME_BYTES);
        let namespace = Namespace::parse(&widest).unwrap();

        for kind in KeyKind::QUEUES.into_iter().chain(KeyKind::REGISTERS) {
            let path = KeyPath::new(&namespace, kind, &widest).unwrap();
            assert!(path.as_str().len() <= 1600, "{kind:?}");
        }
    }

    #[test]
    fn joined_names_are_unique() {
        let parts = ["", "a", "a/b", "/", "%2F", "%", "a%2Fb", "b"];
        let mut seen = std::collections::HashSet::new();
        for first in parts {
            for second in parts {
                assert!(seen.insert(join_names(first, second)), "{first:?} {second:?}");
                assert_eq!(split_names(&join_names(first, second)), Some((first.to_owned(), second)));
            }
        }
    }

    #[test]
    fn invalid_names_are_rejected_with_a_reason() {
        let new = |name: &str| KeyPath::new(&Namespace::default(), KeyKind::Mutex, name);
        assert_eq!(new(""), Err(NameError::Empty));
        assert_eq!(new(&"x".repeat(256)), Err(NameError::TooLong(256)));
        assert!(new(&"x".repeat(255)).is_ok());
        assert_eq!(new("a\0"), Err(NameError::ControlCharacter { character: '\0', at: 1 }));
        assert_eq!(new("\n"), Err(NameError::ControlCharacter { character: '\n', at: 0 }));
        assert_eq!(
            new("a\u{85}").unwrap_err().to_string(),
            "a name must not contain control characters, found U+0085 at byte 1"
        );
    }

    #[test]
    fn verbatim_path_is_not_escaped_and_cannot_overlap_the_namespace() {
        let namespace = Namespace::parse("team/prod").unwrap();
        let verbatim = |layout, path| {
            KeyPath::verbatim(&namespace, ForeignQueueLayout::new(layout, KeyKind::Mutex), path)
        };

        for path in ["/app/lock", "app/lock", "lock", "a b/", "/team/products", "/prod"] {
            let made = verbatim(ClientLayout::EtcdV3, path).unwrap();
            assert_eq!((made.as_str(), made.name().as_str()), (path, path));
            assert_eq!(made.foreign_layout().map(|wire| wire.client), Some(ClientLayout::EtcdV3));
        }

        for shared in ["team", "/team", "/team/", "/team/prod", "team/prod/locks/a", "/team/prod/", "/", "//"]
        {
            let refused = verbatim(ClientLayout::EtcdV3, shared);
            assert_eq!(refused, Err(NameError::OwnNamespace("team/prod".into())), "{shared}");
        }

        assert_matches!(verbatim(ClientLayout::Kazoo, "lock"), Err(NameError::InvalidForLayout { .. }));
        assert_eq!(verbatim(ClientLayout::EtcdV3, ""), Err(NameError::Empty));

        let mutex = ForeignQueueLayout::new(ClientLayout::EtcdV3, KeyKind::Mutex);
        let election = KeyKind::Election;
        let election = ForeignQueueLayout { kind: election, ..mutex };
        let made = |layout| KeyPath::verbatim(&namespace, layout, "/a").unwrap();
        assert_ne!(made(mutex), made(election), "one path, two queues");
    }

    #[test]
    fn namespace_is_validated_and_escaped_per_segment() {
        assert_eq!(Namespace::parse("/team/prod/").unwrap().as_str(), "team/prod");
        assert_eq!(Namespace::parse("a/../b").unwrap().as_str(), "a/%2E./b");
        assert_eq!(Namespace::parse(""), Err(NameError::Empty));
        assert_eq!(Namespace::parse("a//b"), Err(NameError::Empty));
    }

    #[test]
    fn from_listing_rejects_foreign_segments() {
        for foreign in ["a b", "%2f", ".", "", "%FF"] {
            assert_eq!(
                KeyPath::from_listing(&Namespace::default(), KeyKind::Mutex, foreign),
                None,
                "{foreign}"
            );
        }
    }

    #[test]
    fn paths_keep_their_stored_format() {
        let namespace = Namespace::parse("team/prod 1").unwrap();
        let kinds = KeyKind::QUEUES.into_iter().chain(KeyKind::REGISTERS);

        let segments: Vec<_> = kinds.map(|kind| format!("{kind:?} {}", kind.segment())).collect();

        let expected = [
            "Mutex locks",
            "RwLock rw-locks",
            "Semaphore semaphores",
            "Election elections",
            "Group groups",
            "Partition partitions",
            "DoubleBarrier double-barriers",
            "OnceRun once-runs",
            "Schedule schedules",
            "Barrier barriers",
            "DoubleBarrierRound double-barrier-rounds",
            "Latch latches",
            "Once once",
            "Register registers",
            "ScheduleState schedule-states",
        ];
        assert_eq!(segments, expected);
        assert_eq!(KeyPath::format_version(&namespace).as_str(), "team/prod%201/!format");
        assert_eq!(KeyPath::recent_times(&namespace).as_str(), "team/prod%201/!times");
        assert_eq!(path("aZ9-_.~ !%/*:ü").as_str(), "leasehold/locks/aZ9-_.~%20%21%25%2F%2A%3A%C3%BC");
        assert_eq!(path("..").as_str(), "leasehold/locks/%2E.");
        assert_eq!(join_names("a/%", "b/%"), "a%2F%25/b/%");
    }
}
