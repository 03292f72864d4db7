//! What the library takes from its surroundings: the time that deadlines are counted on, and random numbers. A simulation replaces both.
//! Beside them stand the pauses between tries, which need both.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

/// A point on a [`Clock`]; only points of one clock compare.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(Duration);

impl Timestamp {
    /// The time from `earlier` to here, zero if it is later.
    pub fn saturating_since(self, earlier: Timestamp) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// The time since the origin of its clock. That of [`Clock::system`] on Linux is the start of the machine, the same for all
    /// processes of the host.
    pub fn since_origin(self) -> Duration {
        self.0
    }
}

impl std::ops::Add<Duration> for Timestamp {
    type Output = Timestamp;

    fn add(self, time: Duration) -> Timestamp {
        Timestamp(self.0.saturating_add(time))
    }
}

impl std::ops::Sub<Duration> for Timestamp {
    type Output = Timestamp;

    fn sub(self, time: Duration) -> Timestamp {
        Timestamp(self.0.saturating_sub(time))
    }
}

/// The clock that leases are counted on.
///
/// [`Clock::system`] reads `CLOCK_BOOTTIME` (clock_gettime(2)): it never steps with the wall clock, and unlike
/// `std::time::Instant` on Linux it goes on while the machine is suspended, as the service's clock does. Elsewhere than on Linux and Android it
/// is `Instant`, which does not promise that on macOS and Windows: there a holder that was suspended may believe in its hold for as much longer.
#[derive(Debug, Clone)]
pub struct Clock(ClockSource);

#[derive(Debug, Clone)]
enum ClockSource {
    System,
    Tokio(tokio::time::Instant),
    Manual(Arc<AtomicU64>),
}

impl Clock {
    /// The system's clock.
    pub fn system() -> Self {
        Self(ClockSource::System)
    }

    /// The time of the tokio runtime, which a test can pause. Call it inside a runtime.
    ///
    /// Its wall time begins with the Unix epoch, the same each time.
    pub fn tokio() -> Self {
        Self(ClockSource::Tokio(tokio::time::Instant::now()))
    }

    /// A clock that a test moves by hand, and that timers know nothing of: what a suspended machine sees.
    /// Its wall time begins with the Unix epoch.
    pub fn manual() -> (Self, ManualClock) {
        let nanos = Arc::new(AtomicU64::new(0));
        (Self(ClockSource::Manual(nanos.clone())), ManualClock(nanos))
    }

    /// The time.
    pub fn now(&self) -> Timestamp {
        Timestamp(match &self.0 {
            ClockSource::System => boottime(),
            ClockSource::Tokio(origin) => origin.elapsed(),
            ClockSource::Manual(nanos) => Duration::from_nanos(nanos.load(Ordering::SeqCst)),
        })
    }

    /// The time of day, for people: what it says is told to others, and no deadline is counted by it.
    pub(crate) fn wall_time(&self) -> SystemTime {
        match &self.0 {
            ClockSource::System => SystemTime::now(),
            ClockSource::Tokio(_) | ClockSource::Manual(_) => SystemTime::UNIX_EPOCH + self.now().0,
        }
    }
}

/// Moves a [`Clock::manual`].
#[derive(Debug, Clone)]
pub struct ManualClock(Arc<AtomicU64>);

impl ManualClock {
    /// Lets `time` pass.
    pub fn advance(&self, time: Duration) {
        self.0.fetch_add(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX), Ordering::SeqCst);
    }
}

#[cfg(any(target_os = "linux", target_os = "android"))]
fn boottime() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::new(u64::try_from(now.tv_sec).unwrap_or(0), u32::try_from(now.tv_nsec).unwrap_or(0))
}

/// Elsewhere `Instant` is the best there is; on macOS and Windows it does not promise to count suspend.
#[cfg(not(any(target_os = "linux", target_os = "android")))]
fn boottime() -> Duration {
    static ORIGIN: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    ORIGIN.get_or_init(std::time::Instant::now).elapsed()
}

/// Resolves at the deadline, if there is one.
pub(crate) async fn sleep_until_deadline(deadline: Option<tokio::time::Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Doubling, jittered delays: what keeps many clients of a service that comes back from meeting at its door.
#[derive(Debug)]
pub struct Backoff {
    next: Duration,
    max_delay: Duration,
    random_source: RandomSource,
}

impl Backoff {
    /// Delays from `first` up to `max_delay`.
    pub fn new(first: Duration, max_delay: Duration) -> Self {
        Self::with_random_source(first, max_delay, RandomSource::system())
    }

    /// The delays between renewals of a session that fail. They stay short, because a service that comes back may be gone again soon.
    pub fn between_renewals(ttl: Duration) -> Self {
        const FIRST: Duration = Duration::from_millis(20);
        Self::new(FIRST, (ttl / 6).clamp(FIRST, Duration::from_millis(500)))
    }

    /// The same, with the jitter of that source.
    pub fn with_random_source(first: Duration, max_delay: Duration, random_source: RandomSource) -> Self {
        Self { next: first.min(max_delay), max_delay, random_source }
    }

    /// The next delay: between half of the current step and the whole of it.
    pub fn next_delay(&mut self) -> Duration {
        let step = self.next;
        self.next = (step * 2).min(self.max_delay);
        // Without randomness the delays are merely not jittered.
        step / 2 + (step / 2).mul_f64(self.random_source.next_fraction())
    }
}

/// The source of the random numbers that a coordinator draws: the nonces of its sessions and writes, and the jitter of its
/// delays.
///
/// [`RandomSource::system`] asks the operating system, and is what applications use. A coordinator of a [seed](RandomSource::seeded), on paused tokio
/// time, goes the same way each time.
#[derive(Debug, Clone)]
pub struct RandomSource(Generator);

#[derive(Debug, Clone)]
enum Generator {
    System,
    Seeded(Arc<AtomicU64>),
}

/// What the state of a seeded source is raised by: that of SplitMix64 (Steele, Lea and Flood, "Fast splittable pseudorandom number
/// generators", 2014).
const SPLITMIX_INCREMENT: u64 = 0x9e37_79b9_7f4a_7c15;

impl RandomSource {
    /// The operating system's.
    pub fn system() -> Self {
        Self(Generator::System)
    }

    /// The same numbers each time, for tests. Clones draw from one sequence.
    ///
    /// Two coordinators that meet at one service must not have the same seed: their attempt ids would be the same.
    pub fn seeded(seed: u64) -> Self {
        Self(Generator::Seeded(Arc::new(AtomicU64::new(seed))))
    }

    /// The next number.
    ///
    /// # Errors
    /// When the operating system has no randomness to give.
    pub fn next_u64(&self) -> io::Result<u64> {
        match &self.0 {
            Generator::System => getrandom::u64().map_err(io::Error::from),
            Generator::Seeded(state) => Ok(splitmix64(
                state.fetch_add(SPLITMIX_INCREMENT, Ordering::Relaxed).wrapping_add(SPLITMIX_INCREMENT),
            )),
        }
    }

    /// A number from 0 to 1; 1 if there is no randomness.
    pub(crate) fn next_fraction(&self) -> f64 {
        const BITS: u32 = 53;
        let most = (1_u64 << BITS) - 1;
        self.next_u64().map_or(1.0, |number| (number >> (u64::BITS - BITS)) as f64 / most as f64)
    }
}

fn splitmix64(mut state: u64) -> u64 {
    state = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    state = (state ^ (state >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    state ^ (state >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn the_system_clock_counts_suspend() {
        // The kernel documents /proc/uptime as "including time spent in suspend" (proc(5)).
        let uptime = || {
            let text = std::fs::read_to_string("/proc/uptime").unwrap();
            Duration::from_secs_f64(text.split(' ').next().unwrap().parse().unwrap())
        };
        let before = uptime();
        let Timestamp(now) = Clock::system().now();
        let after = uptime();
        let resolution = Duration::from_millis(10);
        assert!(before <= now + resolution && now <= after + resolution, "{before:?} {now:?} {after:?}");
    }

    #[test]
    fn a_manual_clock_moves_only_by_hand() {
        let (clock, hand) = Clock::manual();
        let start = clock.now();
        hand.advance(Duration::from_secs(3));
        assert_eq!(clock.now(), start + Duration::from_secs(3));
        assert_eq!(start.saturating_since(clock.now()), Duration::ZERO);
    }

    #[test]
    fn renewal_backoff_never_exceeds_half_a_second() {
        for ttl in [1, 15, 3_600].map(Duration::from_secs) {
            let mut backoff = Backoff::between_renewals(ttl);
            assert!((0..20).all(|_| backoff.next_delay() <= Duration::from_millis(500)));
        }
    }

    #[test]
    fn delays_grow_to_the_longest() {
        let (first, max_delay) = (Duration::from_millis(10), Duration::from_millis(50));
        let mut backoff = Backoff::new(first, max_delay);
        for step in [10, 20, 40, 50, 50].map(Duration::from_millis) {
            let delay = backoff.next_delay();
            assert!(delay >= step / 2 && delay <= step, "{delay:?} of {step:?}");
        }
    }

    #[test]
    fn seeded_source_matches_splitmix64_and_system_source_varies() {
        // The first numbers of SplitMix64 from the seed 1234567, as in the reference implementation.
        let seeded = RandomSource::seeded(1_234_567);
        let drawn: Vec<_> = std::iter::repeat_with(|| seeded.next_u64().unwrap()).take(3).collect();
        assert_eq!(drawn, [6_457_827_717_110_365_317, 3_203_168_211_198_807_973, 9_817_491_932_198_370_423]);
        let system = RandomSource::system();
        assert_ne!(system.next_u64().unwrap(), system.next_u64().unwrap());
    }

    #[test]
    fn fractions_are_spread_from_0_to_1() {
        let seeded = RandomSource::seeded(1);
        let drawn: Vec<_> = std::iter::repeat_with(|| seeded.next_fraction()).take(1000).collect();
        assert!(drawn.iter().all(|fraction| (0.0..=1.0).contains(fraction)));
        let mean = drawn.iter().sum::<f64>() / 1000.0;
        assert!((0.45..0.55).contains(&mean), "{mean}");
    }
}
