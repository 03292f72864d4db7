//! Races between a guarded write and the end of its hold.
//!
//! Once a hold has ended, the next holder reads the register and relies on what it finds. These
//! cases do the same, and check that a write which was still in flight changes nothing afterwards.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use futures::future::join;
use leasehold_core::backend::{
    BackendError, BackendErrorKind, HeldEntry, Mode, RegisterWriteOutcome, Session,
};
use tokio::task::yield_now;

use super::{PERMIT, rounds, stagger, while_stalled};
use crate::contract::guarded_writes::{WriteKind, guarded, place};
use crate::contract::queue_client::*;
use crate::contract::registers::{apply, read};

const MAX_WRITES_PER_ROUND: usize = 50;

/// Returns the mode of a round's hold, so that each mode meets each kind of write.
fn mode_of(round: usize) -> Mode {
    let modes = [Mode::Exclusive, Mode::Shared, PERMIT];
    modes[round / WriteKind::ALL.len() % modes.len()]
}

/// Returns the version of a successful write, or `None` if the end of the hold got in its way.
fn written_version(reply: Result<RegisterWriteOutcome, BackendError>) -> Option<u64> {
    match reply {
        Ok(RegisterWriteOutcome::Written { version }) => Some(version),
        Ok(RegisterWriteOutcome::NotHeld) => None,
        Err(error) if error.is_transient() || error.kind() == BackendErrorKind::SessionLost => None,
        other => panic!("unexpected reply to the register's only writer: {other:?}"),
    }
}

/// One round, in which `writer` keeps writing under `held` and `rival` reads.
struct Race<'a> {
    round: usize,
    writer: &'a Arc<dyn Session>,
    rival: &'a Arc<dyn Session>,
    held: &'a HeldEntry,
}

impl Race<'_> {
    /// Asserts that no write is applied after `end_hold` has finished.
    async fn run(self, fixture: &Fixture, end_hold: impl Future) {
        let Self { round, writer, rival, held } = self;
        let kind = WriteKind::ALL[round % WriteKind::ALL.len()];

        let first = fixture.register("r");
        let mut version = apply(writer, &first, guarded(held, None)).await;
        let being_written = RefCell::new(first.clone());
        let has_ended = Cell::new(false);

        let writing = async {
            for _ in 0..MAX_WRITES_PER_ROUND {
                let (register, if_version) = kind.next(fixture, &first, version);
                being_written.replace(register.clone());

                let started_too_late = has_ended.get();
                let write = writer.write(&register, guarded(held, if_version));
                let reply = soon("a guarded write finishes", write).await;
                let Some(written) = written_version(reply) else { return };
                assert!(!started_too_late, "round {round}: a write was accepted without a hold ({kind:?})");

                version = written;
                yield_now().await;
            }
        };
        let taking_over = async {
            stagger(round, end_hold).await;
            has_ended.set(true);

            let register = being_written.borrow().clone();
            let seen = read(rival, &register).await;
            (register, seen)
        };
        let ((), (register, seen)) = join(writing, taking_over).await;

        let stored = read(rival, &register).await;
        assert_eq!(stored, seen, "round {round}: a write landed after its hold had ended ({kind:?})");
    }
}

pub(crate) async fn no_guarded_write_lands_after_a_withdrawal(fixture: Fixture) {
    let holder = fixture.direct_client().await;
    let delegate = fixture.direct_session().await;
    let rival = fixture.direct_client().await;

    for round in rounds(30) {
        let held = place(&fixture, &holder, new_attempt(), mode_of(round)).await;
        let writer = if round % 2 == 0 { &holder.session } else { &delegate };
        let remover = if round % 4 < 2 { &rival } else { &holder };

        let race = Race { round, writer, rival: &rival.session, held: &held };
        race.run(&fixture, remover.withdraw(held.attempt)).await;
    }
}

pub(crate) async fn no_guarded_write_lands_after_a_downgrade(fixture: Fixture) {
    let holder = fixture.direct_client().await;
    let delegate = fixture.direct_session().await;
    let rival = fixture.direct_session().await;

    for round in rounds(30) {
        let held = place(&fixture, &holder, new_attempt(), Mode::Exclusive).await;
        let writer = if round % 2 == 0 { &holder.session } else { &delegate };

        let race = Race { round, writer, rival: &rival, held: &held };
        race.run(&fixture, holder.update_entry(held.attempt, Mode::Shared, "")).await;
        holder.withdraw(held.attempt).await;
    }
}

pub(crate) async fn no_guarded_write_lands_after_the_session_ends(fixture: Fixture) {
    let delegate = fixture.direct_session().await;
    let rival = fixture.direct_client().await;

    for round in rounds(12) {
        let holder = fixture.direct_client().await;
        let held = place(&fixture, &holder, new_attempt(), mode_of(round)).await;
        let writer = if round % 2 == 0 { &holder.session } else { &delegate };

        let end_session = async {
            if round % 4 < 2 {
                soon("the session closes", holder.session.close()).await;
            } else {
                fixture.service.expire_session(&holder.session.id()).await;
            }

            let is_taken = async || rival.enqueue_if_free(new_attempt(), Mode::Exclusive).await.is_some();
            wait_until("another session takes over the lock", is_taken).await;
        };
        let race = Race { round, writer, rival: &rival.session, held: &held };
        race.run(&fixture, end_session).await;

        for entry in rival.entries().await {
            rival.withdraw(entry.attempt).await;
        }
    }
}

pub(crate) async fn a_stalled_guarded_write_is_not_applied_after_the_hold_ends(fixture: Fixture) {
    let fixture = fixture.without_faults();
    let rival = fixture.direct_client().await;
    let first = fixture.register("r");

    for kind in WriteKind::ALL {
        let holder = fixture.client().await;
        let held = place(&fixture, &holder, new_attempt(), Mode::Exclusive).await;
        let version = apply(&holder.session, &first, guarded(&held, None)).await;
        let (register, if_version) = kind.next(&fixture, &first, version);

        let writing = holder.session.write(&register, guarded(&held, if_version));
        let taking_over = async {
            rival.withdraw(held.attempt).await;
            read(&rival.session, &register).await
        };
        let (reply, seen) = while_stalled(&fixture, writing, taking_over).await;

        let stored = read(&rival.session, &register).await;
        assert_eq!(stored, seen, "a write landed after its hold had ended ({kind:?}, {reply:?})");
    }
}
