//! Crash recovery with the `recovery_dir` option.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use leasehold::admin::Recipe;
use leasehold::interop::ClientLayout;
use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::{Coordinator, ErrorKind, FencingToken};
use leasehold_fixtures::process::{Worker, commands, test_arguments};
use leasehold_fixtures::{spawn_lock, test_module};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::{is_busy, soon};
use tempfile::TempDir;
use tokio::time::sleep;

use super::process::{Service, on_every_service};

on_every_service!(
    restart_after_a_crash_removes_stale_entries_for_every_recipe,
    recovery_never_takes_locks_from_a_live_process
);
test_module!(postgres, super::Service::postgres().await,
    restart_after_a_crash_removes_stale_entries_for_every_recipe recovery_never_takes_locks_from_a_live_process);

/// No session expires during a test, so only a recovery can remove an entry.
const TTL: u64 = 600;

/// The time for several scans and a removal.
const QUIET: Duration = Duration::from_millis(500);

fn url(service: &Service, directory: &Path) -> String {
    format!("{}&recovery_dir={}", service.url(TTL), directory.display())
}

fn new_directory() -> (TempDir, PathBuf) {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("recovery");
    (parent, directory)
}

/// The process that dies. Starts a child for `child`, and prints the token of its last mutex.
#[tokio::test]
#[ignore = "runs only as a worker process"]
async fn holder_process() {
    let Some([url, what]) = test_arguments() else { return };
    let coordinator = leasehold::connect(&url).await.unwrap();

    let mut kept = Vec::<Box<dyn Send>>::new();
    for word in what.split(' ') {
        kept.push(match word {
            "writer" => Box::new(coordinator.rw_lock(word).write().await.unwrap()),
            "reader" => Box::new(coordinator.rw_lock(word).read().await.unwrap()),
            "permit" => Box::new(coordinator.semaphore(word, 1).acquire().await.unwrap()),
            "leader" => Box::new(coordinator.election(word).value("old").campaign().await.unwrap()),
            "member" => Box::new(coordinator.group(word).join("old").await.unwrap()),
            "waiter" => Box::new(spawn_lock(coordinator.mutex(word))),
            "minimum" => {
                Box::new(coordinator.mutex(word).min_hold(Duration::from_secs(TTL)).lock().await.unwrap())
            }
            "/foreign" => {
                // The value of an own entry, which has the id of this process.
                let value =
                    coordinator.admin().contenders(Recipe::Mutex, "plain").await.unwrap().remove(0).raw_value;
                let election = coordinator.at(ClientLayout::EtcdV3, word).election().unwrap();
                Box::new(election.clone().value(value).campaign().await.unwrap())
            }
            "child" => {
                let mut child = Command::new("sleep");
                println!("child {}", child.arg("600").stdout(Stdio::null()).spawn().unwrap().id());
                continue;
            }
            _ => Box::new(coordinator.mutex(word).lock().await.unwrap()),
        });
    }

    let guard = coordinator.mutex("last").lock().await.unwrap();
    println!("holds {}", guard.fencing_token());
    commands().recv().await;
}

fn start(url: &str, what: &str) -> Worker {
    Worker::start_test("processes::restart::holder_process", &[url, what])
}

async fn wait_for_len(coordinator: &Coordinator, recipe: Recipe, name: &str, length: usize) {
    soon(async { while coordinator.admin().contenders(recipe, name).await.unwrap().len() != length {} })
        .await;
}

async fn restart_after_a_crash_removes_stale_entries_for_every_recipe(service: Service) {
    let (_parent, directory) = new_directory();
    let url = url(&service, &directory);
    let other = leasehold::connect(&service.url(TTL)).await.unwrap();
    let blocking = other.mutex("waiter").lock().await.unwrap();

    let mut old = start(&url, "writer reader permit leader member waiter minimum next unused");
    let token: FencingToken = old.expect("holds ").await.parse().unwrap();
    let next = spawn_lock(other.mutex("next"));
    for name in ["waiter", "next"] {
        wait_for_len(&other, Recipe::Mutex, name, 2).await;
    }
    old.kill().await;

    let coordinator = leasehold::connect(&url).await.unwrap();
    assert!(coordinator.mutex("last").try_lock().await.unwrap().fencing_token() > token);
    drop(soon(coordinator.rw_lock("writer").read()).await.unwrap());
    drop(soon(coordinator.semaphore("permit", 1).acquire()).await.unwrap());
    drop(soon(coordinator.election("leader").value("new").campaign()).await.unwrap());

    let _shared = (
        coordinator.rw_lock("reader").read().await.unwrap(),
        coordinator.group("member").join("new").await.unwrap(),
    );
    wait_for_len(&other, Recipe::RwLock, "reader", 1).await;
    wait_for_len(&other, Recipe::Group, "member", 1).await;

    // The restarted process does not overtake, and does not remove live holders.
    let behind = ["next", "waiter"].map(|name| spawn_lock(coordinator.mutex(name)));
    let next = soon(next).await.unwrap().unwrap();
    assert!(is_busy(coordinator.mutex("minimum").try_lock_for(QUIET).await));
    assert!(blocking.is_held() && next.is_held() && !behind.iter().any(|wait| wait.is_finished()));

    drop((next, blocking));
    for wait in behind {
        drop(soon(wait).await.unwrap().unwrap());
    }
    wait_for_len(&other, Recipe::Mutex, "unused", 1).await;

    drop(_shared);
    coordinator.shutdown(Duration::from_secs(TTL)).await.unwrap();
    soon(async {
        while fs::read_dir(&directory).unwrap().count() != 1 {
            sleep(QUIET / 10).await;
        }
    })
    .await;
}

#[tokio::test]
async fn single_flight_waiter_detects_a_crashed_holder() {
    let service = Service::etcd().await;
    let (_parent, directory) = new_directory();
    let url = url(&service, &directory);
    let mut holder = start(&url, "plain");
    holder.expect("holds ").await;

    let coordinator = leasehold::connect(&url).await.unwrap();
    let flight = coordinator.single_flight("last");
    let loading = flight.get_or_load(async || Ok::<_, ()>(None), async |_| Ok(7));
    let kill = async {
        wait_for_len(&coordinator, Recipe::Mutex, "last", 2).await;
        holder.kill().await;
    };
    assert_eq!(tokio::join!(soon(loading), kill).0.unwrap(), Ok(7));
}

async fn recovery_never_takes_locks_from_a_live_process(service: Service) {
    let (parent, directory) = new_directory();
    let direct = url(&service, &directory);
    let endpoint = direct.split(['/', '@', '?']).find(|part| part.starts_with("127.")).unwrap();
    let link = Proxy::start(endpoint).await;
    let mut holder = start(&direct.replace(endpoint, &link.endpoint()), "plain");
    holder.expect("holds ").await;
    let file = fs::read_dir(&directory).unwrap().next().unwrap().unwrap().path();

    let assert_kept = async |case: &str, directory: &Path| {
        let coordinator = leasehold::connect(&url(&service, directory)).await.unwrap();
        assert!(is_busy(coordinator.mutex("last").try_lock().await), "{case}");
        // A slow service gives an error.
        let error = coordinator.mutex("last").try_lock_for(QUIET).await.expect_err(case);
        assert!(matches!(error.kind(), ErrorKind::Busy | ErrorKind::Unavailable), "{error}");
    };
    assert_kept("a second start", &directory).await;

    holder.pause();
    assert_kept("SIGSTOP", &directory).await;
    holder.resume();

    link.cut();
    assert_kept("a cut connection", &directory).await;

    // Only the holder's file is copied: the dropped coordinators are still deleting their files.
    let copy = parent.path().join("copy");
    DirBuilder::new().mode(0o700).create(&copy).unwrap();
    assert!(Command::new("cp").arg("-a").args([&file, &copy]).status().unwrap().success());
    assert_kept("a copied directory", &copy).await;

    fs::copy(&file, copy.join("file")).unwrap();
    fs::remove_file(&file).unwrap();
    assert_kept("a deleted file", &directory).await;

    fs::rename(copy.join("file"), &file).unwrap();
    assert_kept("a restored file", &directory).await;
}

#[tokio::test]
async fn recovery_waits_for_child_processes_and_skips_foreign_entries() {
    let service = Service::etcd().await;
    let (_parent, directory) = new_directory();
    let url = url(&service, &directory);

    for include in [true, false] {
        let what = if include { "plain /foreign child" } else { "child" };
        let mut old = start(&format!("{url}&include_children={include}"), what);
        let child = old.expect("child ").await;
        old.expect("holds ").await;
        old.kill().await;
        let kill_child = || assert!(Command::new("kill").arg(&child).status().unwrap().success());

        let coordinator = leasehold::connect(&url).await.unwrap();
        let waiting = spawn_lock(coordinator.mutex("last"));
        if include {
            sleep(QUIET).await;
            assert!(!waiting.is_finished());
            kill_child();
        }

        soon(waiting).await.unwrap().unwrap().release().await.unwrap();
        if !include {
            kill_child();
        }

        let foreign = coordinator.at(ClientLayout::EtcdV3, "/foreign").election().unwrap();
        assert!(is_busy(foreign.try_campaign().await));
    }
}

#[tokio::test]
async fn recovery_adds_one_read_per_contended_lock_and_none_otherwise() {
    let (_parent, directory) = new_directory();
    let mut old = start(&format!("memory://?ttl={TTL}s&recovery_dir={}", directory.display()), "plain");
    old.expect("holds ").await;
    old.kill().await;

    let service = MemoryService::new();
    let reads = Arc::new(AtomicU64::new(0));
    let counted = reads.clone();
    service.on_call(move |call| {
        counted.fetch_add(u64::from(call.operation == Operation::Entries), Ordering::Relaxed);
        Fault::None
    });

    let builder = Coordinator::builder(service.backend()).ttl(Duration::from_secs(TTL));
    let coordinator = builder.recovery_dir(&directory).connect().await.unwrap();
    let files = || {
        let describe = |file: fs::DirEntry| (file.file_name(), file.metadata().unwrap().modified().unwrap());
        fs::read_dir(&directory).unwrap().flatten().map(describe).collect::<Vec<_>>()
    };
    let before = files();

    let _free = (
        coordinator.mutex("a").lock().await.unwrap(),
        coordinator.rw_lock("a").read().await.unwrap(),
        coordinator.semaphore("a", 2).acquire().await.unwrap(),
        coordinator.group("a").join("").await.unwrap(),
    );
    for _ in 0..3 {
        assert!(is_busy(coordinator.mutex("a").try_lock().await));
    }

    assert_eq!((reads.load(Ordering::Relaxed), files()), (1, before));
}
