//! Checks that the locks in `layout.sql` make each request atomic.
//!
//! Without one of these locks, the gap between a check and its write lasts only microseconds, which
//! is too short for the conformance suite's races. These tests use a trigger to pause a request in
//! that gap, and check that a conflicting request has to wait.

use std::pin::pin;
use std::sync::Arc;

use leasehold_core::backend::{
    AttemptId, AttemptIds, DeleteOutcome, EnqueueStatus, HeldEntry, Mode, NewEntry, Queue, RegisterWrite,
    RegisterWriteOutcome, Session, UpdateEntry, UpdateEntryOutcome, WithdrawOutcome,
};
use leasehold_fixtures::contract::{
    contenders, enqueue, entry, held_entry, lock, placed, register, session_options, try_enqueue, withdraw,
    write, written,
};
use leasehold_fixtures::servers::PostgresServer;
use leasehold_testkit::TEST_TIMEOUT;

use crate::fixture::{Admin, LONG_TTL, server_with};
use crate::service::connect;

/// A request that stores this value pauses after its checks, while advisory lock 1 is taken.
const PAUSE: &str = "pause";

const PAUSE_TRIGGERS: &str = "
    CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql
        AS $$ BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN NEW; END $$;
    CREATE TRIGGER pause BEFORE INSERT OR UPDATE ON leasehold.entries
        FOR EACH ROW WHEN (NEW.value = 'pause') EXECUTE FUNCTION pause();
    CREATE TRIGGER pause BEFORE INSERT ON leasehold.registers
        FOR EACH ROW WHEN (NEW.value = 'pause') EXECUTE FUNCTION pause()";

const BLOCKED_REQUESTS: &str = "pg_locks WHERE NOT granted";

/// A server with the triggers, a session whose request is paused, and its rival.
struct Fixture {
    server: PostgresServer,
    admin: Admin,
    slow: Arc<dyn Session>,
    rival: Arc<dyn Session>,
    ids: AttemptIds,
}

fn queue_of(session: &Arc<dyn Session>) -> Arc<dyn Queue> {
    session.queue(&lock("q"))
}

impl Fixture {
    async fn start() -> Self {
        let server = server_with(&[]).await;
        let backend = connect(&server.endpoint());
        let options = session_options(LONG_TTL, 4 * TEST_TIMEOUT);
        let slow = backend.open_session(options.clone()).await.unwrap();
        let rival = backend.open_session(options).await.unwrap();

        let admin = Admin::of(&server).await;
        admin.run(PAUSE_TRIGGERS).await;
        Self { server, admin, slow, rival, ids: AttemptIds::new().unwrap() }
    }

    /// Pauses `first`, asserts that `second` waits for it, and then lets both finish.
    async fn assert_blocks<A, B>(
        &self,
        first: impl Future<Output = A>,
        second: impl Future<Output = B>,
    ) -> (A, B) {
        let conflicting = async {
            self.admin.until_count(BLOCKED_REQUESTS, 1).await;

            let mut second = pin!(second);
            tokio::select! {
                _ = &mut second => panic!("a conflicting request overtook the paused one"),
                () = self.admin.until_count(BLOCKED_REQUESTS, 2) => {}
            }

            self.admin.run("SELECT pg_advisory_unlock(1)").await;
            second.await
        };

        self.admin.run("SELECT pg_advisory_lock(1)").await;
        tokio::join!(first, conflicting)
    }

    async fn rivals_hold(&self) -> HeldEntry {
        let attempt = enqueue(&*queue_of(&self.rival), &self.ids).await;
        held_entry(&*self.rival, &lock("q"), attempt).await
    }

    /// Returns the new version.
    async fn paused_write(&self, if_version: Option<u64>, if_held: Option<&HeldEntry>) -> u64 {
        let write = RegisterWrite { value: PAUSE.into(), if_version, if_held: if_held.cloned() };
        written(self.slow.write(&register("r"), write).await)
    }

    /// Returns the entry's order.
    async fn paused_enqueue(&self, attempt: AttemptId) -> u64 {
        let entry = NewEntry { value: PAUSE.into(), ..entry(attempt) };
        placed(queue_of(&self.slow).enqueue(entry).await.unwrap())
    }
}

#[tokio::test]
async fn a_guarded_write_blocks_release_downgrade_and_session_close() {
    let fixture = Fixture::start().await;
    let queue = queue_of(&fixture.rival);

    let held = fixture.rivals_hold().await;
    fixture.assert_blocks(fixture.paused_write(None, Some(&held)), withdraw(&*queue, held.attempt)).await;

    let held = fixture.rivals_hold().await;
    let downgrade =
        UpdateEntry { attempt: held.attempt, mode: Mode::Shared, value: "".into(), if_version: None };
    let (_, downgraded) =
        fixture.assert_blocks(fixture.paused_write(None, Some(&held)), queue.update_entry(downgrade)).await;
    downgraded.unwrap();

    let held = fixture.rivals_hold().await;
    fixture.assert_blocks(fixture.paused_write(None, Some(&held)), fixture.rival.close()).await;
}

#[tokio::test]
async fn an_uncommitted_enqueue_blocks_later_requests_on_its_queue() {
    let fixture = Fixture::start().await;
    let queue = queue_of(&fixture.rival);

    let later_enqueue = try_enqueue(&*queue, fixture.ids.next());
    let (earlier, later) =
        fixture.assert_blocks(fixture.paused_enqueue(fixture.ids.next()), later_enqueue).await;
    assert!(earlier < later.unwrap());

    let attempt = fixture.ids.next();
    let withdrawal = queue.withdraw(attempt, EnqueueStatus::Unknown);
    let (_, withdrawn) = fixture.assert_blocks(fixture.paused_enqueue(attempt), withdrawal).await;
    assert_eq!(withdrawn.unwrap(), WithdrawOutcome::Removed);

    let attempt = fixture.ids.next();
    let (_, loaded) = fixture.assert_blocks(fixture.paused_enqueue(attempt), contenders(&*queue)).await;
    assert_eq!(loaded.last(), Some(&attempt));
}

#[tokio::test]
async fn closing_a_session_waits_for_its_in_flight_enqueue() {
    let fixture = Fixture::start().await;
    let sweeper = Admin::of(&fixture.server).await;

    let close = format!("SELECT leasehold.close_session('{}')", fixture.slow.id());
    fixture.assert_blocks(fixture.paused_enqueue(fixture.ids.next()), sweeper.run(&close)).await;
    assert_eq!(fixture.admin.count("leasehold.entries").await, 0);
}

#[tokio::test]
async fn a_version_check_and_its_write_are_atomic() {
    let fixture = Fixture::start().await;
    let path = register("r");

    let creation = fixture.rival.write(&path, RegisterWrite { if_version: Some(0), ..write("rival") });
    let (version, created) = fixture.assert_blocks(fixture.paused_write(Some(0), None), creation).await;
    assert_eq!(created.unwrap(), RegisterWriteOutcome::VersionDiffers);

    let deletion = fixture.rival.delete(&path, version);
    let (_, deleted) = fixture.assert_blocks(fixture.paused_write(Some(version), None), deletion).await;
    assert_eq!(deleted.unwrap(), DeleteOutcome::VersionDiffers);

    let HeldEntry { attempt, order, mode, .. } = fixture.rivals_hold().await;
    let update = async |session, value: &'static str| {
        let change = UpdateEntry { attempt, mode, value: value.into(), if_version: Some(order) };
        queue_of(session).update_entry(change).await.unwrap()
    };
    let (_, updated) =
        fixture.assert_blocks(update(&fixture.slow, PAUSE), update(&fixture.rival, "rival")).await;
    assert_eq!(updated, UpdateEntryOutcome::VersionDiffers);
}

#[tokio::test]
async fn a_sweep_skips_a_session_whose_renewal_is_committing() {
    let server = server_with(&[]).await;
    let admin = Admin::of(&server).await;
    let renewer = Admin::of(&server).await;
    let sweeper = Admin::of(&server).await;
    admin.run(&leasehold_postgres::schema::creation_sql()).await;

    // The old expiry time has passed, and the renewal that came just before it is not visible yet.
    admin.run("SELECT leasehold.open_session('renewed', 0)").await;
    renewer.run("BEGIN; UPDATE leasehold.sessions SET expires_at = now() + interval '1 hour'").await;

    tokio::select! {
        swept = sweeper.try_text("SELECT leasehold.close_if_expired('renewed', NULL)") => {
            assert_eq!(swept.unwrap_err().code(), Some(&tokio_postgres::error::SqlState::LOCK_NOT_AVAILABLE));
        }
        () = admin.until_count(BLOCKED_REQUESTS, 1) => panic!("the sweep is waiting to remove the session"),
    }

    renewer.run("COMMIT").await;
    assert_eq!(admin.count("leasehold.sessions WHERE expires_at > now()").await, 1);
}
