//! Waiting for a count-down latch.
//!
//! # Implementation
//!
//! 1. A waiter *joins* a round by reading or creating it, and rereads the register after each
//!    change ([`crate::client::register::wait`]).
//! 2. The waiter succeeds if the round it joined is at zero, or if the same latch has moved on to a
//!    later round.
//! 3. A lost register is indistinguishable from a deleted one, so the waiter fails if it finds no
//!    latch, a different latch or an earlier round. It never recreates its latch.
//! 4. If the latch does not exist yet, the waiter creates it, which pins the count and prevents
//!    deletion. It uses the two steps in [`crate::client::register::create`] so that a delayed
//!    request cannot recreate a deleted latch.
//! 5. If the second step is rejected or gets no reply, the next read normally shows the placeholder
//!    or a round of this latch. If it does not, either the round is over or only the placeholder
//!    was deleted. Proceeding could be premature and waiting could take forever, so the waiter
//!    fails.

use async_trait::async_trait;

use super::round::{LatchConflict, LatchRound};
use crate::client::register::create::{Reservation, reserve_register};
use crate::client::register::record::{RegisterRecord, WriteId, encode_first, without_placeholder};
use crate::client::register::wait::RegisterCheck;
use crate::contract::backend_error::BackendError;
use crate::contract::key_path::KeyPath;
use crate::contract::session::{RegisterWrite, RegisterWriteOutcome, Session, VersionedValue};

pub(super) enum LatchWaitOutcome {
    Opened,
    Conflict(LatchConflict),
    /// See steps 3 and 5.
    Unknown,
}

/// The state of one waiter.
pub(super) struct LatchWaiter {
    count: u32,
    /// The nonce to use when creating the latch.
    nonce: u64,
    joined: Option<LatchRound>,
    /// The number of a round that this waiter has tried to create.
    reserved: Option<u64>,
}

impl LatchWaiter {
    pub(super) fn new(count: u32, nonce: u64) -> Self {
        Self { count, nonce, joined: None, reserved: None }
    }
}

#[async_trait]
impl RegisterCheck for LatchWaiter {
    type Output = LatchWaitOutcome;

    fn check(&mut self, stored: Option<&VersionedValue>) -> Option<LatchWaitOutcome> {
        let round =
            RegisterRecord::decode(stored).and_then(|record| LatchRound::from_record(&record, self.count));
        let Some(round) = round else { return Some(LatchWaitOutcome::Conflict(LatchConflict::Foreign)) };
        let has_latch = without_placeholder(stored).is_some();

        if let Some(joined) = self.joined {
            let is_same_latch = has_latch && round.first == joined.first;
            if !is_same_latch || round.number < joined.number {
                return Some(LatchWaitOutcome::Unknown);
            }

            let has_opened = round.remaining == 0 || round.number > joined.number;
            return if has_opened { Some(LatchWaitOutcome::Opened) } else { None };
        }

        let is_over = |number| stored.is_none() || round.number > number;
        match round.check_count(self.count) {
            Ok(round) if round.remaining == 0 => Some(LatchWaitOutcome::Opened),
            Ok(round) if self.reserved == Some(round.first) && round.number > round.first => {
                Some(LatchWaitOutcome::Opened)
            }
            _ if self.reserved.is_some_and(is_over) => Some(LatchWaitOutcome::Unknown),
            Ok(round) => {
                if has_latch {
                    self.joined = Some(round);
                }
                None
            }
            Err(conflict) => Some(LatchWaitOutcome::Conflict(conflict)),
        }
    }

    async fn create(
        &mut self,
        session: &dyn Session,
        register: &KeyPath,
        stored: Option<&VersionedValue>,
    ) -> Result<bool, BackendError> {
        if self.joined.is_some() {
            return Ok(false);
        }

        let base = match stored {
            Some(placeholder) => placeholder.version,
            None => match reserve_register(session, register, None).await? {
                Reservation::Placeholder(version) => version,
                Reservation::Occupied | Reservation::NotHeld => return Ok(true),
            },
        };

        let write_id = WriteId { base_version: Some(base), nonce: self.nonce };
        let round = LatchRound::first(base, self.count);
        let value = encode_first(write_id, round.encode().as_bytes());

        self.reserved = Some(base);
        let write = RegisterWrite { value, if_version: Some(base), if_held: None };
        let outcome = session.write(register, write).await?;
        if let RegisterWriteOutcome::Written { .. } = outcome {
            self.joined = Some(round);
        }
        Ok(true)
    }
}
