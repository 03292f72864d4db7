//! Races between the readers and writers of a register.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;

use bytes::Bytes;
use futures::future::join_all;
use leasehold_core::backend::{DeleteOutcome, Mode, RegisterWrite, RegisterWriteOutcome, VersionedValue};

use super::{competitors, rounds, stagger};
use crate::contract::deletion::try_delete;
use crate::contract::guarded_writes::place;
use crate::contract::queue_client::*;
use crate::contract::registers::{apply, put, read, read_unconfirmed};

pub(crate) async fn exactly_one_conditional_change_succeeds_per_version(fixture: Fixture) {
    let clients = competitors(&fixture, 4).await;
    let held = place(&fixture, &clients[0], new_attempt(), Mode::Shared).await;

    for round in rounds(20) {
        let register = fixture.register(&round.to_string());
        let if_held = (round % 2 == 1).then(|| held.clone());
        let mut version = 0;

        // The sessions race to create the register, then to update it, and then one of them
        // tries to delete it while the others update it.
        for deleter in [None, None, Some(round % clients.len())] {
            let changes = clients.iter().enumerate().map(async |(index, client)| {
                if deleter == Some(index) {
                    let outcome = try_delete(&client.session, &register, version).await;
                    return (outcome == DeleteOutcome::Deleted).then_some(0);
                }

                let change = RegisterWrite { if_held: if_held.clone(), ..write("value", Some(version)) };
                match stagger(round * index, put(&client.session, &register, change)).await {
                    RegisterWriteOutcome::Written { version } => Some(version),
                    RegisterWriteOutcome::VersionDiffers => None,
                    RegisterWriteOutcome::NotHeld => panic!("`NotHeld` although the entry exists"),
                }
            });
            let new_versions: Vec<u64> = join_all(changes).await.into_iter().flatten().collect();
            assert_eq!(new_versions.len(), 1, "round {round}: exactly one change to a version must succeed");

            let stored = read(&clients[0].session, &register).await;
            version = stored.map_or(0, |stored| stored.version);
            assert_eq!(version, new_versions[0], "round {round}: a refused change was applied");
        }
    }
}

pub(crate) async fn register_reads_are_monotonic(fixture: Fixture) {
    let clients = competitors(&fixture, 4).await;
    let has_fresh_reads = fixture.service.backend().capabilities().fresh_reads;
    let register = fixture.register("r");

    let newest = Cell::new(0);
    let values = RefCell::new(HashMap::new());
    let observe = |VersionedValue { value, version }: VersionedValue| {
        newest.set(newest.get().max(version));
        let known = values.borrow_mut().insert(version, value.clone());
        assert!(known.is_none_or(|known| known == value), "version {version} has two different values");
    };

    for round in rounds(20) {
        let write_and_read = async |client: &QueueClient| {
            let value = Bytes::from(new_attempt().to_string());
            let known = newest.get();
            let version = apply(&client.session, &register, write(value.clone(), None)).await;
            assert!(version > known, "a write got version {version} after {known}");
            observe(VersionedValue { value, version });

            // The second read finds a cache that the first one has filled.
            for _ in 0..2 {
                let known = newest.get();
                let stored = if has_fresh_reads && round % 2 == 0 {
                    read_unconfirmed(&client.session, &register).await
                } else {
                    read(&client.session, &register).await
                };

                let stored = stored.expect("the register exists");
                assert!(stored.version >= known, "a stale read returned {stored:?} after version {known}");
                observe(stored);
                tokio::task::yield_now().await;
            }
        };

        let turns = clients.iter().enumerate();
        join_all(turns.map(|(index, client)| stagger(round * index, write_and_read(client)))).await;
    }
}
