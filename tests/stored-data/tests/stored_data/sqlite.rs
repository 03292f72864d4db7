//! SQLite's sample is a database file.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use leasehold_core::backend::LockBackend;
use leasehold_core::backend::file_lock::FileId;
use leasehold_sqlite::SqliteScheme;
use leasehold_stored_data::contents::written_at;
use leasehold_stored_data::{Client, backend_at, check_records, check_tokens, sample_dirs};
use rusqlite::Connection;
use tempfile::{TempDir, tempdir};

use crate::schema::assert_same_schema;

const FILE: &str = "locks.db";

fn restore(sample: &Path) -> TempDir {
    let dir = tempdir().unwrap();
    fs::write(dir.path().join(FILE), fs::read(sample.join(FILE)).unwrap()).unwrap();
    dir
}

fn backend_in(dir: &TempDir) -> Arc<dyn LockBackend> {
    backend_at(SqliteScheme, &format!("sqlite://{}", dir.path().join(FILE).display()))
}

/// Returns the database's definitions while leasehold has it open.
async fn schema_in(dir: &TempDir) -> Vec<String> {
    let client = Client::connect(&backend_in(dir), written_at()).await;

    let connection = Connection::open(dir.path().join(FILE)).unwrap();
    let mut query = connection.prepare("SELECT sql FROM sqlite_master WHERE sql IS NOT NULL").unwrap();
    let definitions = query.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect();

    client.close().await;
    definitions
}

#[tokio::test]
async fn samples_open() {
    for sample in sample_dirs("sqlite") {
        let dir = restore(&sample);
        let backend = backend_in(&dir);

        check_tokens(&backend).await;
        check_records(&backend).await;
    }
}

#[tokio::test]
async fn existing_and_new_databases_have_the_same_schema() {
    let new = schema_in(&tempdir().unwrap()).await;

    for sample in sample_dirs("sqlite") {
        assert_same_schema(&schema_in(&restore(&sample)).await, &new);
    }
}

/// Other processes use these files to wake a session, and to detect a crash or a replaced database.
#[tokio::test]
async fn session_files_keep_their_stored_format() {
    let dir = tempdir().unwrap();
    let identity = |name: &str| FileId::at(&dir.path().join(name)).expect(name).to_string();

    let client = Client::connect(&backend_in(&dir), written_at()).await;

    let connection = Connection::open(dir.path().join(FILE)).unwrap();
    let column = |name: &str| -> String {
        connection.query_row(&format!("SELECT {name} FROM sessions"), [], |row| row.get(0)).unwrap()
    };
    let session = format!("locks.db-sessions/{}", column("id"));
    assert_eq!(column("lock_file"), identity(&format!("{session}.lock")));
    assert!(dir.path().join(format!("{session}.pipe")).exists(), "the session has no pipe");

    let log_record = fs::read_to_string(dir.path().join("locks.db-sessions/log")).unwrap();
    assert_eq!(log_record, format!("{} {}", identity("locks.db-wal"), identity(FILE)));
    client.close().await;
}
