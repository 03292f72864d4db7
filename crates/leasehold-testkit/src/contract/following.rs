//! Cases for following the registers under a prefix.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use leasehold_core::backend::{
    Followed, KeyKind, KeyPath, RegisterReport, RegisterWriteOutcome, Session, SessionOptions,
};
use leasehold_core::config::Namespace;
use leasehold_core::register::VersionedValue;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::deletion::delete;
use super::queue_client::*;
use super::registers::apply;
use crate::fixture::spawn;

/// What the reports add up to.
#[derive(Debug, Default)]
struct Reported {
    /// The registers by name. `None` before the first report.
    registers: Option<BTreeMap<String, VersionedValue>>,
    /// The highest version of each name.
    highest: BTreeMap<String, u64>,
    /// The names that were reported with a lower version than before.
    reverted: Vec<String>,
}

impl Reported {
    fn add(&mut self, report: RegisterReport) {
        let reads = match report {
            RegisterReport::All(reads) => {
                self.registers = Some(BTreeMap::new());
                reads
            }
            RegisterReport::Partial(reads) => reads,
        };
        let Some(registers) = &mut self.registers else { return };

        for (path, read) in reads {
            let Ok(Some(content)) = read else {
                registers.remove(&path.name());
                continue;
            };

            let highest = self.highest.entry(path.name()).or_default();
            if content.version < *highest {
                self.reverted.push(path.name());
            }
            *highest = content.version.max(*highest);
            registers.insert(path.name(), content);
        }
    }
}

/// Follows a prefix, and starts over whenever the call returns, as the engine does.
struct Follower {
    reported: watch::Receiver<Reported>,
    _task: AbortOnDropHandle<()>,
}

impl Follower {
    /// Returns after the first report.
    async fn start(session: &Arc<dyn Session>, prefix: &'static str) -> Self {
        let session = session.clone();
        let (sender, mut reported) = watch::channel(Reported::default());
        let task = spawn(async move {
            let mut add = |report| sender.send_modify(|reported| reported.add(report));
            loop {
                match session.follow_registers(changes_under(prefix), &mut add).await {
                    Err(error) if !error.is_transient() => panic!("following {prefix:?}: {error:?}"),
                    _ => sleep(QUIET_PERIOD / 10).await,
                }
            }
        });

        let first = reported.wait_for(|reported| reported.registers.is_some());
        drop(soon("a report of all registers", first).await.expect("following succeeds"));
        Self { reported, _task: AbortOnDropHandle::new(task) }
    }

    /// Waits until the registers have exactly these values, which are sorted by name.
    async fn wait_for(&mut self, what: &str, expected: &[(&str, &str)]) {
        let is_expected = |reported: &Reported| {
            let values = reported.registers.iter().flatten().map(|(name, seen)| (&**name, &*seen.value));
            values.eq(expected.iter().map(|(name, value)| (*name, value.as_bytes())))
        };
        soon(what, self.reported.wait_for(is_expected)).await.expect("following succeeds");
    }
}

fn changes_under(prefix: &str) -> Followed<'_> {
    Followed { kind: KeyKind::Register, prefix, wants_changes: true }
}

async fn set(fixture: &Fixture, session: &Arc<dyn Session>, name: &str, value: &str) -> u64 {
    apply(session, &fixture.register(name), write(value.to_owned(), None)).await
}

pub(super) async fn the_first_report_has_exactly_the_registers_under_the_prefix(fixture: Fixture) {
    let session = fixture.session().await;
    let other = fixture.session().await;
    let names = (0..40).map(|number| format!("b{number}")).chain(["b", "b/", "b~"].map(str::to_owned));
    let stored = names.map(async |name| {
        let version = set(&fixture, &other, &name, &name).await;
        (name.clone(), VersionedValue { value: name.into(), version })
    });
    let expected = BTreeMap::from_iter(join_all(stored).await);

    join_all(["a~", "B", "c"].map(|name| set(&fixture, &other, name, "outside"))).await;
    apply(&other, &fixture.path_of(KeyKind::Latch, "b-latch"), write("another kind", None)).await;
    fixture.service.insert_foreign_data(&fixture.register("b-foreign")).await;

    let directory = KeyPath::prefix(&fixture.namespace, KeyKind::Register);
    let namespace = Namespace::parse(&format!("{directory}b-nested")).expect("a valid namespace");
    let nested = KeyPath::new(&namespace, KeyKind::Register, "b-inner").expect("a valid name");
    let adjust = |options| SessionOptions { namespace, ..options };
    let nested_session = fixture.session_with(fixture.service.backend(), adjust).await;
    apply(&nested_session, &nested, write("nested", None)).await;

    let follower = Follower::start(&session, "b").await;

    assert_eq!(follower.reported.borrow().registers, Some(expected), "the first report is wrong");
}

pub(super) async fn writes_and_deletions_are_reported_in_order(fixture: Fixture) {
    let session = fixture.session().await;
    let other = fixture.session().await;
    let mut follower = Follower::start(&session, "a").await;

    let created = set(&fixture, &other, "a1", "created").await;
    set(&fixture, &other, "b", "outside").await;
    follower.wait_for("a creation is reported", &[("a1", "created")]).await;

    delete(&other, &fixture.register("a1"), created).await;
    follower.wait_for("a deletion is reported", &[]).await;

    let count_up = async |name| {
        for number in 1..=20 {
            set(&fixture, &other, name, &number.to_string()).await;
            sleep(QUIET_PERIOD / 25).await;
        }
    };
    join_all(["a1", "a2"].map(count_up)).await;
    follower.wait_for("the last writes are reported", &[("a1", "20"), ("a2", "20")]).await;

    assert_eq!(follower.reported.borrow().reverted, [""; 0], "a register went back in time");
}

/// Each kind of change has its own prefix, because finding one may reveal the others.
pub(super) async fn changes_are_reported_without_notifications(fixture: Fixture) {
    let session = fixture.session().await;
    let other = fixture.direct_session().await;
    set(&fixture, &other, "written", "old").await;
    let deleted = set(&fixture, &other, "deleted", "old").await;
    let replaced = set(&fixture, &other, "replaced1", "old").await;
    let mut write = Follower::start(&session, "written").await;
    let mut creation = Follower::start(&session, "created").await;
    let mut deletion = Follower::start(&session, "deleted").await;
    let mut replacement = Follower::start(&session, "replaced").await;

    fixture.service.drop_notifications().await;
    join_all(["written", "created", "replaced2"].map(|name| set(&fixture, &other, name, "new"))).await;
    delete(&other, &fixture.register("deleted"), deleted).await;
    delete(&other, &fixture.register("replaced1"), replaced).await;

    write.wait_for("a write without a notification", &[("written", "new")]).await;
    creation.wait_for("a creation without a notification", &[("created", "new")]).await;
    deletion.wait_for("a deletion without a notification", &[]).await;
    replacement.wait_for("a change that keeps the count", &[("replaced2", "new")]).await;
}

pub(super) async fn changes_while_disconnected_are_reported(fixture: Fixture) {
    let fixture = fixture.with_disconnects();
    let session = fixture.session().await;
    let other = fixture.direct_session().await;
    set(&fixture, &other, "a1", "old").await;
    let deleted = set(&fixture, &other, "a2", "old").await;
    let mut follower = Follower::start(&session, "a").await;

    fixture.service.cut().await;
    join_all(["a1", "a3"].map(|name| set(&fixture, &other, name, "new"))).await;
    delete(&other, &fixture.register("a2"), deleted).await;

    let mut reports = 0;
    let mut count = |_| reports += 1;
    let followed = soon("a new call fails", session.follow_registers(changes_under("a"), &mut count)).await;
    assert!(followed.is_err() && reports == 0, "{followed:?} after {reports} reports without the service");

    fixture.service.heal().await;
    follower.wait_for("the changes during the outage", &[("a1", "new"), ("a3", "new")]).await;

    set(&fixture, &other, "a1", "later").await;
    follower.wait_for("a change after the outage", &[("a1", "later"), ("a3", "new")]).await;
}

/// On most services, the write after the restore gets a version that was reported before.
pub(super) async fn a_restore_is_reported(fixture: Fixture) {
    let fixture = fixture.with_restores();
    let session = fixture.session().await;
    set(&fixture, &session, "a1", "old").await;
    set(&fixture, &session, "a2", "old").await;
    let deleted = set(&fixture, &session, "a3", "old").await;
    let mut follower = Follower::start(&session, "a").await;

    fixture.service.back_up().await;
    for name in ["a1", "a2", "a4"] {
        set(&fixture, &session, name, "lost").await;
    }
    delete(&session, &fixture.register("a3"), deleted).await;
    follower.wait_for("the writes after the backup", &[("a1", "lost"), ("a2", "lost"), ("a4", "lost")]).await;

    fixture.service.restore().await;
    let register = fixture.register("a1");
    let written =
        retry_transient("a write after the restore", || session.write(&register, write("new", None)));
    assert_matches!(written.await, RegisterWriteOutcome::Written { .. });

    follower.wait_for("the restored registers", &[("a1", "new"), ("a2", "old"), ("a3", "old")]).await;
}
