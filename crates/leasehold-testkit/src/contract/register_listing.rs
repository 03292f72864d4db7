//! Cases for listing registers.

use std::sync::Arc;

use futures::future::join_all;
use leasehold_core::backend::{KeyKind, KeyPath, Session, SessionOptions};
use leasehold_core::config::Namespace;

use super::deletion::delete;
use super::naming::unusual_names;
use super::queue_client::*;
use super::registers::{apply, read};

async fn page(session: &Arc<dyn Session>, kind: KeyKind, after: &str, count: usize) -> Vec<KeyPath> {
    soon("a listing finishes", session.registers(kind, "", after, count)).await.expect("the listing succeeds")
}

/// Lists all registers of a kind, in pages of `count`.
async fn list(session: &Arc<dyn Session>, kind: KeyKind, count: usize) -> Vec<KeyPath> {
    let mut all: Vec<KeyPath> = Vec::new();
    loop {
        let next = page(session, kind, all.last().map_or("", KeyPath::last_segment), count).await;
        let is_last = next.len() < count;
        all.extend(next);
        assert!(all.is_sorted_by(|first, second| first < second), "{all:?}");
        if is_last {
            return all;
        }
    }
}

/// Creates registers with their names as values, and returns the sorted paths.
async fn create(
    fixture: &Fixture,
    session: &Arc<dyn Session>,
    kind: KeyKind,
    names: impl IntoIterator<Item = impl AsRef<str>>,
) -> Vec<KeyPath> {
    let mut paths: Vec<_> = names.into_iter().map(|name| fixture.path_of(kind, name.as_ref())).collect();
    join_all(paths.iter().map(|path| apply(session, path, write(path.name(), Some(0))))).await;
    paths.sort();
    paths
}

async fn read_and_delete(session: &Arc<dyn Session>, path: &KeyPath) {
    let stored = read(session, path).await.expect("the register exists");
    assert_eq!(stored.value, path.name());
    delete(session, path, stored.version).await;
}

pub(super) async fn each_register_kind_is_listed_separately(fixture: Fixture) {
    let session = fixture.session().await;
    let other = fixture.session().await;
    let mut created = Vec::new();
    for kind in KeyKind::REGISTERS {
        assert_eq!(list(&other, kind, 10).await, []);
        created.push(create(&fixture, &session, kind, ["shared", kind.segment()]).await);
    }
    for (kind, paths) in KeyKind::REGISTERS.into_iter().zip(created) {
        assert_eq!(list(&other, kind, 10).await, paths);
        read_and_delete(&session, &paths[0]).await;
        assert_eq!(list(&other, kind, 10).await, paths[1..]);
        read_and_delete(&session, &paths[1]).await;
        assert_eq!(list(&other, kind, 10).await, []);
    }
}

pub(super) async fn pagination_accepts_any_string_as_a_cursor(fixture: Fixture) {
    let session = fixture.session().await;
    for kind in [KeyKind::Register, KeyKind::Once] {
        let names = (0..40).map(|number| number.to_string());
        let paths = create(&fixture, &session, kind, names).await;
        for count in [1, 7, 40, 41, usize::MAX] {
            assert_eq!(list(&session, kind, count).await, paths, "in pages of {count}");
        }

        let mut starts = ["", "!", "0", "1", "7f", "8", "a/", "ff", "g", "~", "%", "_", "*", "锁"]
            .map(str::to_owned)
            .to_vec();
        for segment in [0, 17, 39].map(|index| paths[index].last_segment()) {
            starts
                .extend([segment, &segment[..segment.len() - 1], &format!("{segment}!")].map(str::to_owned));
        }

        for after in starts {
            let rest: Vec<_> = paths.iter().filter(|path| *path.last_segment() > *after).cloned().collect();
            for count in [0, 8] {
                let found = page(&session, kind, &after, count).await;
                assert!(rest.starts_with(&found), "after {after:?}: {found:?}");
                assert!(found.len() >= count.min(rest.len()), "after {after:?}: {found:?}");
            }
        }
    }
}

pub(super) async fn registers_can_be_filtered_by_prefix(fixture: Fixture) {
    let session = fixture.session().await;
    for kind in [KeyKind::Register, KeyKind::Once] {
        let numbered = (0..20).flat_map(|number| ["a", "b", "c"].map(|start| format!("{start}{number}")));
        let names = numbered.chain(["b", "b~", "b/", "a~~", "c"].map(str::to_owned));
        let paths = create(&fixture, &session, kind, names).await;

        let whole = paths[30].last_segment();
        for prefix in ["b", "b1", "b%", "0", "d", "~", &whole[..1], whole] {
            let matching = paths.iter().filter(|path| path.last_segment().starts_with(prefix));
            for after in ["", "a~~", "b", "b15", "c"] {
                let rest: Vec<_> =
                    matching.clone().filter(|path| path.last_segment() > after).cloned().collect();
                let listed = soon("a listing finishes", session.registers(kind, prefix, after, 18)).await;
                let found = listed.expect("the listing succeeds");

                assert!(rest.starts_with(&found), "{prefix:?} after {after:?}: {found:?}");
                assert!(found.len() >= rest.len().min(18), "{prefix:?} after {after:?}: {found:?}");
            }
        }
    }
}

pub(super) async fn unusual_names_are_listed_and_deleted_independently(fixture: Fixture) {
    let session = fixture.session().await;
    let other = fixture.session().await;
    for kind in [KeyKind::Register, KeyKind::Once] {
        // A locale-aware collation would sort these names differently.
        let extra = ["a-b", "a.b", "a_b", "a~", "ab", "B", "0", "-", "_", "!format", "{a}", "a:b"];
        let names = unusual_names().chain(extra.map(str::to_owned));
        let paths = create(&fixture, &session, kind, names).await;
        assert_eq!(list(&other, kind, 3).await, paths);
        let (deleted, kept): (Vec<_>, Vec<_>) =
            paths.into_iter().partition(|path| path.name().len() % 2 == 1);
        join_all(deleted.iter().map(|path| read_and_delete(&other, path))).await;
        assert_eq!(list(&session, kind, 1000).await, kept);
        join_all(kept.iter().map(|path| read_and_delete(&other, path))).await;
        assert_eq!(list(&session, kind, 1000).await, []);
    }
}

pub(super) async fn listings_skip_foreign_data_and_nested_namespaces(fixture: Fixture) {
    let session = fixture.session().await;
    for kind in [KeyKind::Register, KeyKind::Once] {
        let paths = create(&fixture, &session, kind, ["a", "m", "z"]).await;

        let directory = KeyPath::prefix(&fixture.namespace, kind);
        let mut nested = Vec::new();
        for below in ["", "a", "ab"] {
            let namespace = Namespace::parse(&format!("{directory}{below}")).expect("a valid namespace");
            let inner =
                ["a", "b", "c"].map(|name| KeyPath::new(&namespace, kind, name).expect("a valid name"));
            let adjust = |options| SessionOptions { namespace, ..options };
            let inner_session = fixture.session_with(fixture.service.backend(), adjust).await;
            join_all(inner.iter().map(|path| apply(&inner_session, path, write("nested", Some(0))))).await;
            nested.push((inner_session, inner));
        }
        fixture.service.insert_foreign_data(&fixture.path_of(kind, "foreign")).await;

        for count in [1, 2, 1000] {
            assert_eq!(list(&session, kind, count).await, paths, "in pages of {count}");
        }
        assert_eq!(read(&session, &fixture.path_of(kind, "ab")).await, None, "a namespace is not a register");

        join_all(paths.iter().map(|path| read_and_delete(&session, path))).await;
        assert_eq!(list(&session, kind, 1).await, []);
        for (inner_session, mut inner) in nested {
            inner.sort();
            assert_eq!(list(&inner_session, kind, 2).await, inner);
        }
    }
}

pub(super) async fn concurrent_deletes_do_not_hide_other_registers(fixture: Fixture) {
    let session = fixture.session().await;
    let other = fixture.session().await;
    for kind in [KeyKind::Register, KeyKind::Once] {
        let names = |suffix| (0..8).map(move |number| format!("{number} {suffix}"));
        let permanent = create(&fixture, &session, kind, names("lasting")).await;
        for _ in 0..3 {
            let temporary = create(&fixture, &other, kind, names("passing")).await;
            let deletions = join_all(temporary.iter().map(|path| read_and_delete(&other, path)));
            let (mut listed, _) = futures::join!(list(&session, kind, 2), deletions);
            listed.retain(|path| !temporary.contains(path));
            assert_eq!(listed, permanent);
        }
        assert_eq!(list(&session, kind, 2).await, permanent);
    }
}
