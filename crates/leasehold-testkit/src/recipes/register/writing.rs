//! Cases for versioned and concurrent writes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use leasehold_core::backend::KeyKind;
use leasehold_core::register::{Updated, VersionedValue};
use leasehold_core::{ErrorKind, OptionalExt};
use tokio::time::sleep;

use crate::fixture::{Fixture, SHORT_TIMEOUT, assert_fails, assert_fails_for, soon, write_raw};
use crate::polls::{poll_counts, poll_times};

pub(super) async fn compare_and_set_requires_the_current_version(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;
    let mine = coordinator.register("one");
    let theirs = other.register("one");
    assert_eq!(mine.read().await.expect("read"), None);
    assert_fails(mine.compare_and_set(7, "early").await, ErrorKind::Conflict);

    let mut last = 0;
    let every_byte: Vec<u8> = (0..=255).collect();
    for value in [Bytes::from_static(b"first"), Bytes::new(), every_byte.into(), Bytes::from_static(b"\n\n")]
    {
        let version = mine.compare_and_set(last, value.clone()).await.expect("the version was right");
        assert!(version > last, "{version} after {last}");
        for stale in [last, 0, version + 1] {
            assert_fails(theirs.compare_and_set(stale, "stale").await, ErrorKind::Conflict);
        }
        assert_eq!(mine.read().await.expect("read"), Some(VersionedValue { value, version }));
        last = version;
    }

    let version = theirs.write("whatever is there").await.expect("written");
    assert!(version > last, "{version} after {last}");
    let seen = soon("the first coordinator sees the write", mine.changed(last))
        .await
        .expect("read")
        .expect("written");
    assert_eq!(seen, VersionedValue { value: "whatever is there".into(), version });
    assert_eq!(coordinator.register("One").read().await.expect("read"), None, "another name");
}

pub(super) async fn exactly_one_concurrent_compare_and_set_succeeds(fixture: Fixture) {
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.direct_coordinator().await];
    let mut version = 0;
    for _ in 0..10 {
        let writes = coordinators
            .iter()
            .flat_map(|coordinator| [coordinator.register("one"), coordinator.register("one")]);
        let writes = writes.enumerate().map(|(number, register)| async move {
            let value = number.to_string();
            (value.clone(), register.compare_and_set(version, value).await.optional().expect("answered"))
        });
        let outcomes = soon("all are answered", join_all(writes)).await;
        let winners: Vec<_> = outcomes.into_iter().filter_map(|(value, won)| Some((value, won?))).collect();
        let [(value, won)] = &winners[..] else { panic!("expected a single winner: {winners:?}") };
        let seen = soon("the write is visible", coordinators[0].register("one").changed(version))
            .await
            .expect("read");
        assert_eq!(seen, Some(VersionedValue { value: value.clone().into(), version: *won }));
        version = *won;
    }
}

/// Adds one to the number in a register.
fn plus_one(seen: Option<VersionedValue>) -> Option<Bytes> {
    Some((number(seen.as_ref()) + 1).to_string().into())
}

fn number(seen: Option<&VersionedValue>) -> u64 {
    seen.map_or(0, |seen| {
        let text = std::str::from_utf8(&seen.value).expect("a number");
        text.parse().expect("a number")
    })
}

pub(super) async fn concurrent_updates_are_each_applied_once(fixture: Fixture) {
    const UPDATES: u64 = 10;
    let coordinators =
        [fixture.coordinator().await, fixture.coordinator().await, fixture.direct_coordinator().await];
    let computed = AtomicU64::new(0);

    let registers = coordinators
        .iter()
        .flat_map(|coordinator| [coordinator.register("one"), coordinator.register("one")]);
    let tasks = registers.map(async |register| {
        for _ in 0..UPDATES {
            let updated = register.update(|seen| {
                computed.fetch_add(1, Ordering::SeqCst);
                plus_one(seen)
            });
            assert!(updated.await.expect("updated").written().is_some());
        }
    });
    soon("all have updated", join_all(tasks)).await;

    let updates = 2 * coordinators.len() as u64 * UPDATES;
    let seen = coordinators[0].register("one").update(|_| None).await.expect("read");
    assert_eq!(seen, Updated::Declined);
    let last = coordinators[1].register("one").update(plus_one).await.expect("updated").written();
    assert_eq!(number(last.as_ref()), updates + 1);
    assert!(computed.load(Ordering::SeqCst) >= updates);
}

pub(super) async fn an_update_retries_on_conflict_until_its_timeout(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;
    let register = coordinator.register("one");
    let rival = other.register("one");

    // A write from inside the closure always causes a conflict. The closure may block, because the
    // driver has its own thread.
    let interfere =
        || futures::executor::block_on(rival.update(plus_one)).expect("updated").written().expect("written");

    let mut runs = 0;
    let updated = register.update(|seen| {
        runs += 1;
        if runs <= 3 {
            interfere();
        }
        plus_one(seen)
    });
    let written = soon("the update eventually succeeds", updated).await.expect("updated").written();
    assert_eq!((number(written.as_ref()), runs), (4, 4));

    for acquire_timeout in [Duration::ZERO, SHORT_TIMEOUT] {
        let mut runs = 0;
        let mut last = None;
        let outrun = register.update_for(acquire_timeout, |seen| {
            runs += 1;
            last = Some(interfere());
            plus_one(seen)
        });

        assert_fails(soon("the update times out", outrun).await, ErrorKind::Conflict);
        assert!(runs == 1 || !acquire_timeout.is_zero(), "a zero timeout allows one attempt: {runs}");
        let last = last.expect("the closure ran");
        assert_eq!(rival.read().await.expect("read"), Some(last.clone()), "nothing was written");
        let _ = soon("the write is visible", register.changed(last.version - 1)).await.expect("read");
    }

    let before = register.read().await.expect("read");
    assert_eq!(register.update(|_| None).await.expect("answered"), Updated::Declined);
    assert_eq!(register.read().await.expect("read"), before);
}

pub(super) async fn a_write_with_a_lost_reply_is_indeterminate(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let coordinator = fixture.coordinator().await;
    let other = fixture.direct_coordinator().await;

    other.register("one").write("before").await.expect("written");
    other.register("two").write("before").await.expect("written");
    let version = coordinator.register("two").read().await.expect("read").expect("written").version;

    fixture.service.cut_replies().await;
    let blind = coordinator.register("one");
    let conditional = coordinator.register("two");
    let (blind, conditional) = tokio::join!(
        soon("an answer", blind.write("after")),
        soon("an answer", conditional.compare_and_set(version, "after")),
    );

    let errors = [("one", blind.expect_err("no reply")), ("two", conditional.expect_err("no reply"))];
    for (name, error) in &errors {
        // `Unavailable` means that the connection was already broken, so the request was not sent.
        assert!(matches!(error.kind(), ErrorKind::Indeterminate | ErrorKind::Unavailable), "{error}");
        assert_eq!(
            (error.name(), error.is_retryable()),
            (Some(*name), error.kind() == ErrorKind::Unavailable)
        );
    }

    fixture.service.heal().await;
    for (name, error) in errors {
        let seen = other.register(name).read().await.expect("read").expect("written").value;
        let applied = seen == "after";
        assert!(applied || seen == "before", "{seen:?}");
        assert!(
            !applied || error.kind() == ErrorKind::Indeterminate,
            "applied, but reported as failed: {error}"
        );

        soon("writes succeed again", async {
            while coordinator.register(name).write("again").await.is_err() {}
        })
        .await;
    }
}

pub(super) async fn invalid_names_and_oversized_values_are_rejected(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    for name in ["", "a\0", &"x".repeat(256)] {
        let register = coordinator.register(name);
        assert_fails_for(register.read().await, ErrorKind::InvalidName, name);
        assert_fails_for(register.write("x").await, ErrorKind::InvalidName, name);
        assert_fails_for(register.update(plus_one).await, ErrorKind::InvalidName, name);
        assert_fails_for(register.changed(0).await, ErrorKind::InvalidName, name);
        assert_fails_for(coordinator.counter(name).add(1).await, ErrorKind::InvalidName, name);
    }

    let large = Bytes::from(vec![b'x'; coordinator.capabilities().max_value_bytes]);
    let register = coordinator.register("large");
    assert_fails(register.write(large.clone()).await, ErrorKind::TooLarge);
    assert_fails(register.compare_and_set(0, large.clone()).await, ErrorKind::TooLarge);
    assert_fails(register.update(|_| Some(large.clone())).await, ErrorKind::TooLarge);
    assert_eq!(register.read().await.expect("read"), None);

    let fits = large.slice(1024..);
    register.write(fits.clone()).await.expect("written");
    assert_eq!(register.read().await.expect("read").expect("written").value, fits);
}

pub(super) async fn foreign_data_is_reported_as_corrupt(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let foreign_client = fixture.direct_session().await;
    let path = fixture.path_of(KeyKind::Register, "one");
    for foreign in [&b"7"[..], b"", b"\xff\n"] {
        write_raw(&foreign_client, &path, foreign).await;
        let register = coordinator.register("one");
        soon("the foreign data is visible", async { while register.read().await.is_ok() {} }).await;
        assert_fails_for(register.read().await, ErrorKind::Corrupt, "one");
        assert_fails_for(register.update(plus_one).await, ErrorKind::Corrupt, "one");
        assert_fails_for(register.changed(0).await, ErrorKind::Corrupt, "one");
        assert_fails_for(coordinator.counter("one").read().await, ErrorKind::Corrupt, "one");
        let mut watch = register.watch().expect("a valid name");
        assert!(soon("the error is reported", watch.next()).await.expect("an item").is_err());
        assert!(soon("the end", watch.next()).await.is_none());
        register.write("ours").await.expect("an unconditional write ignores the old value");
        assert_eq!(register.read().await.expect("read").expect("written").value, "ours");
    }
}

pub(super) async fn a_dropped_update_is_applied_at_most_once(fixture: Fixture) {
    let coordinator = fixture.coordinator().await;
    let counter = coordinator.counter("one");
    let poll_interval = Duration::from_micros(300);

    let mut before = 0;
    for polls in poll_counts() {
        let finished = poll_times(counter.add(1), polls, poll_interval).await;
        // An update in flight is applied before this addition, or never.
        let after = counter.add(1).await.expect("added");
        assert!(
            (before + 1..=before + 2).contains(&after),
            "{after} after {before}, dropped after {polls} polls"
        );

        if let Some(sum) = finished {
            assert_eq!((sum.expect("added"), after), (before + 1, before + 2));
            break;
        }

        sleep(poll_interval * 10).await;
        assert_eq!(counter.read().await.expect("read"), after, "no late update is applied");
        before = after;
    }
}
