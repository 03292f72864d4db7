//! Checks without an API server that the Leases of earlier releases can still be found and read.

use std::fs;
use std::sync::Arc;

use leasehold::memory::MemoryService;
use leasehold_core::backend::{LockBackend, Mode, RegisterWrite, SessionOptions};
use leasehold_fixtures::contract::session_options;
use leasehold_stored_data::contents::namespace;
use leasehold_stored_data::{check_records, sample_dirs};
use leasehold_testkit::TEST_TIMEOUT;

use super::*;
use crate::lease::{Base64, EntryRecord, RegisterRecord, StagedWrite, Stamp};

const ATTEMPT: &str = "00000000000000ab0000000000000001";

/// Returns the kind and path of a recipe's register, or `None` for one of the namespace's own.
fn recipe_register(path: &str) -> Option<(KeyKind, KeyPath)> {
    KeyKind::REGISTERS.into_iter().find_map(|kind| {
        let segment = path.strip_prefix(&KeyPath::prefix(&namespace(), kind))?;
        Some((kind, KeyPath::from_listing(&namespace(), kind, segment)?))
    })
}

/// Decodes a register's Lease, and checks that today's code would find it by name and in a listing.
fn decode_register(layout: &Layout, line: &str) -> RegisterRecord {
    let object: Object = serde_json::from_str(line).unwrap();
    let labels = object.metadata.labels.clone();

    let lease = layout.decode(object).unwrap();
    let register = lease.register_record().unwrap_or_else(|| panic!("{} is damaged", lease.name));

    let encoded = layout.encode(&lease.name, &Record::Register(register.clone())).unwrap();
    assert_eq!(encoded["metadata"]["labels"], json!(labels), "{}", lease.name);
    if let Some((kind, path)) = recipe_register(&register.path) {
        assert_eq!(register_name(&path), lease.name);
        assert_eq!(layout.select_registers(kind, 0), format!("{PARENT}={}", labels[PARENT]));
    }
    register.clone()
}

/// Copies the decoded registers to the memory service, where the checks for all samples can run.
#[tokio::test]
async fn samples_open() {
    for sample in sample_dirs("kubernetes") {
        let layout = Layout::new(&namespace(), "0");
        let backend: Arc<dyn LockBackend> = Arc::new(MemoryService::new().backend());
        let options =
            SessionOptions { namespace: namespace(), ..session_options(TEST_TIMEOUT, TEST_TIMEOUT) };
        let session = backend.open_session(options).await.unwrap();

        for line in fs::read_to_string(sample.join("leases.jsonl")).unwrap().lines() {
            let register = decode_register(&layout, line);
            let Some((_, path)) = recipe_register(&register.path) else { continue };

            let Base64(value) = register.value.unwrap();
            session.write(&path, RegisterWrite { value, if_version: Some(0), if_held: None }).await.unwrap();
        }
        session.close().await;

        check_records(&backend).await;
    }
}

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
