//! The wall-clock times of recent completions in a namespace, which confirm a runner's clock.
//!
//! The first line has the times that guard against a jump of any clock. While the clocks agree,
//! there is a single time, renewed every half hour. After a jump ahead, each completion adds its
//! time, until the time from before the jump is pushed out.
//!
//! A single host can push this time out. So up to two further lines have the latest time and the
//! name of two different hosts, and the record of another host needs the time of a second host.

use std::time::{Duration, SystemTime};

use super::record::{decode_host, decode_time, encode_host, encode_time};

/// The largest lead of a clock without a need for confirmation.
const TOLERANCE: Duration = Duration::from_secs(3600);

/// The number of consecutive completions needed to confirm a larger jump.
const CONFIRMATIONS: usize = 10;

/// The number of hosts with a stored time. With two, each host finds a second host.
const MAX_HOSTS: usize = 2;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RecentTimes {
    times: Vec<SystemTime>,
    hosts: Vec<(String, SystemTime)>,
}

impl RecentTimes {
    /// Skips damaged parts, which the next write then repairs.
    pub(super) fn decode(value: &[u8]) -> Self {
        let text = String::from_utf8_lossy(value);
        let mut lines = text.lines();
        let times = lines.next().unwrap_or_default().split(' ').filter_map(decode_time).collect();

        let host = |line: &str| {
            let (time, host) = line.split_once(' ')?;
            Some((decode_host(host)?, decode_time(time)?))
        };
        Self { times, hosts: lines.filter_map(host).take(MAX_HOSTS).collect() }
    }

    pub(super) fn encode(&self) -> String {
        let times = self.times.iter().copied().map(encode_time).collect::<Vec<_>>().join(" ");
        let hosts =
            self.hosts.iter().map(|(host, time)| format!("\n{} {}", encode_time(*time), encode_host(host)));
        times + &hosts.collect::<String>()
    }

    /// Limits the time `now` of `host` to the confirmed time, for a record written by `writer`.
    pub(super) fn trusted(&self, host: &str, now: SystemTime, writer: &str) -> SystemTime {
        let other_hosts = self.hosts.iter().filter(|(name, _)| name != host);
        let second_host = if writer == host { None } else { other_hosts.map(|(_, time)| time).max() };

        let limits = self.times.iter().chain(second_host);
        limits.filter_map(|time| time.checked_add(TOLERANCE)).fold(now, SystemTime::min)
    }

    /// Returns the state after a completion on `host` at `now`, or `None` if no write is needed.
    pub(super) fn after_completion(&self, host: &str, now: SystemTime) -> Option<Self> {
        let distance = |time: &SystemTime| now.duration_since(*time).unwrap_or_else(|ahead| ahead.duration());
        let is_current = |time: &SystemTime| distance(time) < TOLERANCE / 2;

        let mut next = self.clone();
        let has_jumped_ahead = self.trusted(host, now, host) < now;
        if has_jumped_ahead {
            next.times.drain(..self.times.len().saturating_sub(CONFIRMATIONS - 1));
            next.times.push(now);
        } else if !matches!(&self.times[..], [time] if is_current(time)) {
            next.times = vec![now];
        }

        let current: Vec<_> = self.hosts.iter().filter(|(_, time)| is_current(time)).collect();
        if current.len() < MAX_HOSTS && current.iter().all(|(name, _)| name != host) {
            let second =
                self.hosts.iter().filter(|(name, _)| name != host).min_by_key(|(_, time)| distance(time));
            next.hosts = second.cloned().into_iter().chain([(host.to_owned(), now)]).collect();
        }

        if next == *self { None } else { Some(next) }
    }
}
