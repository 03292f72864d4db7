//! The scenario of a rolling restart and a kill, with its checks and its output.

use std::error::Error;
use std::time::{Duration, Instant};

use leasehold_examples::fresh_name;

use crate::log::PERIOD;
use crate::rollout::Rollout;
use crate::worker::Job;

const WORKERS: usize = 3;

/// Ticks between two events.
const TICKS: u64 = 4;

/// The time limit for a graceful handover.
const MAX_HANDOVER: Duration = Duration::from_secs(1);

/// The allowed delay of a session's expiry after its TTL. etcd checks every 500 ms, ZooKeeper
/// rounds up to its tick, and the machine may be busy.
const MAX_EXPIRY_DELAY: Duration = Duration::from_millis(2500);

pub(crate) async fn run_scenario(url: &str) -> Result<(), Box<dyn Error>> {
    let job = Job { url: url.into(), election: fresh_name("rolling_job") };
    let coordinator = job.builder()?.connect().await?;
    let ttl = coordinator.status().borrow().ttl.ok_or("connected without a session")?;
    println!("{url}, TTL {ttl:?}, a tick every {PERIOD:?}");
    let mut rollout = Rollout::new(job, &coordinator);
    for number in 1..=WORKERS {
        rollout.start(&number.to_string()).await?;
    }
    rollout.run_until(|rollout| rollout.leader.is_some()).await?;
    let mut scenario = Scenario { rollout };
    scenario.first_leads()?;

    // Workers lead in FIFO order, so each worker is the leader when it is restarted.
    let mut longest = Duration::ZERO;
    for number in 0..WORKERS {
        longest = longest.max(scenario.restart(number).await?);
        scenario.rollout.start(&format!("{}'", number + 1)).await?;
    }
    let (killed, handover) = scenario.kill(WORKERS, ttl).await?;
    check(longest < handover, "the failover after a kill was faster than a graceful handover")?;
    scenario.rollout.start("1''").await?;
    let due = scenario.catch_up().await?;
    scenario.end().await?;
    coordinator.shutdown(Duration::from_secs(5)).await?;

    let Rollout { log, begun, .. } = scenario.rollout;
    let count = log.verify(due)?;
    for tick in 0..count {
        let (times, wanted) = (begun.get(&tick).copied(), if tick == killed { 2 } else { 1 });
        check(times == Some(wanted), &format!("tick {tick} started {times:?} times"))?;
    }
    check(begun.len() as u64 == count, "a started tick is missing from the log")?;
    println!("  {count} ticks in the log: none twice, none skipped; tick {killed} started twice");
    Ok(())
}

struct Scenario {
    rollout: Rollout,
}

impl Scenario {
    fn first_leads(&self) -> Result<(), Box<dyn Error>> {
        let (leader, since) = self.rollout.leader.ok_or("no leader")?;
        self.print(since, format!("{} leads", self.name(leader)));
        Ok(())
    }

    /// Terminates `worker`, which must be the leader. Returns the time without a leader.
    async fn restart(&mut self, worker: usize) -> Result<Duration, Box<dyn Error>> {
        let tick = self.in_the_middle_of_a_tick(worker).await?;
        let asked = Instant::now();
        self.rollout.terminate(worker)?;
        self.print(asked, format!("SIGTERM to {}, in the middle of tick {tick}", self.name(worker)));
        let (leader, since) = self.successor(worker).await?;
        self.rollout.run_until(|rollout| rollout.workers[worker].has_exited()).await?;
        let (last, done) = self.rollout.workers[worker].done.ok_or("the worker completed no tick")?;
        check(last >= tick, "the worker abandoned a tick")?;
        self.print(done, format!("  the worker completed tick {last}"));
        let (handover, all) = (since.saturating_duration_since(done), since - asked);
        self.print(since, format!("{} leads, {handover:.1?} later", self.name(leader)));
        check(all < MAX_HANDOVER, &format!("the handover took {all:?}"))?;
        Ok(handover)
    }

    /// Kills `worker`, which must be the leader. Returns the tick and the time without a leader.
    async fn kill(&mut self, worker: usize, ttl: Duration) -> Result<(u64, Duration), Box<dyn Error>> {
        let tick = self.in_the_middle_of_a_tick(worker).await?;
        let at = Instant::now();
        self.rollout.kill(worker)?;
        self.print(at, format!("kill -9 to {}, in the middle of tick {tick}", self.name(worker)));
        let (leader, since) = self.successor(worker).await?;
        let handover = since - at;
        self.print(since, format!("{} leads, {handover:.1?} later", self.name(leader)));
        check(handover < ttl + MAX_EXPIRY_DELAY, "the failover exceeded the TTL plus the expiry delay")?;
        Ok((tick, handover))
    }

    /// Waits until no tick is late, and returns the number of due ticks.
    async fn catch_up(&mut self) -> Result<u64, Box<dyn Error>> {
        self.rollout.log.up_to_date = None;
        self.rollout.run_until(|rollout| rollout.log.up_to_date.is_some()).await?;
        let due = self.rollout.log.up_to_date.ok_or("the leader has not caught up")?;
        self.print(Instant::now(), "the leader has caught up with the late ticks".into());
        Ok(due)
    }

    /// Terminates all workers, the leader last.
    async fn end(&mut self) -> Result<(), Box<dyn Error>> {
        let (leader, _) = self.rollout.leader.ok_or("no leader")?;
        let asked = Instant::now();
        let standing = (0..self.rollout.workers.len()).filter(|&worker| worker != leader);
        for worker in standing.chain([leader]) {
            self.rollout.terminate(worker)?;
            self.rollout.run_until(|rollout| rollout.workers[worker].has_exited()).await?;
        }
        self.print(asked, "SIGTERM to all three; they end".into());
        Ok(())
    }

    /// Waits until `worker`, which must be the leader, is running a tick at least `TICKS` from now.
    async fn in_the_middle_of_a_tick(&mut self, worker: usize) -> Result<u64, Box<dyn Error>> {
        let leads = self.rollout.leader.is_some_and(|(leader, _)| leader == worker);
        check(leads, &format!("{} should lead, and {} does", self.name(worker), self.leader_name()))?;
        let last = self.rollout.begun.keys().last().copied().unwrap_or_default();
        let far_enough = |tick: u64| tick >= last + TICKS;
        self.rollout
            .run_until(|rollout| rollout.workers[worker].current_tick.is_some_and(far_enough))
            .await?;
        Ok(self.rollout.workers[worker].current_tick.ok_or("the worker has no current tick")?)
    }

    async fn successor(&mut self, worker: usize) -> Result<(usize, Instant), Box<dyn Error>> {
        let is_another = |(leader, _): (usize, Instant)| leader != worker;
        self.rollout.run_until(|rollout| rollout.leader.is_some_and(is_another)).await?;
        Ok(self.rollout.leader.ok_or("no leader")?)
    }

    fn name(&self, worker: usize) -> &str {
        &self.rollout.workers[worker].name
    }

    fn leader_name(&self) -> &str {
        self.rollout.leader.map_or("no worker", |(leader, _)| self.name(leader))
    }

    fn print(&self, at: Instant, what: String) {
        println!("  {:+.3} s  {what}", (at - self.rollout.log.start).as_secs_f64());
    }
}

fn check(holds: bool, otherwise: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise.into()) }
}
