//! Detects growth of the workers' memory and the servers' objects in a long run.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use tokio::time::sleep;

use crate::nemesis::FaultContext;
use crate::run::NAMESPACE;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// The allowed growth from the second quarter to the last: `before * factor + more`.
#[derive(Debug, Clone, Copy)]
struct Tolerance {
    factor: f64,
    more: f64,
}

/// In KB, for memory retained by the allocator. Workers of 15 MB vary by less than 0.5 MB.
const MEMORY_TOLERANCE: Tolerance = Tolerance { factor: 1.1, more: 1024.0 };

/// Allows for the keys and watches of a varying number of waiters.
const COUNT_TOLERANCE: Tolerance = Tolerance { factor: 1.25, more: 24.0 };

/// A time series for each measured quantity.
#[derive(Debug, Default, Clone)]
pub struct LeakMonitor(BTreeMap<String, Vec<f64>>);

impl LeakMonitor {
    /// Collects samples until the future is dropped.
    pub async fn collect_samples(&mut self, context: &FaultContext) {
        loop {
            sleep(SAMPLE_INTERVAL).await;
            for (what, count) in context.service.object_counts(NAMESPACE).await {
                self.0.entry(what).or_default().push(count);
            }
            for (number, member) in context.pool.workers().iter().enumerate() {
                if let Some(memory) = resident_kb(member.pid()) {
                    self.0.entry(format!("memory of process {number}, KB")).or_default().push(memory);
                }
            }
        }
    }

    /// Reports each series that grew from the second quarter to the last. Also reports if fewer
    /// than `of` series exist.
    pub fn leaks(&self, of: usize) -> Vec<String> {
        let grown = |(what, samples): (&String, &Vec<f64>)| {
            let quarter = samples.len() / 4;
            if quarter == 0 {
                return Some(format!("{what}: {} samples are too few to detect growth", samples.len()));
            }
            let before = median(&samples[quarter..2 * quarter]);
            let after = median(&samples[3 * quarter..]);
            let noise = if what.ends_with("KB") { MEMORY_TOLERANCE } else { COUNT_TOLERANCE };
            (after > before * noise.factor + noise.more)
                .then(|| format!("{what} has grown from {before} to {after}"))
        };
        let counted = self.0.len();
        let uncounted = (counted < of).then(|| format!("{counted} of {of} quantities were measured"));
        uncounted.into_iter().chain(self.0.iter().filter_map(grown)).collect()
    }

    /// Formats the medians of the second and the last quarter.
    pub fn summary(&self) -> String {
        let line = |(what, samples): (&String, &Vec<f64>)| {
            let quarter = samples.len() / 4;
            let before = median(&samples[quarter..2 * quarter]);
            let after = median(&samples[3 * quarter..]);
            format!("{what}: {before} in the second quarter, {after} in the last")
        };
        self.0.iter().map(line).collect::<Vec<_>>().join("; ")
    }
}

fn median(samples: &[f64]) -> f64 {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}

/// Returns the resident memory of a process (proc(5)).
fn resident_kb(pid: u32) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix("kB")?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_growing_series_are_reported() {
        let census = |samples: Vec<f64>| LeakMonitor(BTreeMap::from([("keys".to_owned(), samples)]));
        let of = |count: fn(u32) -> f64| census((0..40).map(count).collect());
        assert_eq!(of(|n| 100.0 + f64::from(n % 7)).leaks(1), Vec::<String>::new());
        assert_eq!(of(|n| 100.0 + 4.0 * f64::from(n)).leaks(1).len(), 1);
        assert_eq!(census(vec![1.0]).leaks(1).len(), 1, "a single sample is too few");
        assert_eq!(LeakMonitor::default().leaks(1), ["0 of 1 quantities were measured"]);
        let memory = |kb: fn(u32) -> f64| {
            LeakMonitor(BTreeMap::from([("memory, KB".to_owned(), (0..40).map(kb).collect())]))
        };
        assert_eq!(memory(|n| 15_000.0 + 50.0 * f64::from(n)).leaks(1), Vec::<String>::new());
        assert_eq!(memory(|n| 15_000.0 + 150.0 * f64::from(n)).leaks(1).len(), 1);
        assert!(resident_kb(std::process::id()).is_some_and(|memory| memory > 1000.0));
    }
}
