//! Tests of the blocking API together with async code.

use std::future::{pending, ready};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use leasehold::admin::Recipe;
use leasehold::blocking::{wait, wait_for};
use leasehold::memory::MemoryService;
use leasehold::{ErrorKind, blocking};
use leasehold_testkit::is_busy;

use super::{TIMEOUT, open, wait_until_empty};

#[test]
fn blocking_and_async_handles_share_a_session() {
    let service = MemoryService::new();
    let coordinator = open(&service);
    let asynchronous = coordinator.as_async().clone();
    let guard = wait(asynchronous.mutex("one").lock()).unwrap();
    assert!(is_busy(coordinator.mutex("one").try_lock()));
    assert_eq!(service.sessions().len(), 1);
    let guard = blocking::MutexGuard::from(guard);
    wait(guard.into_async().release()).unwrap();
    assert_eq!(coordinator.mutex("\0").lock().unwrap_err().kind(), ErrorKind::InvalidName);
    assert_eq!(blocking::connect("nonsense").unwrap_err().kind(), ErrorKind::InvalidConfig);
    blocking::connect_lazy("memory://").unwrap().mutex("lazy").with(|_| ()).unwrap();
}

fn message(panic: Box<dyn std::any::Any + Send>) -> String {
    match panic.downcast::<String>() {
        Ok(text) => *text,
        Err(panic) => panic.downcast_ref::<&str>().copied().unwrap_or_default().to_owned(),
    }
}

/// A blocking call panics on both runtime flavours and leaves no entry.
#[test]
fn blocking_in_async_code_panics() {
    let service = MemoryService::new();
    let coordinator = open(&service);
    let runtimes = [
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap(),
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap(),
    ];

    for runtime in runtimes {
        let says = |panic| assert!(message(panic).contains("Cannot block the current thread"));
        let refused = |call: &dyn Fn()| says(catch_unwind(AssertUnwindSafe(call)).unwrap_err());
        runtime.block_on(async {
            refused(&|| drop(blocking::connect("memory://")));
            refused(&|| drop(coordinator.mutex("one").lock()));
            refused(&|| drop(coordinator.mutex("one").try_lock()));
            refused(&|| drop(coordinator.mutex("one").with(|_| unreachable!())));
            refused(&|| drop(coordinator.rw_lock("one").read()));
            refused(&|| drop(coordinator.semaphore("one", 1).acquire()));
            refused(&|| drop(coordinator.election("one").campaign()));
            refused(&|| drop(coordinator.election("one").lead(pending::<()>(), |_| unreachable!())));
            refused(&|| drop(coordinator.election("one").watch().unwrap().next()));
            refused(&|| drop(coordinator.group("one").join_persistent("")));
            refused(&|| drop(coordinator.group("one").watch().unwrap().next_for(Duration::ZERO)));
            refused(&|| drop(coordinator.group("one").events().unwrap().next()));
            refused(&|| drop(coordinator.double_barrier("one", 1).enter()));
            refused(&|| drop(coordinator.admin().names(Recipe::Mutex, "")));
            refused(&|| assert!(wait_for(ready(()), TIMEOUT).is_none()));
            refused(&|| drop(coordinator.shutdown(TIMEOUT)));

            let mutex = coordinator.mutex("one");
            let task = tokio::spawn(async move { drop(mutex.lock()) });
            says(task.await.unwrap_err().into_panic());
        });
        assert!(service.keys("").is_empty(), "no request reached the service");
    }

    assert!(!is_busy(coordinator.mutex("one").try_lock()), "the coordinator still works");
}

#[test]
fn blocking_guards_unlock_in_async_code_even_if_release_panics() {
    let service = MemoryService::new();
    let mutex = open(&service).mutex("one");
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let dropped = mutex.lock().unwrap();
    let released = open(&service).mutex("two").lock().unwrap();

    let other = open(&service);
    let election = other.election("one");
    let group = other.group("one");
    let dropped =
        (dropped, election.campaign().unwrap(), group.join("").unwrap(), group.join_persistent("").unwrap());
    let streams = (election.watch().unwrap(), group.watch().unwrap(), group.events().unwrap());
    let persistent = group.join_persistent("").unwrap();
    let leadership = other.election("two").campaign().unwrap();

    runtime.block_on(async {
        drop((dropped, streams));
        catch_unwind(AssertUnwindSafe(|| released.release())).unwrap_err();
        catch_unwind(AssertUnwindSafe(|| persistent.release())).unwrap_err();
        catch_unwind(AssertUnwindSafe(|| leadership.release())).unwrap_err();
    });
    wait_until_empty(&service);
}

#[test]
fn blocking_is_allowed_in_spawn_blocking_and_block_in_place() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    let sums = runtime.block_on(async {
        let work = || blocking::connect("memory://").unwrap().mutex("may wait").with(|_| 1).unwrap();
        let spawned = tokio::task::spawn_blocking(work);
        let in_place = tokio::spawn(async move { tokio::task::block_in_place(work) });
        spawned.await.unwrap() + in_place.await.unwrap()
    });
    assert_eq!(sums, 2);
}
