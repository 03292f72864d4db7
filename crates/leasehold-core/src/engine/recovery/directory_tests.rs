use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};

use super::*;
use crate::util::environment::Clock;

const TTL: Duration = Duration::from_secs(15);

fn try_open(path: &Path, needs_record: bool) -> Result<Directory, BackendError> {
    let options = SessionOptions {
        namespace: Default::default(),
        ttl: TTL,
        connect_timeout: TTL,
        request_timeout: TTL,
        clock: Clock::system(),
        include_children: false,
    };
    Directory::open(path, needs_record, &options)
}

/// Returns a temporary directory, the path of a recovery directory inside it, and an open handle to
/// the latter.
fn observer() -> (tempfile::TempDir, PathBuf, Directory) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("new/recovery");
    let directory = try_open(&path, false).unwrap();
    (folder, path, directory)
}

/// Releases the file lock, as the kernel does when a process exits.
fn kill(directory: Directory) -> (Arc<str>, PathBuf) {
    directory.own_lock.lock().as_ref().unwrap().unlock().unwrap();
    (directory.own_id().unwrap(), directory.own_file().unwrap())
}

fn make_older(path: &Path, age: Duration) {
    File::open(path).unwrap().set_modified(SystemTime::now() - age).unwrap();
}

#[test]
fn recovery_file_keeps_its_stored_format() {
    let (_folder, path, observer) = observer();

    for (needs_record, proof, record) in [(false, "process", ""), (true, "job", "ended\n")] {
        let (id, file) = kill(try_open(&path, needs_record).unwrap());
        if needs_record {
            JobRecord::open(&file).unwrap().record_end().unwrap();
        }

        let device = file.metadata().unwrap().dev();
        let identity = format!("{} {device} {}", observer.boot, FileId::at(&file).unwrap());
        let expected = format!("leasehold-recovery-1 {id} {identity} {proof} 15\n{record}");
        assert_eq!(fs::read_to_string(path.join(format!("{id}.lock"))).unwrap(), expected);
        assert!(observer.scan().contains(&id));
        assert!(path.join(format!("{id}.dead")).exists());
    }
}

#[test]
fn process_counts_as_dead_only_after_it_exits() {
    let (_folder, path, observer) = observer();
    assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o700);
    drop(try_open(&path, false).unwrap());
    try_open(&path, false).unwrap().remove_own_file().unwrap();
    assert!(observer.scan().is_empty());
    let (id, _) = kill(try_open(&path, false).unwrap());
    for _ in 0..2 {
        assert_eq!(observer.scan(), [id.clone()].into());
    }
    assert_eq!(fs::read_dir(&path).unwrap().count(), 3);
}

#[test]
fn supervisor_counts_as_dead_only_after_it_and_its_job_exit() {
    let (_folder, path, observer) = observer();
    let [first, second] = [(); 2].map(|()| try_open(&path, true).unwrap());
    let [early, late] = [&first, &second].map(|it| JobRecord::open(&it.own_file().unwrap()).unwrap());
    early.record_end().unwrap();
    let (second, _) = kill(second);
    assert!(observer.scan().is_empty());
    late.record_end().unwrap();
    let (first, _) = kill(first);
    assert_eq!(observer.scan(), [first, second].into());
}

#[test]
fn copied_renamed_or_corrupt_lock_files_are_ignored() {
    let (folder, path, observer) = observer();
    let living = try_open(&path, false).unwrap();
    let id = living.own_id().unwrap();
    let file = living.own_file().unwrap();
    let copy = folder.path().join("copy");
    fs::copy(&file, &copy).unwrap();
    fs::rename(&copy, &file).unwrap();
    assert!(observer.scan().is_empty(), "the file was replaced by a copy");

    let (_, dead) = kill(try_open(&path, false).unwrap());
    fs::rename(&dead, path.join(format!("{id}.dead"))).unwrap();
    assert!(observer.scan().is_empty(), "a dead file named after a live process");

    let (_, dead) = kill(try_open(&path, false).unwrap());
    assert_eq!(observer.scan().len(), 1);
    let dead = dead.with_extension("dead");
    let line = fs::read_to_string(&dead).unwrap();
    let words: Vec<_> = line.split(' ').collect();
    let changed = (0..words.len()).map(|at| {
        let mut words = words.clone();
        words[at] = "7";
        words.join(" ")
    });
    for damaged in changed.chain((0..line.len()).map(|end| line[..end].to_owned())) {
        fs::write(&dead, &damaged).unwrap();
        assert!(observer.scan().is_empty(), "{damaged:?}");
    }
    fs::write(&dead, line).unwrap();
    assert_eq!(observer.scan().len(), 1);
}

#[test]
fn old_files_are_deleted_unless_they_are_locked_or_foreign() {
    let (_folder, path, observer) = observer();
    let (_, dead) = kill(try_open(&path, false).unwrap());
    let damaged = path.join("0".repeat(32) + ".lock");
    let foreign = path.join("notes.lock");
    symlink(&foreign, path.join("1".repeat(32) + ".lock")).unwrap();
    [&damaged, &foreign].into_iter().for_each(|file| fs::write(file, [255; 600]).unwrap());
    let own = observer.own_file().unwrap();
    [&dead, &damaged, &foreign, &own].into_iter().for_each(|file| make_older(file, 1_000 * TTL));
    assert_eq!(observer.scan().len(), 1, "retention starts when the exit is detected");
    let dead = dead.with_extension("dead");
    make_older(&dead, SLACK + 3 * TTL);
    assert!(observer.scan().is_empty());
    assert_eq!([dead, damaged, foreign, own].map(|file| file.exists()), [false, false, true, true]);
}

#[test]
fn path_must_be_a_directory_that_only_its_owner_can_write_to() {
    let (_folder, path, observer) = observer();
    let refusal = |path: &Path| try_open(path, false).err().unwrap();
    for mode in [0o720, 0o702, 0o1777] {
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        assert!(refusal(&path).to_string().contains("other users can write"), "{mode:o}");
    }
    for path in [observer.own_file().unwrap(), PathBuf::new()] {
        assert_eq!(refusal(&path).kind(), BackendErrorKind::InvalidConfig);
    }
}
