//! Paths and files that the backend refuses, and leaves as they were.

use std::fs;
use std::os::unix::fs::{FileExt, symlink};
use std::path::Path;

use leasehold::ErrorKind::{Corrupt, InvalidConfig, Unsupported};
use leasehold_testkit::is_busy;
use rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE;

use crate::fixture::{LONG_TTL, TestDir, assert_refused};

#[tokio::test]
async fn a_non_leasehold_file_is_rejected_and_left_untouched() {
    let database = |dir: &TestDir, mode: &str| {
        let admin = dir.admin();
        admin.execute_batch(&format!("PRAGMA journal_mode = {mode}; CREATE TABLE sessions (id)")).unwrap();
        // Leaves the log, as after a crash.
        admin.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true).unwrap();
    };
    let makers: [&dyn Fn(&TestDir); 5] = [
        &|dir| fs::write(dir.file(), "\n").unwrap(),
        &|dir| fs::write(dir.file(), "some text\n".repeat(1000)).unwrap(),
        &|dir| fs::write(dir.file(), [0; 8192]).unwrap(),
        &|dir| database(dir, "DELETE"),
        &|dir| database(dir, "WAL"),
    ];

    for make in makers {
        let dir = TestDir::new();
        make(&dir);
        let before = dir.contents();
        assert_refused(&dir.file(), InvalidConfig, "not a leasehold database").await;
        assert!(dir.contents() == before, "{:?}", dir.contents().keys());
    }
}

#[tokio::test]
async fn a_damaged_file_is_rejected_and_left_untouched() {
    const PAGE: u64 = 1024;
    let dir = TestDir::new();
    dir.create().await;
    // Damage in an unused page would do no harm.
    dir.admin().execute_batch("VACUUM").unwrap();
    let sound = fs::read(dir.file()).unwrap();

    for page in 0..sound.len() as u64 / PAGE {
        for is_truncated in [false, true] {
            fs::write(dir.file(), &sound).unwrap();
            let file = fs::File::options().write(true).open(dir.file()).unwrap();
            // The first 100 bytes are the header, without which the file is foreign.
            let at = (page * PAGE).max(100);
            if is_truncated { file.set_len(at) } else { file.write_all_at(&[0xa5; 900], at) }.unwrap();

            let damaged = fs::read(dir.file()).unwrap();
            assert_refused(&dir.file(), Corrupt, "restore a backup").await;
            assert!(fs::read(dir.file()).unwrap() == damaged, "page {page}");
        }
    }
}

#[tokio::test]
async fn an_unsupported_format_version_is_rejected() {
    let dir = TestDir::new();
    dir.create().await;
    dir.admin().execute_batch("PRAGMA user_version = 1000").unwrap();
    assert_refused(&dir.file(), Unsupported, "format 1000").await;
}

#[tokio::test]
async fn unusable_paths_are_refused() {
    let dir = TestDir::new();
    assert_refused(&dir.path("missing/locks.db"), InvalidConfig, "existing directory").await;
    assert_refused(dir.0.path(), InvalidConfig, "not a regular file").await;
    assert_refused(Path::new("/dev/null"), InvalidConfig, "not a regular file").await;
    assert!(dir.contents().is_empty());
    dir.create().await;
    fs::hard_link(dir.file(), dir.path("second.db")).unwrap();
    assert_refused(&dir.path("second.db"), InvalidConfig, "hard links").await;
    for url in ["sqlite://", "sqlite://:memory:", "sqlite://a.db?mode=rwc", "sqlite://a.db?namespace=a//b"] {
        assert_eq!(leasehold::builder(url).unwrap_err().kind(), InvalidConfig, "{url}");
    }
}

#[tokio::test]
async fn connect_accepts_empty_files_symlinks_and_percent_encoded_paths() {
    let dir = TestDir::new();
    fs::write(dir.path("a?b #%é.db"), "").unwrap();
    symlink(dir.path("a?b #%é.db"), dir.file()).unwrap();
    let url = format!("sqlite://{}/./a%3Fb %23%25é.db", dir.0.path().display());
    let _guard = leasehold::connect(&url).await.unwrap().mutex("a").lock().await.unwrap();
    assert!(is_busy(dir.connect().await.mutex("a").try_lock().await), "the link leads there too");
    let elsewhere = leasehold::connect(&format!("{url}?namespace=second")).await.unwrap();
    assert!(!is_busy(elsewhere.mutex("a").try_lock().await));
}

/// With a wrong key in the index, a completed job would run again.
#[tokio::test]
async fn a_damaged_index_is_rejected_and_the_wal_is_preserved() {
    let dir = TestDir::new();
    dir.create().await;
    dir.holder(LONG_TTL).await.0.kill().await;
    let mut damaged = fs::read(dir.file()).unwrap();
    let in_index = damaged.windows(5).rposition(|bytes| bytes == b"/kept").unwrap();
    damaged[in_index + 1] ^= 1;
    fs::write(dir.file(), &damaged).unwrap();
    let log = fs::read(dir.path("locks.db-wal")).unwrap();
    assert_refused(&dir.file(), Corrupt, "index").await;
    assert!(fs::read(dir.file()).unwrap() == damaged && fs::read(dir.path("locks.db-wal")).unwrap() == log);
}
