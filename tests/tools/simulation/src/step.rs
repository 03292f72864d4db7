//! The steps of a worker.

use leasehold_testkit::SeededRng;

use crate::plan::{Millis, Settings};

/// A single operation, or a hold with its work.
#[derive(Debug, Clone)]
pub(crate) enum Step {
    /// Holds one of the two mutexes.
    Mutex { name: usize, limits: Option<(Millis, Millis)>, ask: AcquireStyle, hold: HoldPlan },
    /// Holds a mutex through the process's cohort.
    Cohort { name: usize, ask: AcquireStyle, hold: HoldPlan },
    /// Holds the read/write lock as a reader.
    Read { ask: AcquireStyle, hold: HoldPlan },
    /// Holds the read/write lock as a writer, with an optional downgrade.
    Write { ask: AcquireStyle, hold: HoldPlan, downgrade: bool },
    /// Holds permits of the semaphore.
    Permits { count: u32, ask: AcquireStyle, hold: HoldPlan },
    /// Campaigns in the election.
    Campaign { ask: AcquireStyle, hold: HoldPlan, set_value: bool },
    /// Holds both mutexes.
    Multi { ask: AcquireStyle, hold: HoldPlan },
    /// Uses the register.
    Register(RegisterStep),
    /// Adds to the counter, or reads it if `amount` is 0.
    Count { amount: i64, polls: Option<usize> },
    /// Reads the counter, and deletes this version.
    TakeCount,
    /// Uses the barrier.
    Barrier(BarrierStep),
    /// Waits for the latch if `wait` is set, or else counts down.
    Latch { wait: Option<Millis>, polls: Option<usize> },
    /// Runs an occurrence of the once.
    Once { occurrence: u64, work: Millis, polls: Option<usize> },
    /// Joins the group.
    Join { stay: Millis, end: HoldEnd, polls: Option<usize> },
    /// Joins the group with a membership that survives session losses.
    Stay { time: Millis, polls: Option<usize> },
    /// Passes the double barrier of two parties.
    Pass { max_wait: Millis, polls: Option<usize> },
    /// Releases a mutex by force, or asks its holder to release.
    Admin { name: usize, force: bool },
    /// Observes the election.
    WatchLeader { time: Millis },
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum AcquireStyle {
    /// Waits without a timeout.
    Forever,
    /// Does not wait.
    Try,
    /// Waits with a timeout.
    For(Millis),
    /// Drops the future after `polls` polls. Spurious polls occur every `pace`.
    Dropped { polls: usize, pace: Millis },
}

/// What to do while the lock is held, and how to give it up.
#[derive(Debug, Clone)]
pub(crate) struct HoldPlan {
    pub(crate) work: Vec<Work>,
    pub(crate) end: HoldEnd,
}

/// An action during a hold.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Work {
    /// Reads the resource, with this delay of the reply.
    Read(Millis),
    /// Writes the resource after a read, with this delay of the request.
    Write(Millis),
    /// Sleeps.
    Rest(Millis),
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum HoldEnd {
    /// Awaits the release.
    Release,
    /// Drops the guard.
    Drop,
    /// Starts the release and drops its future.
    ReleaseDropped,
    /// Waits up to this long for a loss, then releases.
    UntilLost(Millis),
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum RegisterStep {
    Read,
    /// Writes unconditionally.
    Write,
    /// Reads, then writes if the version is unchanged.
    CompareAndSet,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum BarrierStep {
    Set,
    Lift,
    /// Waits up to this long for the barrier to be lifted.
    Wait(Millis),
}

impl Step {
    /// The number of `kind` values for `draw`.
    pub(crate) const KINDS: u64 = 20;

    /// Draws a step of `kind`. The most used steps have several `kind` values.
    pub(crate) fn draw(rng: &SeededRng, kind: u64, settings: &Settings) -> Self {
        let ask = || AcquireStyle::draw(rng, settings);
        let hold = || HoldPlan::draw(rng, settings);
        let polls = || rng.chance(250).then(|| usize::try_from(rng.between(1, 12)).expect("small"));
        let wait = || rng.between(1, settings.ttl * 3);

        match kind {
            0..=2 => {
                let limits = rng.chance(150).then(|| (rng.below(300), rng.between(300, settings.ttl)));
                Self::Mutex { name: rng.pick(&[0, 1]), limits, ask: ask(), hold: hold() }
            }
            3 if rng.chance(600) => Self::Read { ask: ask(), hold: hold() },
            3 => Self::Write { ask: ask(), hold: hold(), downgrade: rng.chance(400) },
            4 | 5 => {
                let count = u32::try_from(rng.between(1, 3)).expect("small");
                Self::Permits { count, ask: ask(), hold: hold() }
            }
            6 | 7 => Self::Campaign { ask: ask(), hold: hold(), set_value: rng.chance(500) },
            8 => Self::Multi { ask: ask(), hold: hold() },
            9 => Self::Register(rng.pick(&[
                RegisterStep::Read,
                RegisterStep::Write,
                RegisterStep::CompareAndSet,
            ])),
            10 if rng.chance(300) => Self::TakeCount,
            10 => Self::Count { amount: i64::try_from(rng.between(0, 5)).expect("small"), polls: polls() },
            11 => Self::Barrier(match rng.below(3) {
                0 => BarrierStep::Set,
                1 => BarrierStep::Lift,
                _ => BarrierStep::Wait(wait()),
            }),
            12 => Self::Latch { wait: rng.chance(500).then(wait), polls: polls() },
            13 => Self::Once { occurrence: rng.below(2), work: rng.below(settings.ttl), polls: polls() },
            14 => Self::Join { stay: wait(), end: HoldEnd::draw(rng, settings), polls: polls() },
            15 => Self::Pass { max_wait: wait(), polls: polls() },
            17 => Self::Stay { time: wait(), polls: polls() },
            16 => Self::Admin { name: rng.pick(&[0, 1]), force: rng.chance(500) },
            18 => Self::Cohort { name: rng.pick(&[0, 1]), ask: ask(), hold: hold() },
            _ => Self::WatchLeader { time: wait() },
        }
    }

    /// Returns the step's maximum duration, excluding unbounded waits for a lock.
    pub(crate) fn longest(&self) -> Millis {
        match self {
            Self::Mutex { limits, ask, hold, .. } => {
                ask.longest() + hold.longest() + limits.map_or(0, |(min, _)| min)
            }
            Self::Read { ask, hold }
            | Self::Cohort { ask, hold, .. }
            | Self::Permits { ask, hold, .. }
            | Self::Campaign { ask, hold, .. } => ask.longest() + hold.longest(),
            // The work is done twice.
            Self::Write { ask, hold, .. } | Self::Multi { ask, hold } => ask.longest() + hold.longest() * 2,
            Self::Barrier(BarrierStep::Wait(time)) | Self::WatchLeader { time } | Self::Stay { time, .. } => {
                *time
            }
            Self::Latch { wait, .. } => wait.unwrap_or(0),
            Self::Once { work, .. } => *work,
            Self::Join { stay, end, .. } => *stay + end.longest(),
            Self::Pass { max_wait: acquire_timeout, .. } => *acquire_timeout * 2,
            Self::Register(_)
            | Self::Count { .. }
            | Self::TakeCount
            | Self::Barrier(_)
            | Self::Admin { .. } => 0,
        }
    }

    /// Returns the name of the step's counter.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Mutex { .. } => "mutex",
            Self::Cohort { .. } => "cohort",
            Self::Read { .. } => "read",
            Self::Write { .. } => "write",
            Self::Permits { .. } => "permits",
            Self::Campaign { .. } => "campaign",
            Self::Multi { .. } => "multi_lock",
            Self::Register(_) => "register",
            Self::Count { .. } | Self::TakeCount => "counter",
            Self::Barrier(_) => "barrier",
            Self::Latch { .. } => "latch",
            Self::Once { .. } => "once",
            Self::Join { .. } => "group",
            Self::Stay { .. } => "stay",
            Self::Pass { .. } => "double_barrier",
            Self::Admin { .. } => "admin",
            Self::WatchLeader { .. } => "watch leader",
        }
    }
}

impl AcquireStyle {
    fn longest(self) -> Millis {
        match self {
            Self::Forever | Self::Try => 0,
            Self::For(time) => time,
            Self::Dropped { polls, pace } => polls as u64 * pace,
        }
    }

    fn draw(rng: &SeededRng, settings: &Settings) -> Self {
        match rng.below(10) {
            0..=4 => Self::Forever,
            5 => Self::Try,
            6 | 7 => Self::For(rng.between(1, settings.ttl * 2)),
            _ => Self::Dropped {
                polls: usize::try_from(rng.between(1, 20)).expect("small"),
                pace: rng.pick(&[1, 10, 100, settings.ttl]),
            },
        }
    }
}

impl HoldPlan {
    fn longest(&self) -> Millis {
        let time = |work: &Work| match *work {
            Work::Read(time) | Work::Write(time) | Work::Rest(time) => time,
        };
        self.work.iter().map(time).sum::<Millis>() + self.end.longest()
    }

    fn draw(rng: &SeededRng, settings: &Settings) -> Self {
        let mut work = Vec::new();
        for _ in 0..rng.below(3) {
            let time = || if rng.chance(100) { rng.below(settings.ttl * 2) } else { rng.below(5) };
            work.extend([Work::Read(time()), Work::Rest(time()), Work::Write(time())]);
        }
        if rng.chance(300) {
            work.push(Work::Rest(rng.below(settings.ttl * 2)));
        }
        Self { work, end: HoldEnd::draw(rng, settings) }
    }
}

impl HoldEnd {
    fn longest(self) -> Millis {
        match self {
            Self::UntilLost(time) => time,
            Self::Release | Self::Drop | Self::ReleaseDropped => 0,
        }
    }

    fn draw(rng: &SeededRng, settings: &Settings) -> Self {
        match rng.below(6) {
            0..=2 => Self::Release,
            3 => Self::Drop,
            4 => Self::ReleaseDropped,
            _ => Self::UntilLost(rng.between(1, settings.ttl * 2)),
        }
    }
}
