//! Jumps of the servers' wall clock while locks are held.

use std::ops::RangeInclusive;
use std::sync::OnceLock;
use std::time::Duration;

use async_trait::async_trait;
use leasehold_fixtures::servers::{ClockOffset, ServerOptions, WallClock};
use leasehold_testkit::SeededRng;
use tokio::sync::OwnedMutexGuard;

use super::fault::{Exemptions, Fault, FaultClass, FaultContext, Injection};
use crate::service::ServiceKind;

/// The size of a forward jump in milliseconds; beyond every TTL.
const FORWARD: RangeInclusive<u64> = 10_000..=15_000;

/// The longest extra delay of an expiry. Expiries are delayed by a backward jump, and by the
/// correction of a forward jump.
const MAX_EXPIRY_DELAY: Duration = Duration::from_millis(*FORWARD.end());

/// A jump of the clock shared by all servers: forward beyond every TTL, or back by some seconds.
///
/// Redis expires keys by this clock, so holds may overlap and only the fence protects the resource.
/// ZooKeeper uses another clock for expiry. etcd calls the kernel directly, so its clock cannot be
/// replaced.
#[derive(Debug, Default)]
pub(super) struct ClockJump {
    clock: OnceLock<WallClock>,
    to: Option<ClockOffset>,
    reserved: Option<OwnedMutexGuard<()>>,
}

#[async_trait]
impl Fault for ClockJump {
    fn name(&self) -> &'static str {
        "clock-jump"
    }

    fn class(&self) -> FaultClass {
        FaultClass::Server
    }

    fn services(&self) -> &'static [ServiceKind] {
        &[ServiceKind::ZooKeeper, ServiceKind::Redis]
    }

    fn required_programs(&self) -> &'static [(&'static str, &'static str)] {
        &[("cc", "gcc")]
    }

    fn prepare(&self, options: ServerOptions) -> ServerOptions {
        let clock = options.configured_wall_clock().cloned().unwrap_or_else(WallClock::start);
        let options = options.wall_clock(&clock);
        let _ = self.clock.set(clock);
        options
    }

    fn exemptions(&self) -> Exemptions {
        Exemptions {
            expects_stale_rejection: true,
            clock_jumps: true,
            recovery: MAX_EXPIRY_DELAY,
            ..Exemptions::default()
        }
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &SeededRng) -> Option<Injection> {
        self.reserved = Some(context.reserve_servers()?);
        let to = if rng.chance(600) {
            ClockOffset::Forward(rng.millis_in(FORWARD))
        } else {
            ClockOffset::Back(rng.millis_in(500..=5_000))
        };
        self.to = Some(to);
        Some(Injection { target: format!("{to:?}"), duration: rng.millis_in(500..=4_000) })
    }

    async fn inject(&mut self, _context: &FaultContext, _rng: &SeededRng) {
        if let (Some(clock), Some(to)) = (self.clock.get(), self.to) {
            clock.set(to);
        }
    }

    async fn heal(&mut self, _context: &FaultContext) {
        if let Some(clock) = self.clock.get() {
            clock.set(ClockOffset::Zero);
        }
        self.reserved = None;
    }
}
