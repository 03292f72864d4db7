//! The modes of new files, and several users.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use leasehold::ErrorKind::PermissionDenied;
use leasehold_fixtures::process::Worker;
use leasehold_fixtures::until_queued;

use crate::fixture::{LONG_TTL, TestDir, assert_refused, start_worker};

const GROUP: u32 = 60_000;

/// Starts a worker as a member of [`GROUP`], with a strict umask. The capability lets the user run
/// the test program, but not write.
fn start_as(dir: &TestDir, user: u32) -> Worker {
    start_at(&dir.url(LONG_TTL), user)
}

fn start_at(url: &str, user: u32) -> Worker {
    let script = format!(
        "umask 077; exec setpriv --reuid={user} --regid={user} --groups={GROUP} \
         --inh-caps=+dac_read_search --ambient-caps=+dac_read_search \"$@\""
    );
    start_worker(url, &["sh", "-c", &script, "sh"])
}

fn set_owner_and_mode(path: &Path, owner: u32, mode: u32) {
    chown(path, Some(owner), Some(GROUP)).expect("this test needs root");
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// Asserts the owner, if given, and the mode of all files in the directory.
fn assert_files(dir: &TestDir, owner: Option<u32>, file_mode: u32, directory_mode: u32) {
    let files =
        fs::read_dir(dir.0.path()).unwrap().chain(fs::read_dir(dir.path("locks.db-sessions")).unwrap());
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
        let dir = TestDir::new();
        set_owner_and_mode(dir.0.path(), 0, mode);
        let _coordinator = dir.connect().await;
        assert_files(&dir, Some(0), 0o600, 0o700);
        assert!(start_as(&dir, 60_001).expect("failed").await.starts_with("PermissionDenied"));
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn group_members_share_locks_in_a_setgid_directory() {
    let dir = TestDir::new();
    set_owner_and_mode(dir.0.path(), 0, 0o2770);
    let mut first = start_as(&dir, 60_001);
    first.request("lock", "held").await;
    let mut second = start_as(&dir, 60_002);
    second.send("lock").await;
    let coordinator = dir.connect().await;
    until_queued(&coordinator, "a", 2).await;
    assert_files(&dir, None, 0o660, 0o770);
    first.kill().await;
    second.expect("held").await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn files_created_by_root_belong_to_the_directory_owner() {
    let dir = TestDir::new();
    set_owner_and_mode(dir.0.path(), 60_001, 0o700);
    let _coordinator = dir.connect().await;
    assert_files(&dir, Some(60_001), 0o600, 0o700);
    start_as(&dir, 60_001).request("lock", "held").await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_read_only_directory_or_file_is_rejected_and_left_untouched() {
    for (directory_mode, file_mode) in [(0o555, None), (0o555, Some(0o666)), (0o777, Some(0o444))] {
        let dir = TestDir::new();
        if let Some(mode) = file_mode {
            dir.create().await;
            set_owner_and_mode(&dir.file(), 0, mode);
        }
        set_owner_and_mode(dir.0.path(), 0, directory_mode);
        let before = dir.contents();
        let error = start_as(&dir, 60_001).expect("failed").await;
        assert!(error.starts_with("PermissionDenied") && error.contains("able to write"), "{error}");
        assert!(dir.contents() == before);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_sessions_directory_owned_by_another_user_is_rejected() {
    let dir = TestDir::new();
    set_owner_and_mode(dir.0.path(), 0, 0o1777);
    fs::create_dir(dir.path("locks.db-sessions")).unwrap();
    set_owner_and_mode(&dir.path("locks.db-sessions"), 60_002, 0o777);
    assert!(
        start_as(&dir, 60_001).expect("failed").await.contains("-sessions directory belongs to another user")
    );
    assert_refused(&dir.file(), PermissionDenied, "-sessions directory belongs to another user").await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_wal_or_journal_owned_by_another_user_is_rejected() {
    for suffix in ["-journal", "-wal", "-shm"] {
        let dir = TestDir::new();
        set_owner_and_mode(dir.0.path(), 0, 0o1777);
        dir.create().await;
        // The header of a journal that says: the database had no pages.
        let mut content = [0xd9d5_05f9, 0x20a1_63d7, 0, 0, 0, 512, 1024].map(u32::to_be_bytes).concat();
        content.resize(8192, 0);
        let planted = dir.path(&format!("locks.db{suffix}"));
        fs::write(&planted, content).unwrap();
        set_owner_and_mode(&planted, 60_002, 0o666);
        let before = dir.contents();
        assert_refused(&dir.file(), PermissionDenied, &format!("{suffix} file belongs to another user"))
            .await;
        assert!(dir.contents() == before);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_group_writable_file_can_be_shared() {
    let dir = TestDir::new();
    set_owner_and_mode(dir.0.path(), 0, 0o770);
    dir.create().await;
    set_owner_and_mode(&dir.file(), 60_001, 0o660);
    fs::remove_dir_all(dir.path("locks.db-sessions")).unwrap();
    let mut first = start_as(&dir, 60_001);
    first.expect("connected").await;
    start_as(&dir, 60_002).request("lock", "held").await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_second_user_waits_for_the_creator_to_set_file_permissions() {
    let dir = TestDir::new();
    set_owner_and_mode(dir.0.path(), 0, 0o2770);
    fs::write(dir.file(), "").unwrap();
    set_owner_and_mode(&dir.file(), 60_001, 0o600);
    let mut second = start_as(&dir, 60_002);
    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    set_owner_and_mode(&dir.file(), 60_001, 0o660);
    second.request("lock", "held").await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_read_only_client_creates_no_files_and_never_blocks_the_file_owner() {
    for (user, directory_mode) in [(60_002, 0o750), (60_002, 0o770), (0, 0o700)] {
        let dir = TestDir::new();
        set_owner_and_mode(dir.0.path(), 60_001, directory_mode);
        let mut reader = start_at(&format!("{}&read_only=true", dir.url(LONG_TTL)), user);
        reader.request("who", "contenders 0").await;
        assert!(dir.contents().is_empty());

        dir.create().await;
        let before = dir.contents();
        reader.request("who", "contenders 0").await;
        assert!(dir.contents() == before);

        // The log comes and goes during the reads.
        let is_done = std::cell::Cell::new(false);
        let jobs = async {
            for _ in 0..50 {
                let mut owner = start_as(&dir, 60_001);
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

        let mut owner = start_as(&dir, 60_001);
        owner.request("lock", "held").await;
        reader.request("who", "contenders 1").await;
        owner.kill().await;
        reader.request("who", "contenders 0").await;
        start_as(&dir, 60_001).request("lock", "held").await;
    }
}
