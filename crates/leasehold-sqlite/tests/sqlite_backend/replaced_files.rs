//! Files that are deleted, replaced or copied while in use.

use std::fs;
use std::os::unix::fs::MetadataExt;

use leasehold::LossReason;
use leasehold::admin::Recipe;
use leasehold_fixtures::until;
use leasehold_testkit::{TEST_TIMEOUT, is_busy, soon};

use crate::disks::Mount;
use crate::fixture::{LONG_TTL, TestDir, run, start_worker};

fn shell(dir: &TestDir, script: &str) {
    run("sh", &["-ec", &format!("cd {}; {script}", dir.0.path().display())]);
}

const REPLACEMENTS: [&str; 9] = [
    "rm locks.db",
    "rm -r locks.db*",
    "rm locks.db-wal",
    "rm locks.db-shm",
    "rm -r locks.db-*",
    "mv locks.db moved.db",
    "mv backup.db locks.db",
    "rm locks.db; cp backup.db locks.db",
    ": > locks.db",
];

async fn dir_with_backup() -> TestDir {
    let dir = TestDir::new();
    dir.create().await;
    shell(&dir, "cp locks.db backup.db");
    dir
}

#[tokio::test]
async fn replacing_the_file_revokes_locks_but_they_can_be_reacquired() {
    for script in REPLACEMENTS {
        let dir = dir_with_backup().await;
        let mutex = dir.connect().await.mutex("a");
        let bystander = dir.connect().await;
        let guard = mutex.lock().await.unwrap();
        // An idle session would notice the change only at its next renewal.
        let watched = bystander.mutex("b").lock().await.unwrap();
        shell(&dir, script);
        assert_eq!(soon(guard.lost()).await, LossReason::SessionEnded, "{script}");
        soon(watched.lost()).await;
        let next = soon(mutex.lock()).await.unwrap_or_else(|error| panic!("{script}: {error}"));
        assert!(next.fencing_token() > guard.fencing_token(), "{script}");
        assert!(is_busy(bystander.mutex("a").try_lock().await), "{script}");
    }
}

/// The paused process keeps the old log open, and closes it after the new file is in use.
#[tokio::test]
async fn a_paused_process_does_not_corrupt_the_replacement_file() {
    // Without its index, and after it is emptied, the file stays locked by the paused process.
    for script in
        REPLACEMENTS.into_iter().filter(|script| !["rm locks.db-shm", ": > locks.db"].contains(script))
    {
        let dir = dir_with_backup().await;
        let (mut old, token) = dir.holder(LONG_TTL).await;
        old.request("write", "written").await;
        dir.pause(&old);
        shell(&dir, script);

        let coordinator = dir.connect().await;
        let guard = soon(coordinator.mutex("a").lock()).await.unwrap();
        assert!(guard.fencing_token() > token, "{script}");
        assert_eq!(
            coordinator.register("r").read().await.unwrap(),
            None,
            "{script}: the old log was applied"
        );

        old.resume();
        old.request("lost", "lost").await;
        old.send("lock").await;
        until(async || coordinator.admin().contenders(Recipe::Mutex, "a").await.unwrap().len() == 2).await;
        guard.release().await.unwrap();
        old.expect("held").await;
    }
}

#[tokio::test]
async fn overwriting_the_file_revokes_the_lock_and_preserves_the_new_data() {
    for script in ["echo foreign > locks.db", "echo foreign > new; mv new locks.db"] {
        let dir = TestDir::new();
        let (mut holder, _) = dir.holder(LONG_TTL).await;
        shell(&dir, script);
        holder.request("lost", "lost").await;
        assert!(holder.request("lock", "failed").await.contains("not a leasehold database"));
        holder.wait().await;
        assert_eq!(std::fs::read_to_string(dir.file()).unwrap(), "foreign\n");
    }
}

#[tokio::test]
async fn a_copied_directory_keeps_the_commits_in_its_wal() {
    let dir = TestDir::new();
    let copy = TestDir::new();
    let (mut holder, _) = dir.holder("2s").await;
    holder.request("write", "written").await;
    holder.kill().await;
    shell(&dir, &format!("cp -a . {}", copy.0.path().display()));
    let coordinator = copy.connect().await;
    assert_eq!(coordinator.register("r").read().await.unwrap().unwrap().value, "value");
    drop(soon(coordinator.mutex("a").lock()).await.unwrap());
}

/// Kills a process whose write to the register `r` is only in the log.
async fn crash_after_write(dir: &TestDir) {
    let (mut holder, _) = dir.holder(LONG_TTL).await;
    holder.request("write", "written").await;
    holder.kill().await;
}

/// Returns whether the register `name` exists, on which a reader and a session must agree.
async fn has_register(dir: &TestDir, name: &str) -> bool {
    let reader = leasehold::builder(dir.url(LONG_TTL)).unwrap().read_only(true).connect().await.unwrap();
    let before_session = reader.register(name).read().await.unwrap();

    let value = dir.connect().await.register(name).read().await.unwrap();
    assert_eq!(before_session, value);
    value.is_some()
}

/// overlayfs makes such a copy when the mode or time of a file in an image layer changes.
#[tokio::test]
async fn a_database_that_is_copied_in_place_keeps_the_commits_in_its_wal() {
    for copy in ["cp -p", "cp"] {
        for dir in [TestDir::new(), dir_with_backup().await] {
            crash_after_write(&dir).await;

            shell(&dir, &format!("{copy} locks.db copy.db; mv copy.db locks.db"));

            assert!(has_register(&dir, "r").await, "{copy}");
        }
    }
}

#[tokio::test]
async fn a_copy_after_a_checkpoint_keeps_the_later_commits() {
    let dir = TestDir::new();
    let (mut holder, _) = dir.holder(LONG_TTL).await;
    shell(&dir, "sqlite3 -cmd '.timeout 60000' locks.db 'PRAGMA wal_checkpoint(TRUNCATE)'");
    holder.request("write", "written").await;
    holder.kill().await;

    shell(&dir, "cp locks.db copy.db; mv copy.db locks.db");

    assert!(has_register(&dir, "r").await);
}

#[tokio::test]
async fn a_crashed_process_leaves_no_commits_in_a_backup_or_another_database() {
    for source in ["backup.db", "rebuilt.db", "newer/locks.db"] {
        let dir = dir_with_backup().await;
        dir.create().await;
        shell(&dir, r#"sqlite3 locks.db "VACUUM INTO 'rebuilt.db'""#);
        crash_after_write(&dir).await;
        let newer = dir_with_backup().await;

        shell(&dir, &format!("ln -s {} newer; rm locks.db; cp {source} locks.db", newer.0.path().display()));

        assert!(!has_register(&dir, "r").await, "{source}");
        assert!(has_register(&dir, "kept").await, "{source}");
    }
}

/// Records the database's inode number as that of the log's original database. ext4 often reuses
/// the number of a deleted file, but a test can't make it do so.
fn pretend_inode_was_reused(dir: &TestDir) {
    let path = dir.path("locks.db-sessions/log");
    let record = fs::read_to_string(&path).unwrap();
    let (log, _) = record.split_once(' ').unwrap();
    let inode = dir.file().metadata().unwrap().ino();
    fs::write(path, format!("{log} {inode}-1")).unwrap();
}

/// Replaces a crashed process's database with a newer one, and returns whether its log was applied.
async fn is_log_applied_after_restore(dir: &TestDir, script: &str) -> bool {
    dir.create().await;
    crash_after_write(dir).await;
    let newer = dir_with_backup().await;
    shell(&newer, "touch -d yesterday locks.db");

    shell(dir, &format!("rm locks.db; cp -p {} locks.db; {script}", newer.file().display()));
    pretend_inode_was_reused(dir);

    has_register(dir, "r").await
}

#[tokio::test]
async fn a_restored_file_with_the_old_inode_number_does_not_get_the_log() {
    for script in ["", "rm locks.db-sessions/checkpoint"] {
        assert!(!is_log_applied_after_restore(&TestDir::new(), script).await, "{script}");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_restored_file_on_overlayfs_does_not_get_the_log() {
    let [image, changes, container] = [(); 3].map(|()| TestDir::new());
    let _mount = Mount::overlay(&image, &changes, &container);

    assert!(!is_log_applied_after_restore(&container, "").await);
}

/// Version 0.4 records no checkpoint, and a process that is killed can leave an outdated record.
#[tokio::test]
#[ignore = "needs root"]
async fn a_database_that_overlayfs_copies_up_keeps_the_commits_in_its_wal() {
    for script in ["", "rm locks.db-sessions/checkpoint", "sed -i 's/ .*/ 0/' locks.db-sessions/checkpoint"] {
        let [image, changes, container] = [(); 3].map(|()| TestDir::new());
        image.create().await;
        crash_after_write(&image).await;
        shell(&image, script);
        let _mount = Mount::overlay(&image, &changes, &container);

        shell(&container, "chmod 660 locks.db");

        assert!(has_register(&container, "r").await, "{script}");
    }
}

#[tokio::test]
async fn tokens_keep_increasing_after_an_online_restore() {
    let dir = TestDir::new();
    let (mut worker, _) = dir.holder(LONG_TTL).await;
    worker.request("release", "released").await;
    shell(&dir, "sqlite3 -cmd '.timeout 60000' locks.db '.backup backup.db'");
    let forgotten = worker.request("lock", "held").await;
    worker.request("release", "released").await;
    shell(&dir, "sqlite3 -cmd '.timeout 60000' locks.db '.restore backup.db'");
    assert!(worker.request("lock", "held").await > forgotten);
}

#[tokio::test]
#[ignore = "needs strace, and permission to trace"]
async fn deleting_the_shm_file_does_not_lose_acknowledged_writes() {
    let dir = TestDir::new();
    dir.create().await;
    let mut old = start_worker(&dir.url(LONG_TTL), &[]);
    let trace = dir.path("trace");
    old.expect("connected").await;

    // Delays the worker's next write to the log.
    let mut strace = std::process::Command::new("strace")
        .args(["-f", "-e", "trace=pwrite64", "-e", "inject=pwrite64:delay_enter=3s:when=1", "-p"])
        .arg(old.pid().unwrap().to_string())
        .stderr(fs::File::create(&trace).unwrap())
        .spawn()
        .unwrap();
    until(async || fs::read_to_string(&trace).unwrap().contains("attached")).await;

    old.send("write").await;
    until(async || fs::read_to_string(&trace).unwrap().contains("pwrite64")).await;
    fs::remove_file(dir.path("locks.db-shm")).unwrap();
    // The worker notices the deletion at its next request.
    old.send("write").await;

    let coordinator = leasehold::connect(&(dir.url(LONG_TTL) + "&connect_timeout=2m")).await.unwrap();
    coordinator.register("new").write("value").await.unwrap();
    let reply = old.line().await.unwrap();
    old.kill().await;
    strace.wait().unwrap();
    let _ = coordinator.shutdown(TEST_TIMEOUT).await;

    let next = dir.connect().await;
    assert!(next.register("new").read().await.unwrap().is_some(), "the new session's write is lost");
    let is_kept = next.register("r").read().await.unwrap().is_some();
    assert!(is_kept || reply != "written", "the acknowledged write is lost");
}
