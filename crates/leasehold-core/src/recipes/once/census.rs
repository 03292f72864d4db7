//! Finding the jobs whose records pile up, for `leasehold doctor`.
//!
//! # Implementation
//!
//! Paths start with a hash, so the first records in a listing are a random sample. We use that
//! twice to bound the cost, however many records there are:
//!
//! 1. The listing stops early in a large namespace. The last hash tells us what share of the
//!    records we have seen, and each job's count is scaled up accordingly.
//! 2. Only the jobs with too many records are examined, by reading the first few of each.
//!
//! Nothing is written, so dropping the future has no effect.

use std::collections::BTreeMap;

use super::record::Record;
use crate::client::coordinator::Coordinator;
use crate::client::key_handle::KeyHandle;
use crate::contract::key_path::{KeyKind, KeyPath, split_names};
use crate::error::Error;

const OPERATION: &str = "list";

const PAGE_SIZE: usize = 1000;

/// The listing stops once it is this many times as long as the limit for one job.
const LISTING_FACTOR: usize = 5;

/// How many records are read in all, although each examined job gets at least one read.
const READS: usize = 500;

/// The first records of a namespace.
struct Listing {
    paths: Vec<KeyPath>,
    /// The fraction of all records that `paths` covers.
    share: f64,
}

impl Coordinator {
    /// Returns the jobs that have more than `limit` records without an expiry, along with the
    /// number of such records. The numbers are estimated from samples.
    ///
    /// # Errors
    /// Same as [`Admin::stored`](crate::admin::Admin::stored).
    #[doc(hidden)]
    pub async fn jobs_with_permanent_records(&self, limit: usize) -> Result<BTreeMap<String, usize>, Error> {
        let key = KeyHandle::new(self.clone(), KeyKind::Once, "");
        let Listing { paths, share } = list_first(&key, limit.saturating_mul(LISTING_FACTOR)).await?;
        let estimate = |listed: f64| (listed / share).round() as usize;

        let mut jobs = group_by_job(paths);
        jobs.retain(|_, records| estimate(records.len() as f64) > limit);

        let mut found = BTreeMap::new();
        for (job, records) in &jobs {
            let sample_size = (READS / jobs.len()).clamp(1, records.len());
            let permanent = permanent_share(&key, &records[..sample_size]).await?;

            let count = estimate(records.len() as f64 * permanent);
            if count > limit {
                found.insert(job.clone(), count);
            }
        }
        Ok(found)
    }
}

/// Lists records until there are no more, or until it has more than `enough`.
async fn list_first(key: &KeyHandle, enough: usize) -> Result<Listing, Error> {
    let mut paths = Vec::new();
    let mut after = String::new();
    loop {
        let page = key.list_registers_after(OPERATION, KeyKind::Once, "", &after, PAGE_SIZE).await?;
        let last = if page.len() < PAGE_SIZE { None } else { page.last().cloned() };
        paths.extend(page);

        let Some(last) = last else { return Ok(Listing { paths, share: 1.0 }) };
        if paths.len() > enough
            && let Some(share) = share_up_to(&last)
        {
            return Ok(Listing { paths, share });
        }
        after = last.last_segment().to_owned();
    }
}

/// Returns the fraction of all hashes that are no greater than the one in `path`.
fn share_up_to(path: &KeyPath) -> Option<f64> {
    let (hash, _name) = path.last_segment().split_once('!')?;
    let hash = u32::from_str_radix(hash, 16).ok()?;
    Some((f64::from(hash) + 1.0) / (f64::from(u32::MAX) + 1.0))
}

fn group_by_job(paths: Vec<KeyPath>) -> BTreeMap<String, Vec<KeyPath>> {
    let mut jobs = BTreeMap::<_, Vec<_>>::new();
    for path in paths {
        if let Some((job, _occurrence)) = split_names(&path.name()) {
            jobs.entry(job).or_default().push(path);
        }
    }
    jobs
}

/// Returns the fraction of the records in `sample` that never expire.
async fn permanent_share(key: &KeyHandle, sample: &[KeyPath]) -> Result<f64, Error> {
    let stored = key.read_registers(OPERATION, sample).await?;
    let stored: Vec<_> = stored.into_iter().collect::<Result<_, _>>()?;

    let records = stored.iter().flatten().filter_map(|stored| Record::decode(&stored.value));
    let permanent = records.filter(|record| record.expires_at.is_none()).count();
    Ok(permanent as f64 / sample.len() as f64)
}
