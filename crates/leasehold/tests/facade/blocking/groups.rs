//! Tests of the blocking group.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::mpsc;
use std::thread;
use std::time::Instant;

use leasehold::ErrorKind;
use leasehold::blocking::{Coordinator, wait};
use leasehold::group::OwnedItem;
use leasehold::group::{GroupEvent, Member};
use leasehold::memory::MemoryService;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

use super::{SHORT_TIMEOUT, TIMEOUT, expire, open, wait_until_empty};

fn values(members: &[Member]) -> Vec<&[u8]> {
    members.iter().map(|member| &member.value()[..]).collect()
}

#[test]
fn events_report_joins_updates_and_departures() {
    let service = MemoryService::new();
    let one = open(&service).group("one");
    let two = open(&service).group("one");
    assert_eq!(two.members().unwrap(), []);
    let mut events = two.events().unwrap();
    let mut states = two.watch().unwrap();
    assert_eq!((events.name(), states.name()), ("one", "one"));
    assert_eq!(states.next(), Some(vec![]));
    assert_eq!(states.next_for(SHORT_TIMEOUT).unwrap(), None, "nothing has changed");

    let membership = one.join("a").unwrap();
    let Some(GroupEvent::Joined(joined)) = events.next() else { panic!("expected a join") };
    assert_eq!((joined.id(), &joined.value()[..]), (membership.id(), &b"a"[..]));
    assert_eq!(states.next_for(TIMEOUT).unwrap().expect("in time"), [joined]);

    membership.set_value("b").unwrap();
    let Some(GroupEvent::Changed(changed)) = events.next() else { panic!("expected a change") };
    assert_eq!((changed.id(), &changed.value()[..]), (membership.id(), &b"b"[..]));

    let another = one.join("c").unwrap();
    let Some(GroupEvent::Joined(joined)) = events.next() else { panic!("expected a second join") };
    assert_eq!(joined.id(), another.id());
    assert_eq!(values(&two.members().unwrap()), [b"b", b"c"]);

    membership.release().unwrap();
    let Some(GroupEvent::Left(left)) = events.next() else { panic!("expected a departure") };
    assert_eq!(left, changed);

    drop(another);
    let Ok(Some(GroupEvent::Left(left))) = events.next_for(TIMEOUT) else {
        panic!("expected a second departure")
    };
    assert_eq!(left, joined);
    wait_until_empty(&service);

    assert_eq!(open(&service).group("\0").join("").unwrap_err().kind(), ErrorKind::InvalidName);
    assert_eq!(open(&service).group("\0").watch().unwrap_err().kind(), ErrorKind::InvalidName);
}

#[test]
fn watch_iterators_end_on_shutdown() {
    let service = MemoryService::new();
    let coordinator = open(&service);
    let group = coordinator.group("one");
    let mut states = group.watch().unwrap();
    let mut events = group.events().unwrap();
    let watching = thread::spawn(move || {
        let seen = (states.by_ref().collect::<Vec<_>>(), events.by_ref().collect::<Vec<_>>());
        assert_eq!((states.next(), events.next()), (None, None), "the iterators are fused");
        let errors = [states.next_for(TIMEOUT).unwrap_err(), events.next_for(TIMEOUT).unwrap_err()];
        assert!(errors.iter().all(|error| (error.kind(), error.name()) == (ErrorKind::Closed, Some("one"))));
        seen
    });
    coordinator.shutdown(TIMEOUT).unwrap();
    let (states, events) = watching.join().unwrap();
    assert!(states.len() <= 1 && events.is_empty(), "{states:?} {events:?}");
}

#[test]
fn persistent_membership_rejoins_after_a_loss() {
    let service = MemoryService::new();
    let coordinator = open(&service);
    let watching = open(&service);
    let group = coordinator.group("one");
    let persistent = group.join_persistent("a").unwrap();
    let first = persistent.id().unwrap();

    let mut states = watching.group("one").watch().unwrap();
    let mut until = |reached: &dyn Fn(&[Member]) -> bool| states.find(|state| reached(state)).unwrap();
    until(&|state| state.iter().any(|member| member.id() == first));

    expire(&service, &coordinator);
    persistent.set_value("b");
    let again = until(&|state| values(state) == [b"b"]);
    assert_ne!(again[0].id(), first, "another membership");

    // Observers may see the new membership before its own task does.
    let deadline = Instant::now() + TIMEOUT;
    while persistent.id() != Some(again[0].id()) {
        assert!(Instant::now() < deadline, "{:?}", persistent.id());
        thread::yield_now();
    }

    persistent.release().unwrap();
    assert_eq!(watching.group("one").members().unwrap(), []);

    let persistent = group.join_persistent("c").unwrap();
    let ended = persistent.ended();
    let waiter = thread::spawn(move || wait(ended));
    coordinator.shutdown(TIMEOUT).unwrap();
    assert_eq!(waiter.join().unwrap().kind(), ErrorKind::Closed);
    persistent.release().unwrap();
    wait_until_empty(&service);
}

#[test]
fn shutdown_during_a_persistent_membership_closure_returns_closed() {
    let coordinator = open(&MemoryService::new());
    let group = coordinator.group("one");
    assert!(group.join_persistent("a").unwrap().with(|membership| membership.id().is_some()).unwrap());
    assert_eq!(group.members().unwrap(), []);
    let ended = group.join_persistent("a").unwrap().with(|membership| {
        coordinator.shutdown(TIMEOUT).unwrap();
        wait(membership.ended());
    });
    assert_eq!(ended.unwrap_err().kind(), ErrorKind::Closed);
}

/// The complete version of the partition example in the `blocking` documentation.
#[test]
fn items_are_divided_among_threads() {
    const ITEMS: [&str; 5] = ["a", "b", "c", "d", "e"];
    let service = MemoryService::new();
    let coordinators: [Coordinator; 2] = [open(&service), open(&service)];

    let (worked, works) = mpsc::channel();
    let (stops, runs): (Vec<_>, Vec<_>) = coordinators
        .iter()
        .map(|coordinator| {
            let partition = coordinator.group("workers").as_async().partition(ITEMS).unwrap();
            let (stop, stopped) = oneshot::channel::<()>();
            let worked = worked.clone();
            let run = thread::spawn(move || {
                let work = async move |item: OwnedItem| {
                    let in_thread = move || {
                        worked.send((item.item().to_owned(), item.fencing_token()))?;
                        wait(item.unless_stopped(pending()))?
                    };
                    spawn_blocking(in_thread).await?
                };
                let runtime = Builder::new_current_thread().build().unwrap();
                runtime.block_on(partition.run(stopped, work))
            });
            (stop, run)
        })
        .unzip();
    drop(worked);

    let mut owned = BTreeSet::new();
    while owned.len() < ITEMS.len() {
        owned.insert(works.recv_timeout(TIMEOUT).unwrap().0);
    }

    stops.into_iter().for_each(|stop| stop.send(()).unwrap());
    runs.into_iter().for_each(|run| run.join().unwrap().unwrap());
    wait_until_empty(&service);
}

#[test]
fn a_thread_can_route_to_the_members_of_a_partition() {
    let service = MemoryService::new();
    let group = open(&service).group("one");
    let mut assignments = group.watch_assignment().unwrap();
    assert_eq!(assignments.next().unwrap().member_for("a"), None);

    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let partition = group.as_async().partition(["a"]).unwrap().value("address");
    runtime.spawn(async move { partition.run(pending::<()>(), |_| pending()).await });

    let assignment = assignments.next_for(TIMEOUT).unwrap().expect("in time");
    assert_eq!(assignment.member_for("a").unwrap().value(), "address");
    assert_eq!(group.assignment().unwrap(), assignment);
}
