//! The values of an observed queue that has no persistent watch.
//!
//! The sessions have no engine, whose reconciliation would eventually find a change too.

use std::sync::Arc;

use futures::future::{join_all, try_join_all};
use leasehold_core::backend::{
    AttemptIds, BackendError, Entry, KeyKind, KeyPath, Queue, QueueScope, Session, UpdateEntry, WatchTarget,
};
use leasehold_core::config::Namespace;
use leasehold_fixtures::until;
use tokio::task::JoinHandle;

use crate::fixture::*;
use crate::request_log::{Request, RequestLog};
use crate::round_trips::server_without_persistent_watches;

/// A group with eight members, and a session that has read their values.
struct Group {
    members: Arc<dyn Queue>,
    observed: Arc<dyn Queue>,
    entries: Vec<Entry>,
}

impl Group {
    async fn observe(writer: &dyn Session, observer: &dyn Session, ns: &Namespace) -> Self {
        // The name is too long for whatever is left of an exhausted watch budget.
        let path = KeyPath::new(ns, KeyKind::Group, &"g".repeat(200)).unwrap();
        let members = writer.queue(&path);
        let ids = AttemptIds::new().unwrap();
        join_all((0..8).map(|_| enqueue(&*members, &ids))).await;

        let observed = observer.queue(&path);
        observed.view(QueueScope::Observed, &mut |_| {}).await.unwrap();
        let entries = observed.entries().await.unwrap();
        Self { members, observed, entries }
    }

    /// Waits until a member's value differs from the one that was read.
    fn spawn_wait(&self, member: usize) -> JoinHandle<()> {
        let Entry { attempt, mode, version, .. } = self.entries[member];
        let target = WatchTarget::Entry { attempt, mode, version: Some(version) };
        let observed = self.observed.clone();
        tokio::spawn(async move { _ = observed.wait(QueueScope::Observed, target).await.unwrap() })
    }

    async fn set_value(&self, member: usize) {
        let Entry { attempt, mode, .. } = self.entries[member];
        let change = UpdateEntry { attempt, mode, value: "new".into(), if_version: None };
        self.members.update_entry(change).await.unwrap();
    }

    async fn assert_only_the_changed_member_is_reported(&self) {
        let mut changed = self.spawn_wait(3);
        let mut unchanged = self.spawn_wait(4);
        assert!(stays_pending(&mut changed).await);

        self.set_value(3).await;

        soon(changed).await.unwrap();
        assert!(stays_pending(&mut unchanged).await);
    }
}

#[tokio::test]
async fn a_changed_value_is_found_without_persistent_watches() {
    let server = server_without_persistent_watches().await;
    let ns = namespace();
    let session = open(&server.endpoint(), &ns).await;
    let writer = open(&server.endpoint(), &ns).await;

    let group = Group::observe(&*writer, &*session, &ns).await;

    group.assert_only_the_changed_member_is_reported().await;
}

#[tokio::test]
async fn a_changed_value_is_found_beyond_the_watch_budget() {
    let server = server().await;
    let ns = namespace();
    let session = open(&server.endpoint(), &ns).await;
    let writer = open(&server.endpoint(), &ns).await;

    let use_budget = async |number: usize| {
        let queue = session.queue(&KeyPath::new(&ns, KeyKind::Group, &format!("{number:0150}")).unwrap());
        let mut revision = 0;
        queue.view(QueueScope::Observed, &mut |all| revision = all.revision()).await?;
        let target = WatchTarget::Queue { revision };
        Ok::<_, BackendError>(tokio::spawn(async move { queue.wait(QueueScope::Observed, target).await }))
    };
    let _padding = soon(try_join_all((0..700).map(use_budget))).await.unwrap();
    let group = Group::observe(&*writer, &*session, &ns).await;

    group.assert_only_the_changed_member_is_reported().await;
}

#[tokio::test]
async fn another_read_of_a_changed_value_does_not_hide_it_from_a_waiter() {
    let server = server_without_persistent_watches().await;
    let ns = namespace();
    let session = open(&server.endpoint(), &ns).await;
    let writer = open(&server.endpoint(), &ns).await;
    let group = Group::observe(&*writer, &*session, &ns).await;
    let mut changed = group.spawn_wait(0);
    assert!(stays_pending(&mut changed).await);

    group.set_value(0).await;
    group.observed.entries().await.unwrap();

    soon(changed).await.unwrap();
}

#[tokio::test]
async fn unchanged_values_only_cost_a_batched_read() {
    let server = server_without_persistent_watches().await;
    let log = RequestLog::start(server.endpoint()).await;
    let ns = namespace();
    let session = open(&log.endpoint, &ns).await;
    let writer = open(&server.endpoint(), &ns).await;
    let group = Group::observe(&*writer, &*session, &ns).await;
    let _waiting = group.spawn_wait(0);

    // The set-up and any reconnection send other requests, so wait for three rounds in a row.
    let mut requests = Vec::new();
    until(async || {
        requests.extend(log.take());
        requests.ends_with(&[Request::BatchedRead; 3])
    })
    .await;
}
