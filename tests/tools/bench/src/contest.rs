//! A contention, and its evaluation. The peers only record their grants, so the same code computes
//! the figures of all languages.

use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::Failure;
use crate::results::{Spread, Values};

pub(crate) const PERMITS: u32 = 3;

/// One of this many contenders for a read/write lock is a writer.
pub(crate) const CLIENTS_PER_WRITER: usize = 4;

/// The number of contenders in the README, and for the recipes other than the mutex.
pub(crate) const USUAL_CLIENTS: usize = 8;

/// The name of a contention's main figure.
pub(crate) const RATE: &str = "acquisitions/s";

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

/// A scenario: each client has its own session, and repeatedly acquires, works and releases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Contest {
    pub(crate) recipe: Recipe,
    pub(crate) work_ms: u64,
    pub(crate) clients: usize,
}

/// An acquisition. The times count from the start of the contention.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Grant {
    pub(crate) client: usize,
    pub(crate) asked: Duration,
    pub(crate) granted: Duration,
    /// The end of the work, before the release.
    pub(crate) done: Duration,
}

impl Contest {
    pub(crate) fn title(self) -> String {
        let recipe = match self.recipe {
            Recipe::Mutex => "A mutex".to_owned(),
            Recipe::Semaphore => format!("A semaphore with {PERMITS} permits"),
            Recipe::RwLock => format!("A read/write lock with 1 writer in {CLIENTS_PER_WRITER} clients"),
            Recipe::Election => "An election".to_owned(),
        };
        format!("{recipe}, {} ms of work", self.work_ms)
    }

    /// Returns the figures of the period `time` after the [`lead`]. Fails if the recipe
    /// had too many holders.
    pub(crate) fn evaluate(self, mut grants: Vec<Grant>, time: Duration) -> Result<Values, Failure> {
        grants.sort_by_key(|grant| grant.granted);
        self.check_exclusion(&grants)?;
        let lead = lead(time);
        // A starved client is granted only after the period, and its wait must count.
        let late = &grants[grants.partition_point(|grant| grant.granted < lead)..];
        let measured = &late[..late.partition_point(|grant| grant.granted < lead + time)];
        let changes = measured.windows(2).filter(|pair| pair[0].client != pair[1].client).count();
        let shares = (0..self.clients).map(|own| measured.iter().filter(|g| g.client == own).count() as f64);
        let shares = Spread::of(shares).ok_or("a contention needs a client")?;
        let millis = |time: fn(&Grant) -> Duration| {
            Spread::of(late.iter().map(|grant| time(grant).as_secs_f64() * 1e3))
                .ok_or("a contention had no grant; raise --seconds")
        };
        let waits = millis(|grant| grant.granted - grant.asked)?;
        Ok(vec![
            (RATE.into(), measured.len() as f64 / time.as_secs_f64()),
            ("owner changes/s".into(), changes as f64 / time.as_secs_f64()),
            ("fairness".into(), shares.min / shares.max.max(1.0)),
            ("ms waited".into(), waits.median),
            ("longest wait".into(), waits.max),
            ("ms worked".into(), millis(|grant| grant.done - grant.granted)?.median),
        ])
    }

    fn check_exclusion(self, grants: &[Grant]) -> Result<(), Failure> {
        let mut holders: Vec<&Grant> = Vec::new();
        for grant in grants {
            holders.retain(|holder| holder.done > grant.granted);
            holders.push(grant);
            let limit = match self.recipe {
                Recipe::Semaphore => PERMITS as usize,
                Recipe::RwLock if !holders.iter().any(|holder| is_writer(holder.client)) => self.clients,
                _ => 1,
            };
            if holders.len() > limit {
                return Err(format!("{self:?} had too many holders: {holders:?}").into());
            }
        }
        Ok(())
    }
}

/// Returns the unmeasured time before a measurement of `time`, in which all clients enqueue.
pub(crate) fn lead(time: Duration) -> Duration {
    time / 3
}

pub(crate) fn is_writer(client: usize) -> bool {
    client.is_multiple_of(CLIENTS_PER_WRITER)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evaluate(recipe: Recipe, grants: &[(usize, u64)]) -> Result<Vec<f64>, Failure> {
        let grants = grants.iter().map(|&(client, at)| {
            let [asked, granted, done] = [at - 10, at, at + 5].map(Duration::from_millis);
            Grant { client, asked, granted, done }
        });
        let contest = Contest { recipe, work_ms: 5, clients: 3 };
        let values = contest.evaluate(grants.collect(), Duration::from_secs(1))?;
        Ok(values.into_iter().map(|(_, value)| value).collect())
    }

    #[test]
    fn only_grants_of_the_measured_period_count() {
        let grants = [(1, 100), (2, 700), (0, 400), (0, 500), (1, 600), (1, 2_000)];
        assert_eq!(evaluate(Recipe::Mutex, &grants).unwrap(), [4.0, 2.0, 0.5, 10.0, 10.0, 5.0]);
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
