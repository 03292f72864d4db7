//! Negative controls for the history checker.
//!
//! Each test removes a safeguard from a client or a resource. It then causes a pause, an expiry or
//! a deletion on the memory service. The checker must report exactly the expected violations on
//! every run, and none with all safeguards in place.
//!
//! The faulty code lives here, outside the library: a minimal client of the backend contract, and a
//! resource with configurable fencing.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::FencingToken;
use leasehold::fencing::Fence;
use leasehold::memory::{MemoryBackend, MemoryService};
use leasehold_core::backend::{
    AttemptId, AttemptIds, EnqueueStatus, KeyPath, LockBackend, Mode, QueueScope, Session,
};
use leasehold_fixtures::contract::{contenders, entry_target, lock, try_enqueue, withdraw};
use leasehold_history::{
    Call, Checker, EventKind, History, OpId, Outcome, Recorder, RemovalCause, Report, STALE, ViolationKind,
};
use tokio::time::sleep;

use crate::fixture::{SeededRng, raw_session};

const TTL: Duration = Duration::from_secs(2);
const GRACE: Duration = Duration::from_millis(50);
const RUNS: u64 = 20;

/// The violations that follow when a resource accepts a stale write.
const STALE_WRITE: [ViolationKind; 3] =
    [ViolationKind::TokenRegressed, ViolationKind::LostUpdate, ViolationKind::SectionsOverlap];

/// A service, a lock, a resource and their history.
struct Fixture {
    service: MemoryService,
    path: KeyPath,
    recorder: Recorder,
    resource: Resource,
    rng: SeededRng,
}

impl Fixture {
    fn new(seed: u64, checks: FenceChecks) -> Self {
        let service = MemoryService::with_tokio_time();
        let recorder = Recorder::in_memory("harness", service.backend().clock());
        let path = lock("one");
        Self { service, path, recorder, resource: Resource::new(checks), rng: SeededRng::new(seed) }
    }

    async fn client(&self, name: &str) -> RawClient {
        let backend = self.service.backend();
        let session = raw_session(&backend, TTL).await;
        let recorder = self.recorder.process(name);
        let path = self.path.clone();
        RawClient { backend, session, recorder, path, ids: AttemptIds::new().unwrap() }
    }

    async fn sleep_randomly(&self) {
        sleep(Duration::from_millis(1 + self.rng.below(40))).await;
    }

    fn check_history(&self, checker: Checker) -> Report {
        checker.grace(GRACE).check(&History::new(self.recorder.events()))
    }

    fn assert_exactly(&self, seed: u64, expected: &[ViolationKind]) {
        let report = self.check_history(Checker::new());
        let found: BTreeSet<_> = report.violations.iter().map(|violation| violation.kind).collect();
        assert_eq!(found, BTreeSet::from_iter(expected.iter().copied()), "seed {seed}\n{report}");
    }

    fn entry(&self, hold: &Hold, order: u64, what: fn(String, String, u64) -> EventKind) {
        self.recorder.record(what(self.path.to_string(), hold.attempt.to_string(), order));
    }
}

/// The accesses for which the resource checks fencing tokens.
#[derive(Clone, Copy, PartialEq)]
enum FenceChecks {
    Everything,
    WritesOnly,
    Nothing,
}

struct Resource {
    checks: FenceChecks,
    inside: Mutex<(Fence, u64, u64)>,
}

impl Resource {
    fn new(checks: FenceChecks) -> Self {
        Self { checks, inside: Mutex::new((Fence::new(), 0, 0)) }
    }

    /// Returns the version if the access is accepted.
    fn read(&self, client: &RawClient, hold: &Hold) -> Option<u64> {
        let token = hold.token;
        let op = client.recorder.invoke(Call::Read { resource: "R".into(), token, shared: false });
        let mut inside = self.inside.lock().unwrap();
        if self.checks == FenceChecks::Everything && inside.0.check_exclusive(token).is_err() {
            client.recorder.fail(op, STALE);
            return None;
        }
        client.recorder.ok(op, Outcome::Value { version: inside.1, value: inside.2 });
        Some(inside.1)
    }

    fn write(&self, client: &RawClient, hold: &Hold, based_on: u64) {
        let token = hold.token;
        let value = based_on + 1;
        let op = client.recorder.invoke(Call::Write { resource: "R".into(), token, based_on, value });
        let mut inside = self.inside.lock().unwrap();
        if self.checks != FenceChecks::Nothing && inside.0.check_exclusive(token).is_err() {
            client.recorder.fail(op, STALE);
            return;
        }
        inside.1 += 1;
        inside.2 = value;
        client.recorder.ok(op, Outcome::Written { version: inside.1 });
    }
}

/// A client of the contract, without the library's engine.
struct RawClient {
    backend: MemoryBackend,
    session: Arc<dyn Session>,
    recorder: Recorder,
    path: KeyPath,
    ids: AttemptIds,
}

#[derive(Clone)]
struct Hold {
    op: OpId,
    attempt: AttemptId,
    token: FencingToken,
}

/// The condition under which a client considers the lock granted.
#[derive(Clone, Copy, PartialEq)]
enum GrantCondition {
    /// The client's entry is first in the queue.
    First,
    /// The predecessor was removed. The client does not check its own entry.
    PredecessorGone,
}

impl RawClient {
    fn invoke_acquire(&self) -> OpId {
        let lock = self.path.to_string();
        self.recorder.invoke(Call::Acquire { lock, mode: Mode::Exclusive, only_if_free: false })
    }

    fn granted(&self, op: OpId, token: FencingToken) {
        self.recorder.ok(op, Outcome::Granted { token, session: None });
    }

    /// Creates an entry; its order becomes the token.
    async fn enqueue(&self, op: OpId) -> Hold {
        let attempt = self.ids.next();
        let order = try_enqueue(&*self.session.queue(&self.path), attempt).await.unwrap();
        Hold { op, attempt, token: FencingToken::new(0, order, 0) }
    }

    /// Returns the predecessor, and `true` if the entry `own` exists.
    async fn read_queue(&self, own: AttemptId) -> (Option<AttemptId>, bool) {
        let queue = contenders(&*self.session.queue(&self.path)).await;
        (queue.iter().copied().take_while(|attempt| *attempt != own).last(), queue.contains(&own))
    }

    async fn wait(&self, hold: &Hold, rule: GrantCondition) {
        while let (Some(attempt), _) = self.read_queue(hold.attempt).await {
            self.session.queue(&self.path).wait(QueueScope::Whole, entry_target(attempt)).await.unwrap();
            if rule == GrantCondition::PredecessorGone {
                break;
            }
        }
        self.granted(hold.op, hold.token);
    }

    async fn lock(&self) -> Hold {
        let hold = self.enqueue(self.invoke_acquire()).await;
        self.wait(&hold, GrantCondition::First).await;
        hold
    }

    async fn release(&self, hold: &Hold) {
        let op = self.recorder.invoke(Call::Release { hold: hold.op });
        withdraw(&*self.session.queue(&self.path), hold.attempt).await;
        self.recorder.ok(op, Outcome::Done);
    }

    fn lost(&self, hold: &Hold) {
        self.recorder.record(EventKind::Lost { hold: hold.op, reason: "SessionEnded".into() });
    }
}

/// A reads, pauses beyond its TTL, and writes. B reads during the pause, and writes before or after
/// A.
async fn pause_between_read_and_write(seed: u64, checks: FenceChecks, b_writes_first: bool) -> Fixture {
    let fixture = Fixture::new(seed, checks);
    let a = fixture.client("a").await;
    let b = fixture.client("b").await;

    for _ in 0..fixture.rng.below(4) {
        let hold = b.lock().await;
        let version = fixture.resource.read(&b, &hold).unwrap();
        fixture.sleep_randomly().await;
        fixture.resource.write(&b, &hold, version);
        b.release(&hold).await;
    }

    let old = a.lock().await;
    let seen_by_a = fixture.resource.read(&a, &old).unwrap();
    fixture.sleep_randomly().await;
    fixture.recorder.record(EventKind::Paused { whom: "a".into() });
    a.backend.cut();

    let new = b.lock().await;
    fixture.sleep_randomly().await;
    let seen_by_b = fixture.resource.read(&b, &new).unwrap();
    if b_writes_first {
        fixture.resource.write(&b, &new, seen_by_b);
    }
    fixture.sleep_randomly().await;

    fixture.recorder.record(EventKind::Resumed { whom: "a".into() });
    fixture.resource.write(&a, &old, seen_by_a);
    a.lost(&old);
    fixture.sleep_randomly().await;

    if !b_writes_first {
        fixture.resource.write(&b, &new, seen_by_b);
    }
    b.release(&new).await;
    fixture
}

#[tokio::test(start_paused = true)]
async fn with_all_safeguards_the_fence_protects_the_resource() {
    for seed in 0..RUNS {
        for b_writes_first in [false, true] {
            let fixture = pause_between_read_and_write(seed, FenceChecks::Everything, b_writes_first).await;
            fixture.check_history(Checker::new().expect_stale_rejections(1)).assert_sound();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn checker_detects_missing_fencing() {
    for seed in 0..RUNS {
        for b_writes_first in [false, true] {
            let fixture = pause_between_read_and_write(seed, FenceChecks::Nothing, b_writes_first).await;
            fixture.assert_exactly(seed, &STALE_WRITE);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn checker_detects_unfenced_reads() {
    for seed in 0..RUNS {
        let fixture = pause_between_read_and_write(seed, FenceChecks::WritesOnly, false).await;
        fixture.assert_exactly(seed, &STALE_WRITE);
        // This fence does reject a stale write after the new holder's write.
        let fixture = pause_between_read_and_write(seed, FenceChecks::WritesOnly, true).await;
        fixture.check_history(Checker::new().expect_stale_rejections(1)).assert_sound();
    }
}

/// A counter stored in the queue's parent node restarts when the empty parent is deleted.
#[tokio::test(start_paused = true)]
async fn checker_detects_tokens_from_a_reset_sequence_counter() {
    for seed in 0..RUNS {
        let fixture = Fixture::new(seed, FenceChecks::Everything);
        let clients = [fixture.client("a").await, fixture.client("b").await];

        let mut sequence = 0;
        for reaped in [false, true] {
            if reaped {
                fixture.service.remove_queue(&fixture.path);
                sequence = 0;
            }

            for round in 0..2 + fixture.rng.below(4) {
                let client = &clients[(round % 2) as usize];
                let op = client.invoke_acquire();
                let hold = Hold { token: FencingToken::new(0, sequence, 0), ..client.enqueue(op).await };
                sequence += 1;

                client.wait(&hold, GrantCondition::First).await;
                if let Some(version) = fixture.resource.read(client, &hold) {
                    fixture.resource.write(client, &hold, version);
                }
                fixture.sleep_randomly().await;
                client.release(&hold).await;
            }
        }

        fixture.assert_exactly(seed, &[ViolationKind::TokenNotRising, ViolationKind::TokenReused]);
    }
}

/// Queues A, B and C, then removes B's entry as an administrator would.
async fn remove_middle_entry(seed: u64, rule: GrantCondition) -> Fixture {
    let fixture = Fixture::new(seed, FenceChecks::Everything);
    let a = fixture.client("a").await;
    let b = fixture.client("b").await;
    let c = fixture.client("c").await;

    let created = |lock, entry, order| EventKind::EntryCreated {
        lock,
        entry,
        order,
        position: order,
        mode: Mode::Exclusive,
    };

    let mut holds = Vec::new();
    for client in [&a, &b, &c] {
        let hold = client.enqueue(client.invoke_acquire()).await;
        fixture.entry(&hold, hold.token.order(), created);
        fixture.sleep_randomly().await;
        holds.push(hold);
    }
    a.wait(&holds[0], GrantCondition::First).await;

    let waiting = async {
        if rule == GrantCondition::First {
            // Like the library, check the waiter's own entry. Without the entry, the library gives
            // up or enqueues again.
            while b.read_queue(holds[1].attempt).await.1 {
                sleep(Duration::from_millis(1)).await;
            }
            b.recorder.fail(holds[1].op, "Closed");
        } else {
            b.wait(&holds[1], rule).await;
        }
    };

    let first = 1 + fixture.rng.below(100);
    let second = 100 + fixture.rng.below(100);
    let administration = async {
        sleep(Duration::from_millis(first)).await;
        assert!(fixture.service.remove_entry(&fixture.path, holds[1].attempt));
        let removed = |lock, entry, _| EventKind::EntryRemoved { lock, entry, why: RemovalCause::Forced };
        fixture.entry(&holds[1], 0, removed);
        sleep(Duration::from_millis(second)).await;

        let withdrawn =
            |lock, entry, _| EventKind::EntryRemoved { lock, entry, why: RemovalCause::Withdrawn };
        let op = a.recorder.invoke(Call::Release { hold: holds[0].op });
        fixture.entry(&holds[0], 0, withdrawn);
        a.session.queue(&a.path).withdraw(holds[0].attempt, EnqueueStatus::Confirmed).await.unwrap();
        a.recorder.ok(op, Outcome::Done);
    };

    // C checks shortly after B, so that every run has the same order and the same violations.
    let last_waiter = async {
        sleep(Duration::from_millis(first + second + 5)).await;
        c.wait(&holds[2], GrantCondition::First).await;
    };

    tokio::join!(waiting, last_waiter, administration);
    fixture
}

#[tokio::test(start_paused = true)]
async fn checker_detects_a_grant_without_a_queue_entry() {
    for seed in 0..RUNS {
        let fixture = remove_middle_entry(seed, GrantCondition::PredecessorGone).await;
        fixture.assert_exactly(seed, &[ViolationKind::TwoHolders, ViolationKind::GrantedWithoutEntry]);
        let fixture = remove_middle_entry(seed, GrantCondition::First).await;
        fixture.check_history(Checker::new()).assert_sound();
    }
}

/// Entries created in the same transaction have the same order, so neither has a predecessor.
#[tokio::test(start_paused = true)]
async fn checker_detects_two_holders_with_the_same_token() {
    for seed in 0..RUNS {
        let fixture = Fixture::new(seed, FenceChecks::Everything);
        let a = fixture.client("a").await;
        let b = fixture.client("b").await;

        let asked_a = a.invoke_acquire();
        let asked_b = b.invoke_acquire();
        let first = a.enqueue(asked_a).await;
        let second = Hold { token: first.token, ..b.enqueue(asked_b).await };
        a.wait(&first, GrantCondition::First).await;
        b.granted(second.op, second.token);

        let seen_by_a = fixture.resource.read(&a, &first).unwrap();
        let seen_by_b = fixture.resource.read(&b, &second).unwrap();
        fixture.sleep_randomly().await;
        fixture.resource.write(&a, &first, seen_by_a);
        fixture.sleep_randomly().await;
        fixture.resource.write(&b, &second, seen_by_b);

        a.release(&first).await;
        b.release(&second).await;

        let expected = [
            ViolationKind::TokenReused,
            ViolationKind::TwoHolders,
            ViolationKind::SectionsOverlap,
            ViolationKind::LostUpdate,
        ];
        fixture.assert_exactly(seed, &expected);
    }
}

/// Simulates an isolated ZooKeeper follower, which replies to pings but does not relay them. A
/// client that trusts pings keeps working while the service grants the lock to another client.
#[tokio::test(start_paused = true)]
async fn checker_detects_split_brain_from_ping_based_renewal() {
    for seed in 0..RUNS {
        for trusts_pings in [true, false] {
            let fixture = Fixture::new(seed, FenceChecks::Everything);
            let a = fixture.client("a").await;
            let b = fixture.client("b").await;
            let until = |time: Duration| fixture.recorder.nanos(a.backend.clock().now() + time);
            let live = |until| EventKind::SessionLive { session: "a".into(), until };

            // As in the library, the local deadline passes before the TTL runs out.
            a.recorder.record(live(until(TTL - GRACE)));
            let op = a.invoke_acquire();
            let hold = a.enqueue(op).await;
            a.recorder.ok(op, Outcome::Granted { token: hold.token, session: Some("a".into()) });
            a.backend.cut();

            let pings = async {
                for _ in 0..4 {
                    sleep(TTL / 3).await;
                    if trusts_pings {
                        a.recorder.record(live(until(TTL - GRACE)));
                    }
                }
                // The follower stops serving.
                a.lost(&hold);
            };

            let loss = async {
                if !trusts_pings {
                    sleep(TTL - GRACE).await;
                    a.lost(&hold);
                }
            };

            let next = async {
                let hold = b.lock().await;
                sleep(TTL).await;
                b.release(&hold).await;
            };

            tokio::join!(pings, loss, next);
            fixture.sleep_randomly().await;
            fixture.assert_exactly(seed, if trusts_pings { &[ViolationKind::TwoHolders] } else { &[] });
        }
    }
}
