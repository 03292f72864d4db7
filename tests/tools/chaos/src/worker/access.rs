//! Accesses to the resource during a hold.

use std::time::Duration;

use leasehold_core::Held;
use leasehold_core::backend::Mode;
use leasehold_history::{Call, LockTarget, OpId, Outcome, STALE};
use tokio::time::sleep;

use super::Io;
use super::holder::Actor;
use crate::resource::{Request, Response};

impl Actor {
    /// Reads the resource, then accesses it once or twice more. Only some holders check `is_held`
    /// before these accesses. The fence must reject the remaining stale holders.
    pub(super) async fn work(&mut self, held: &Held, target: &LockTarget) -> Io<()> {
        let careful = self.rng.chance(250);
        if !target.has_resource() {
            self.sleep_randomly().await;
            return Ok(());
        }

        let Some(mut version) = self.read(held, target).await? else { return Ok(()) };
        for _ in 0..1 + self.rng.index(2) {
            self.sleep_randomly().await;
            if careful && !held.is_held() {
                return Ok(());
            }

            let next = if target.mode == Mode::Exclusive {
                self.write(held, target, version).await?
            } else {
                self.read(held, target).await?
            };
            let Some(next) = next else { return Ok(()) };
            version = next;
        }

        Ok(())
    }

    async fn sleep_randomly(&mut self) {
        let longest = self.plan.longest_rest_ms;
        let time = self.rng.millis_in(0..=longest);
        if time > Duration::ZERO {
            sleep(time).await;
        }
    }

    async fn read(&mut self, held: &Held, target: &LockTarget) -> Io<Option<u64>> {
        let token = held.fencing_token();
        let shared = target.mode == Mode::Shared;
        let op = self.recorder.invoke(Call::Read { resource: target.path.clone(), token, shared });
        let register = target.path.clone();
        let answer =
            self.resource.request(&Request::Read { register, token: token.to_string(), shared }).await?;
        self.record_response(op, answer, |version, value| Outcome::Value { version, value })
    }

    async fn write(&mut self, held: &Held, target: &LockTarget, based_on: u64) -> Io<Option<u64>> {
        let token = held.fencing_token();
        // A random value identifies the write that a later read sees.
        // Every JSON parser represents these numbers exactly.
        let value = self.rng.below(1 << 53);
        let resource = target.path.clone();
        let op = self.recorder.invoke(Call::Write { resource, token, based_on, value });
        let register = target.path.clone();
        let answer =
            self.resource.request(&Request::Write { register, token: token.to_string(), value }).await?;
        self.record_response(op, answer, |version, _| Outcome::Written { version })
    }

    /// Returns the register's version, or `None` if the access was rejected.
    fn record_response(
        &self,
        op: OpId,
        answer: Response,
        outcome: impl FnOnce(u64, u64) -> Outcome,
    ) -> Io<Option<u64>> {
        match answer {
            Response::Accepted { version, value } => {
                self.recorder.ok(op, outcome(version, value));
                Ok(Some(version))
            }
            Response::Stale { .. } => {
                self.recorder.fail(op, STALE);
                Ok(None)
            }
            other => Err(std::io::Error::other(format!("unexpected reply to an access: {other:?}"))),
        }
    }
}
