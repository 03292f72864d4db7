//! A contention, and its evaluation. The peers only record their grants, so the same code computes
//! the figures of all languages.

use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::Failure;
use crate::results::{Spread, Values};

/// The number of permits in the semaphore benchmark.
const USUAL_PERMITS: u32 = 3;

/// One of this many contenders for a read/write lock is a writer.
pub(crate) const CLIENTS_PER_WRITER: usize = 4;

/// The number of contenders in the overview, and for the recipes other than the mutex.
pub(crate) const USUAL_CLIENTS: usize = 8;

/// The name of a contention's main figure.
pub(crate) const RATE: &str = "acquisitions/s";

/// The name of the figure with the physical limit of the [`RATE`].
pub(crate) const LIMIT: &str = "limit/s";

/// The name of the figure with the [`RATE`] as a share of the [`LIMIT`].
pub(crate) const SHARE: &str = "% of limit";

/// A generous number of round trips for a first acquisition.
const ROUND_TRIPS_TO_ENQUEUE: u32 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
pub(crate) enum Recipe {
    Mutex,
    Semaphore,
    RwLock,
    Election,
}

impl Recipe {
    pub(crate) const OTHERS: [Self; 3] = [Self::Semaphore, Self::RwLock, Self::Election];
}

/// A scenario: each task repeatedly acquires, works and releases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Contest {
    pub(crate) recipe: Recipe,
    /// The permits of a semaphore; otherwise 1.
    pub(crate) permits: u32,
    /// The largest deviation of a hold from `work_ms`, in percent.
    pub(crate) variation: u64,
    pub(crate) work_ms: u64,
    /// The contenders, which are spread evenly over the clients.
    pub(crate) tasks: usize,
    /// The clients, with a session each.
    pub(crate) clients: usize,
}

/// An acquisition. The times count from the start of the contention.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Grant {
    pub(crate) task: usize,
    pub(crate) asked: Duration,
    pub(crate) granted: Duration,
    /// The end of the work, before the release.
    pub(crate) done: Duration,
}

impl Contest {
    /// Returns a scenario with a task per client, and with constant work.
    pub(crate) const fn new(recipe: Recipe, work_ms: u64, clients: usize) -> Self {
        let permits = if matches!(recipe, Recipe::Semaphore) { USUAL_PERMITS } else { 1 };
        Self { recipe, permits, variation: 0, work_ms, tasks: clients, clients }
    }

    /// Returns a scenario for a semaphore. The work varies, so that the holders do not move in
    /// lockstep: releases at the same moment would share their notifications and reads.
    pub(crate) const fn semaphore(permits: u32, work_ms: u64, tasks: usize, clients: usize) -> Self {
        Self { recipe: Recipe::Semaphore, permits, variation: 50, work_ms, tasks, clients }
    }

    /// Returns the milliseconds of work for a task's hold with this number. `CuratorBenchmark.java`
    /// has the same sequence.
    pub(crate) fn work_of(self, task: usize, hold: usize) -> u64 {
        // The factors scatter neighbouring tasks and holds over the range.
        let offset = (37 * task + 61 * hold) as u64 % (2 * self.variation + 1);
        let percent = 100 - self.variation + offset;
        (self.work_ms * percent + 50) / 100
    }

    pub(crate) fn title(self) -> String {
        let recipe = match self.recipe {
            Recipe::Mutex => "A mutex".to_owned(),
            Recipe::Semaphore => format!("A semaphore with {} permits", self.permits),
            Recipe::RwLock => format!("A read/write lock with 1 writer in {CLIENTS_PER_WRITER} clients"),
            Recipe::Election => "An election".to_owned(),
        };
        match self.variation {
            0 => format!("{recipe}, {} ms of work", self.work_ms),
            percent => {
                format!("{recipe} and {} tasks, {} ms ± {percent} % of work", self.tasks, self.work_ms)
            }
        }
    }

    /// Returns the warm-up time for a measurement lasting `time`. During the warm-up, all tasks
    /// enqueue and the first holders release their locks.
    pub(crate) fn warm_up(self, time: Duration, round_trip: Duration) -> Duration {
        let first_holds = round_trip * ROUND_TRIPS_TO_ENQUEUE + Duration::from_millis(self.work_ms) * 2;
        first_holds.max(time / 3)
    }

    /// Returns the figures of the period `time` after the [warm-up](Self::warm_up). Fails if the
    /// recipe had too many holders.
    pub(crate) fn evaluate(
        self,
        mut grants: Vec<Grant>,
        time: Duration,
        round_trip: Duration,
    ) -> Result<Values, Failure> {
        grants.sort_by_key(|grant| grant.granted);
        self.check_exclusion(&grants)?;

        let warm_up = self.warm_up(time, round_trip);
        // A starved task only gets the lock after the period is over, but its waiting time must
        // still count.
        let late = &grants[grants.partition_point(|grant| grant.granted < warm_up)..];
        let measured = &late[..late.partition_point(|grant| grant.granted < warm_up + time)];

        let waits = late.iter().map(|grant| (grant.granted - grant.asked).as_secs_f64() * 1e3);
        let waits = Spread::of(waits).ok_or("a contention had no grant; raise --seconds")?;
        let worked: Duration = late.iter().map(|grant| grant.done - grant.granted).sum();
        let worked = worked / u32::try_from(late.len())?;
        let changes = measured.windows(2).filter(|pair| pair[0].task != pair[1].task).count();
        let shares = (0..self.tasks).map(|own| measured.iter().filter(|g| g.task == own).count() as f64);
        let shares = Spread::of(shares).ok_or("a contention needs a task")?;

        let rate = measured.len() as f64 / time.as_secs_f64();
        let mut values = vec![(RATE.into(), rate)];
        if let Some(limit) = self.limit(late, worked, round_trip) {
            values.push((LIMIT.into(), limit));
            values.push((SHARE.into(), rate / limit * 100.0));
        }
        values.extend([
            ("owner changes/s".into(), changes as f64 / time.as_secs_f64()),
            ("fairness".into(), shares.min / shares.max.max(1.0)),
            ("ms waited".into(), waits.median),
            ("longest wait".into(), waits.max),
            ("ms worked".into(), worked.as_secs_f64() * 1e3),
        ]);
        Ok(values)
    }

    /// Returns the most acquisitions per second that the work and the network allow. Returns `None`
    /// if there is neither work nor a network.
    fn limit(self, grants: &[Grant], worked: Duration, round_trip: Duration) -> Option<f64> {
        if self.work_ms == 0 && round_trip.is_zero() {
            return None;
        }

        // A release travels to the server, and the next grant travels back.
        let of_lock = self.holders(grants) / (worked + round_trip).as_secs_f64();
        // A contender awaits both its acquisition and its release.
        let of_contenders = self.tasks as f64 / (worked + round_trip * 2).as_secs_f64();
        Some(of_lock.min(of_contenders))
    }

    /// Returns the mean number of contenders that the recipe lets work at the same time.
    fn holders(self, grants: &[Grant]) -> f64 {
        match self.recipe {
            Recipe::Mutex | Recipe::Semaphore | Recipe::Election => self.permits.into(),
            // The order of the queue decides: a writer works alone, and adjacent readers together.
            Recipe::RwLock => {
                let phases = grants.chunk_by(|a, b| !is_writer(a.task) && !is_writer(b.task));
                grants.len() as f64 / phases.count() as f64
            }
        }
    }

    fn check_exclusion(self, grants: &[Grant]) -> Result<(), Failure> {
        let mut holders: Vec<&Grant> = Vec::new();
        for grant in grants {
            holders.retain(|holder| holder.done > grant.granted);
            holders.push(grant);
            let limit = match self.recipe {
                Recipe::RwLock if !holders.iter().any(|holder| is_writer(holder.task)) => self.tasks,
                _ => self.permits as usize,
            };
            if holders.len() > limit {
                return Err(format!("{self:?} had too many holders: {holders:?}").into());
            }
        }
        Ok(())
    }
}

pub(crate) fn is_writer(task: usize) -> bool {
    task.is_multiple_of(CLIENTS_PER_WRITER)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const ROUND_TRIP: Duration = Duration::from_millis(15);

    /// Returns a grant with 5 ms of work for each contender and time.
    fn grants(times: &[(usize, u64)]) -> Vec<Grant> {
        let grants = times.iter().map(|&(task, at)| {
            let [asked, granted, done] = [at - 10, at, at + 5].map(Duration::from_millis);
            Grant { task, asked, granted, done }
        });
        grants.collect()
    }

    fn evaluate(recipe: Recipe, times: &[(usize, u64)]) -> Result<Vec<f64>, Failure> {
        let contest = Contest::new(recipe, 5, 3);
        let values = contest.evaluate(grants(times), SECOND, ROUND_TRIP)?;
        Ok(values.into_iter().map(|(_, value)| value).collect())
    }

    #[test]
    fn grants_outside_the_measurement_window_are_ignored() {
        let grants = [(1, 100), (2, 700), (0, 400), (0, 500), (1, 600), (1, 2_000)];
        assert_eq!(evaluate(Recipe::Mutex, &grants).unwrap(), [4.0, 50.0, 8.0, 2.0, 0.5, 10.0, 10.0, 5.0]);
    }

    #[test]
    fn throughput_limit_depends_on_holders_and_contenders() {
        let limit = |tasks| {
            let contest = Contest::semaphore(3, 5, tasks, 1);
            contest.limit(&[], Duration::from_millis(10), ROUND_TRIP)
        };
        assert_eq!(limit(8), Some(120.0));
        assert_eq!(limit(2), Some(50.0));
    }

    #[test]
    fn throughput_limit_is_undefined_without_work_or_latency() {
        let limit = |work_ms, round_trip| {
            let contest = Contest::new(Recipe::Mutex, work_ms, 8);
            contest.limit(&[], Duration::from_millis(work_ms), round_trip)
        };
        assert_eq!(limit(0, Duration::ZERO), None);
        assert_eq!(limit(5, Duration::ZERO), Some(200.0));
        assert_eq!(limit(0, SECOND), Some(1.0));
    }

    #[test]
    fn adjacent_readers_share_a_phase() {
        let contest = Contest::new(Recipe::RwLock, 5, 8);
        let holders = |order: [usize; 8]| contest.holders(&grants(&order.map(|task| (task, 400))));
        assert_eq!(holders([0, 1, 2, 3, 4, 5, 6, 7]), 2.0);
        assert_eq!(holders([0, 4, 1, 2, 3, 5, 6, 7]), 8.0 / 3.0);
    }

    #[test]
    fn warm_up_allows_for_a_slow_network_and_long_work() {
        let contest = Contest::new(Recipe::Mutex, 4_000, 8);
        assert_eq!(contest.warm_up(SECOND * 3, SECOND), SECOND * 16);
        assert_eq!(contest.warm_up(SECOND * 60, SECOND), SECOND * 20);
    }

    #[test]
    fn hold_times_range_from_50_to_150_percent_of_the_mean() {
        let contest = Contest::semaphore(100, 200, 256, 8);
        let works = Spread::of((0..101).map(|hold| contest.work_of(7, hold) as f64));
        assert_eq!(works, Some(Spread { median: 200.0, min: 100.0, max: 300.0 }));
        assert_ne!(contest.work_of(0, 0), contest.work_of(1, 0));
        assert_eq!(Contest::new(Recipe::Mutex, 5, 8).work_of(7, 3), 5);
    }

    #[test]
    fn exceeding_a_large_permit_limit_fails_the_run() {
        let contest = Contest::semaphore(100, 5, 256, 8);
        let times: Vec<_> = (0..101).map(|task| (task, 400)).collect();
        assert!(contest.check_exclusion(&grants(&times[..100])).is_ok());
        assert!(contest.check_exclusion(&grants(&times)).is_err());
    }

    #[test]
    fn too_many_holders_fail_the_run() {
        let readers = [(1, 400), (2, 401)];
        let with_writer = [(0, 400), (1, 401)];
        assert!(evaluate(Recipe::Mutex, &readers).is_err());
        assert!(evaluate(Recipe::Semaphore, &with_writer).is_ok());
        assert!(evaluate(Recipe::RwLock, &readers).is_ok());
        assert!(evaluate(Recipe::RwLock, &with_writer).is_err());
    }
}
