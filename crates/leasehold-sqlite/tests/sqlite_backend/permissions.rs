//! The modes of new files, and several users.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use leasehold::ErrorKind::PermissionDenied;
use leasehold_fixtures::process::Worker;
use leasehold_fixtures::until_queued;

use crate::support::{LONG_TTL, Place, assert_refused, start_worker};

const GROUP: u32 = 60_000;

/// Starts a worker as a member of [`GROUP`], with a strict umask. The capability lets the user run
/// the test program, but not write.
fn start_as(place: &Place, user: u32) -> Worker {
    start_at(&place.url(LONG_TTL), user)
}

fn start_at(url: &str, user: u32) -> Worker {
    let script = format!(
        "umask 077; exec setpriv --reuid={user} --regid={user} --groups={GROUP} \
         --inh-caps=+dac_read_search --ambient-caps=+dac_read_search \"$@\""
    );
    start_worker(url, &["sh", "-c", &script, "sh"])
}

fn set_up(path: &Path, owner: u32, mode: u32) {
    chown(path, Some(owner), Some(GROUP)).expect("this test needs root");
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Asserts the owner, if given, and the mode of all files in the place.
fn assert_files(place: &Place, owner: Option<u32>, file_mode: u32, directory_mode: u32) {
    let files =
        fs::read_dir(place.0.path()).unwrap().chain(fs::read_dir(place.path("locks.db-sessions")).unwrap());
    for file in files.map(Result::unwrap) {
        let metadata = file.metadata().unwrap();
        assert_eq!(
            metadata.mode() & 0o777,
            if metadata.is_dir() { directory_mode } else { file_mode },
            "{file:?}"
        );
        assert!(owner.is_none_or(|owner| owner == metadata.uid()), "{file:?}");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_new_file_is_private() {
    for mode in [0o755, 0o775, 0o1777] {
        let place = Place::new();
        set_up(place.0.path(), 0, mode);
        let _coordinator = place.connect().await;
        assert_files(&place, Some(0), 0o600, 0o700);
        assert!(start_as(&place, 60_001).expect("failed").await.starts_with("PermissionDenied"));
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_users_of_a_group_directory_share_their_locks() {
    let place = Place::new();
    set_up(place.0.path(), 0, 0o2770);
    let mut first = start_as(&place, 60_001);
    first.request("lock", "held").await;
    let mut second = start_as(&place, 60_002);
    second.send("lock").await;
    let node = place.connect().await;
    until_queued(&node, "a", 2).await;
    assert_files(&place, None, 0o660, 0o770);
    first.kill().await;
    second.expect("held").await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn root_does_not_lock_the_owner_out() {
    let place = Place::new();
    set_up(place.0.path(), 60_001, 0o700);
    let _coordinator = place.connect().await;
    assert_files(&place, Some(60_001), 0o600, 0o700);
    start_as(&place, 60_001).request("lock", "held").await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_read_only_directory_or_file_is_refused_and_left_as_it_was() {
    for (directory_mode, file_mode) in [(0o555, None), (0o555, Some(0o666)), (0o777, Some(0o444))] {
        let place = Place::new();
        if let Some(mode) = file_mode {
            place.create().await;
            set_up(&place.file(), 0, mode);
        }
        set_up(place.0.path(), 0, directory_mode);
        let before = place.contents();
        let error = start_as(&place, 60_001).expect("failed").await;
        assert!(error.starts_with("PermissionDenied") && error.contains("able to write"), "{error}");
        assert!(place.contents() == before);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_directory_of_sessions_that_a_stranger_owns_is_refused() {
    let place = Place::new();
    set_up(place.0.path(), 0, 0o1777);
    fs::create_dir(place.path("locks.db-sessions")).unwrap();
    set_up(&place.path("locks.db-sessions"), 60_002, 0o777);
    assert!(
        start_as(&place, 60_001)
            .expect("failed")
            .await
            .contains("-sessions directory belongs to another user")
    );
    assert_refused(&place.file(), PermissionDenied, "-sessions directory belongs to another user").await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_log_or_journal_that_a_stranger_owns_is_refused() {
    for suffix in ["-journal", "-wal", "-shm"] {
        let place = Place::new();
        set_up(place.0.path(), 0, 0o1777);
        place.create().await;
        // The header of a journal that says: the database had no pages.
        let mut content = [0xd9d5_05f9, 0x20a1_63d7, 0, 0, 0, 512, 1024].map(u32::to_be_bytes).concat();
        content.resize(8192, 0);
        let planted = place.path(&format!("locks.db{suffix}"));
        fs::write(&planted, content).unwrap();
        set_up(&planted, 60_002, 0o666);
        let before = place.contents();
        assert_refused(&place.file(), PermissionDenied, &format!("{suffix} file belongs to another user"))
            .await;
        assert!(place.contents() == before);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_file_that_was_given_to_a_group_is_shared() {
    let place = Place::new();
    set_up(place.0.path(), 0, 0o770);
    place.create().await;
    set_up(&place.file(), 60_001, 0o660);
    fs::remove_dir_all(place.path("locks.db-sessions")).unwrap();
    let mut first = start_as(&place, 60_001);
    first.expect("connected").await;
    start_as(&place, 60_002).request("lock", "held").await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_second_user_waits_until_the_creator_has_set_the_mode() {
    let place = Place::new();
    set_up(place.0.path(), 0, 0o2770);
    fs::write(place.file(), "").unwrap();
    set_up(&place.file(), 60_001, 0o600);
    let mut second = start_as(&place, 60_002);
    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    set_up(&place.file(), 60_001, 0o660);
    second.request("lock", "held").await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_reader_creates_no_file_and_never_locks_the_owner_out() {
    for (user, directory_mode) in [(60_002, 0o750), (60_002, 0o770), (0, 0o700)] {
        let place = Place::new();
        set_up(place.0.path(), 60_001, directory_mode);
        let mut reader = start_at(&format!("{}&read_only=true", place.url(LONG_TTL)), user);
        reader.request("who", "contenders 0").await;
        assert!(place.contents().is_empty());

        place.create().await;
        let before = place.contents();
        reader.request("who", "contenders 0").await;
        assert!(place.contents() == before);

        // The log comes and goes during the reads.
        let is_done = std::cell::Cell::new(false);
        let jobs = async {
            for _ in 0..50 {
                let mut owner = start_as(&place, 60_001);
                owner.request("lock", "held").await;
                owner.request("release", "released").await;
                owner.close_input();
                owner.wait().await;
            }
            is_done.set(true);
        };
        let reads = async {
            while !is_done.get() {
                reader.request("who", "contenders").await;
            }
        };
        tokio::join!(jobs, reads);

        let mut owner = start_as(&place, 60_001);
        owner.request("lock", "held").await;
        reader.request("who", "contenders 1").await;
        owner.kill().await;
        reader.request("who", "contenders 0").await;
        start_as(&place, 60_001).request("lock", "held").await;
    }
}
