//! Worker processes that are stopped, for longer than their TTL as a rule, and worker processes that die.
//!
//! These make the expiries of a run: a process is not let go on before the service has ended its sessions.

use std::time::Duration;

use async_trait::async_trait;

use super::fault::{Exemptions, Fault, FaultClass, FaultContext, Injection};
use crate::seeded_rng::SeededRng;
use crate::worker_pool::{ReservedWorker, WorkerHandle};

/// Beyond this the service is too disturbed to end anything.
const LONGEST_PAUSE: Duration = Duration::from_secs(12);

/// SIGSTOP, and SIGCONT after the sessions have expired; sometimes earlier. Most often to a process that holds, so that it has something stale to
/// send when it goes on.
#[derive(Debug, Default)]
pub(super) struct Pause {
    victim: Option<ReservedWorker>,
    /// How long it goes on after the sessions have expired, or in all.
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
        Exemptions { only_the_fence: true, ..Exemptions::default() }
    }

    fn records_own_events(&self) -> bool {
        true
    }

    async fn choose_target(&mut self, context: &FaultContext, rng: &mut SeededRng) -> Option<Injection> {
        let firsts = context.event_log.first_sessions();
        let holds = |member: &WorkerHandle| {
            let sessions = member.sessions();
            firsts.iter().filter(|first| sessions.contains(first)).count()
        };
        let victim = if rng.percent(25) {
            context.pool.reserve(rng)?
        } else {
            let victim = context.pool.reserve_by(rng, holds)?;
            // While nobody gets anything, it waits until somebody does.
            (holds(&context.pool.workers()[victim.worker]) > 0).then_some(victim)?
        };
        self.until_expired = rng.percent(80);
        self.time = if self.until_expired {
            rng.millis(20..=900)
        } else {
            // Around the deadline.
            let ttl = u64::try_from(context.ttl.as_millis()).unwrap_or(u64::MAX);
            rng.millis(ttl / 2..=ttl * 5 / 4)
        };
        let target = format!("process {}", victim.worker);
        self.victim = Some(victim);
        Some(Injection { target, duration: Duration::ZERO })
    }

    async fn inject(&mut self, context: &FaultContext, _rng: &mut SeededRng) {
        let Some(victim) = self.victim.take() else { return };
        context.pool.pause(victim.worker).await;
        if self.until_expired {
            // Those that it opens are none of the ones that it has to lose.
            let sessions = context.pool.workers()[victim.worker].sessions();
            context.event_log.wait_for_sessions_to_end(&sessions, LONGEST_PAUSE).await;
        }
        tokio::time::sleep(self.time).await;
        context.pool.resume(victim.worker).await;
    }
}

/// SIGKILL, and another life some time later.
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

    async fn choose_target(&mut self, context: &FaultContext, rng: &mut SeededRng) -> Option<Injection> {
        let victim = context.pool.reserve(rng)?;
        let target = format!("process {}", victim.worker);
        self.victim = Some(victim);
        Some(Injection { target, duration: rng.millis(100..=4000) })
    }

    async fn inject(&mut self, context: &FaultContext, _rng: &mut SeededRng) {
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
