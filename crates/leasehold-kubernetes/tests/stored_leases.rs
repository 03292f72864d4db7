//! Checks without an API server that the Leases of earlier releases can still be found and read.
//!
//! The published package has neither the samples nor the crates that check them, so this can't be a
//! unit test. It includes the two private modules that it needs instead.

#[allow(dead_code)]
#[path = "../src/layout.rs"]
mod layout;
#[allow(dead_code)]
#[path = "../src/lease.rs"]
mod lease;

use std::fs;
use std::sync::Arc;

use leasehold::memory::MemoryService;
use leasehold_core::backend::{BackendError, KeyKind, KeyPath, LockBackend, RegisterWrite, SessionOptions};
use leasehold_fixtures::contract::session_options;
use leasehold_stored_data::contents::namespace;
use leasehold_stored_data::{check_records, sample_dirs};
use leasehold_testkit::TEST_TIMEOUT;
use serde_json::json;

use crate::layout::{Layout, register_name};
use crate::lease::{Base64, Object, Record, RegisterRecord};

type Result<T> = std::result::Result<T, BackendError>;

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
        let selector = format!("leasehold/parent={}", labels["leasehold/parent"]);
        assert_eq!(layout.select_registers(kind, 0), selector);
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
