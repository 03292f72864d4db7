//! Pauses and kills of worker processes.
//!
//! These faults are what makes sessions expire during a run: most pauses last until the service has
//! expired the worker's sessions.

use std::time::Duration;

use async_trait::async_trait;
use leasehold_testkit::SeededRng;

use super::fault::{Exemptions, Fault, FaultClass, FaultContext, Injection};
use crate::worker_pool::{ReservedWorker, WorkerHandle};

/// The longest wait for an expiry. Under faults, the service may not expire any session.
const LONGEST_PAUSE: Duration = Duration::from_secs(12);

/// SIGSTOP, then SIGCONT, usually after the sessions have expired. Prefers a holder, which sends a
/// stale access after the pause.
#[derive(Debug, Default)]
pub(super) struct Pause {
    victim: Option<ReservedWorker>,
    /// The pause's duration, counted from the expiry if `until_expired` is set.
    time: Duration,
    until_expired: bool,
}

#[async_trait]
impl Fault for Pause {
    fn name(&self) -> &'static str {
        "pause"
    }

    fn class(&self) -> FaultClass {
        FaultClass::Client
    }

    fn exemptions(&self) -> Exemptions {
        Exemptions { expects_stale_rejection: true, ..Exemptions::default() }
    }

    fn records_own_events(&self) -> bool {
        true
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &SeededRng) -> Option<Injection> {
        let firsts = context.event_log.first_sessions();
        let holds = |member: &WorkerHandle| {
            let sessions = member.sessions();
            firsts.iter().filter(|first| sessions.contains(first)).count()
        };
        let victim = if rng.chance(250) {
            context.pool.reserve(rng)?
        } else {
            let victim = context.pool.reserve_by(rng, holds)?;
            // Skip the pause while no worker holds a lock.
            (holds(&context.pool.workers()[victim.worker]) > 0).then_some(victim)?
        };

        self.until_expired = rng.chance(800);
        self.time = if self.until_expired {
            rng.millis_in(20..=900)
        } else {
            // Around the deadline.
            let ttl = u64::try_from(context.ttl.as_millis()).unwrap_or(u64::MAX);
            rng.millis_in(ttl / 2..=ttl * 5 / 4)
        };

        let target = format!("process {}", victim.worker);
        self.victim = Some(victim);
        Some(Injection { target, duration: Duration::ZERO })
    }

    async fn inject(&mut self, context: &FaultContext, _rng: &SeededRng) {
        let Some(victim) = self.victim.take() else { return };
        context.pool.pause(victim.worker).await;
        if self.until_expired {
            // Wait only for the sessions opened so far.
            let sessions = context.pool.workers()[victim.worker].sessions();
            context.event_log.wait_for_sessions_to_end(&sessions, LONGEST_PAUSE).await;
        }
        tokio::time::sleep(self.time).await;
        context.pool.resume(victim.worker).await;
    }
}

/// SIGKILL, followed by a restart.
#[derive(Debug, Default)]
pub(super) struct Kill {
    victim: Option<ReservedWorker>,
}

#[async_trait]
impl Fault for Kill {
    fn name(&self) -> &'static str {
        "kill-worker"
    }

    fn class(&self) -> FaultClass {
        FaultClass::Client
    }

    fn records_own_events(&self) -> bool {
        true
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &SeededRng) -> Option<Injection> {
        let victim = context.pool.reserve(rng)?;
        let target = format!("process {}", victim.worker);
        self.victim = Some(victim);
        Some(Injection { target, duration: rng.millis_in(100..=4000) })
    }

    async fn inject(&mut self, context: &FaultContext, _rng: &SeededRng) {
        if let Some(victim) = &self.victim {
            context.pool.kill(victim.worker).await;
        }
    }

    async fn heal(&mut self, context: &FaultContext) {
        if let Some(victim) = self.victim.take() {
            context.pool.restart(victim.worker).await;
        }
    }
}
