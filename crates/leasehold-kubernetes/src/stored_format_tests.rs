//! Pins the Leases that the samples of stored data don't contain.

use leasehold_core::backend::Mode;

use super::*;
use crate::lease::{Base64, EntryRecord, RegisterRecord, StagedWrite, Stamp};

const ATTEMPT: &str = "00000000000000ab0000000000000001";

/// The samples contain none of these, because they only exist while a process is running.
#[test]
fn sessions_entries_and_staged_writes_keep_their_stored_format() {
    let layout = Layout::new(&Namespace::default(), "7");
    let queue = KeyPath::new(&Namespace::default(), KeyKind::Mutex, "A/b").unwrap();
    let attempt = ATTEMPT.parse().unwrap();
    let entry = Record::Entry(EntryRecord {
        path: "q".into(),
        session: "s".into(),
        attempt,
        mode: Mode::Shared,
        value: Base64("v".into()),
        stamp: Some(Stamp { order: 5, uid: "u".into() }),
        version: Some(6),
    });
    let tombstone = Record::Tombstone { path: "q".into(), attempt: "a".into(), session: "s".into() };
    let write = StagedWrite { value: Base64("v".into()), entry: "e".into(), order: 5, mode: Mode::Exclusive };
    let staged = RegisterRecord { path: "r".into(), value: None, version: Some(6), staged: Some(write) };

    assert_eq!(layout.session, "leasehold-session-7");
    assert_eq!(entry_name(&queue, attempt), "leasehold-locks-a-b-d15b03002b8c0a949761b10fa428d7fc");
    let labels = json!({
        "leasehold/kind": "entry",
        "leasehold/parent": "8e35c2cd3bf6641bdb0e2050b76932cb",
        "leasehold/scope": "ff126c281065e05dc144a0019652587f",
        "leasehold/session": "s",
    });
    assert_eq!(Value::from_iter(layout.labels(&entry)), labels);

    let stored_entry = json!({
        "path": "q", "session": "s", "attempt": ATTEMPT, "mode": "s", "value": "dg==",
        "stamp": {"order": 5, "uid": "u"}, "version": 6,
    });
    let stored_write = json!({"value": "dg==", "entry": "e", "order": 5, "mode": "x"});
    for (record, kind, fields) in [
        (Record::Session { ttl_ms: 15_000, renewal: 3 }, "session", json!({"ttl_ms": 15_000, "renewal": 3})),
        (entry, "entry", stored_entry),
        (tombstone, "tombstone", json!({"path": "q", "attempt": "a", "session": "s"})),
        (
            Record::Register(staged),
            "register",
            json!({"path": "r", "value": null, "version": 6, "staged": stored_write}),
        ),
    ] {
        let stored = json!({kind: fields});

        assert_eq!(json!(record), stored);
        assert!(layout.labels(&record).contains(&(KIND, kind.into())));
        assert_eq!(serde_json::from_value::<Record>(stored).unwrap(), record);
    }
}
