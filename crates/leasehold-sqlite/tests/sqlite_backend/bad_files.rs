//! Paths and files that the backend refuses, and leaves as they were.

use std::fs;
use std::os::unix::fs::{FileExt, symlink};
use std::path::Path;

use leasehold::ErrorKind::{Corrupt, InvalidConfig, Unsupported};
use leasehold_testkit::is_busy;
use rusqlite::config::DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE;

use crate::support::{LONG_TTL, Place, assert_refused};

#[tokio::test]
async fn a_foreign_file_is_refused_and_nothing_is_written() {
    let database = |place: &Place, mode: &str| {
        let admin = place.admin();
        admin.execute_batch(&format!("PRAGMA journal_mode = {mode}; CREATE TABLE sessions (id)")).unwrap();
        // Leaves the log, as after a crash.
        admin.set_db_config(SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true).unwrap();
    };
    let makers: [&dyn Fn(&Place); 5] = [
        &|place| fs::write(place.file(), "\n").unwrap(),
        &|place| fs::write(place.file(), "some text\n".repeat(1000)).unwrap(),
        &|place| fs::write(place.file(), [0; 8192]).unwrap(),
        &|place| database(place, "DELETE"),
        &|place| database(place, "WAL"),
    ];

    for make in makers {
        let place = Place::new();
        make(&place);
        let before = place.contents();
        assert_refused(&place.file(), InvalidConfig, "not a leasehold database").await;
        assert!(place.contents() == before, "{:?}", place.contents().keys());
    }
}

#[tokio::test]
async fn a_damaged_file_is_refused_and_left_as_it_was() {
    const PAGE: u64 = 1024;
    let place = Place::new();
    place.create().await;
    // Damage in an unused page would do no harm.
    place.admin().execute_batch("VACUUM").unwrap();
    let sound = fs::read(place.file()).unwrap();

    for page in 0..sound.len() as u64 / PAGE {
        for is_truncated in [false, true] {
            fs::write(place.file(), &sound).unwrap();
            let file = fs::File::options().write(true).open(place.file()).unwrap();
            // The first 100 bytes are the header, without which the file is foreign.
            let at = (page * PAGE).max(100);
            if is_truncated { file.set_len(at) } else { file.write_all_at(&[0xa5; 900], at) }.unwrap();

            let damaged = fs::read(place.file()).unwrap();
            assert_refused(&place.file(), Corrupt, "restore a backup").await;
            assert!(fs::read(place.file()).unwrap() == damaged, "page {page}");
        }
    }
}

#[tokio::test]
async fn a_file_of_another_format_is_refused() {
    let place = Place::new();
    place.create().await;
    place.admin().execute_batch("PRAGMA user_version = 1000").unwrap();
    assert_refused(&place.file(), Unsupported, "format 1000").await;
}

#[tokio::test]
async fn unusable_paths_are_refused() {
    let place = Place::new();
    assert_refused(&place.path("missing/locks.db"), InvalidConfig, "existing directory").await;
    assert_refused(place.0.path(), InvalidConfig, "not a regular file").await;
    assert_refused(Path::new("/dev/null"), InvalidConfig, "not a regular file").await;
    assert!(place.contents().is_empty());
    place.create().await;
    fs::hard_link(place.file(), place.path("second.db")).unwrap();
    assert_refused(&place.path("second.db"), InvalidConfig, "hard links").await;
    for url in ["sqlite://", "sqlite://:memory:", "sqlite://a.db?mode=rwc", "sqlite://a.db?namespace=a//b"] {
        assert_eq!(leasehold::builder(url).unwrap_err().kind(), InvalidConfig, "{url}");
    }
}

#[tokio::test]
async fn an_empty_file_and_unusual_paths_work() {
    let place = Place::new();
    fs::write(place.path("a?b #%é.db"), "").unwrap();
    symlink(place.path("a?b #%é.db"), place.file()).unwrap();
    let url = format!("sqlite://{}/./a%3Fb %23%25é.db", place.0.path().display());
    let _guard = leasehold::connect(&url).await.unwrap().mutex("a").lock().await.unwrap();
    assert!(is_busy(place.connect().await.mutex("a").try_lock().await), "the link leads there too");
    let elsewhere = leasehold::connect(&format!("{url}?namespace=second")).await.unwrap();
    assert!(!is_busy(elsewhere.mutex("a").try_lock().await));
}

/// With a wrong key in the index, a completed job would run again.
#[tokio::test]
async fn a_damaged_index_is_refused_and_the_log_of_a_crash_stays() {
    let place = Place::new();
    place.create().await;
    place.holder(LONG_TTL).await.0.kill().await;
    let mut damaged = fs::read(place.file()).unwrap();
    let in_index = damaged.windows(5).rposition(|bytes| bytes == b"/kept").unwrap();
    damaged[in_index + 1] ^= 1;
    fs::write(place.file(), &damaged).unwrap();
    let log = fs::read(place.path("locks.db-wal")).unwrap();
    assert_refused(&place.file(), Corrupt, "index").await;
    assert!(
        fs::read(place.file()).unwrap() == damaged && fs::read(place.path("locks.db-wal")).unwrap() == log
    );
}
