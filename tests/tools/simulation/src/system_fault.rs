//! Faults of processes and of the service.

use leasehold_testkit::SeededRng;

use crate::plan::{Millis, Settings};

/// A system fault with its start time.
#[derive(Debug, Clone)]
pub(crate) struct ScheduledFault {
    pub(crate) at: Millis,
    pub(crate) fault: SystemFault,
}

/// A fault of the service, or of the process with the given number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SystemFault {
    /// A process is paused.
    Pause { process: usize, time: Millis },
    /// A process stops and is replaced. The old process may resume later, and then shuts down.
    Crash { process: usize, back_after: Millis, wakes_after: Option<Millis> },
    /// A process shuts its coordinator down and creates a new coordinator.
    ShutDown { process: usize, grace: Millis, back_after: Millis },
    /// A process is cut off.
    Cut { process: usize, time: Millis },
    /// A process gets no replies.
    CutReplies { process: usize, time: Millis },
    /// The service stops replying.
    ServicePause { time: Millis },
    /// The service breaks all connections.
    Restart,
    /// Connections break, and the service extends all sessions by `more` without notice.
    LeaderChange { more: Millis },
    /// An administrator terminates a process's session.
    Expire { process: usize },
    /// An administrator removes the entry at index `place` of a queue.
    RemoveEntry { queue: u64, place: u64 },
    /// An administrator removes a queue's entries, but not the tombstones of withdrawn attempts.
    /// Without them, a late request could create an entry that lasts as long as its session, and no
    /// client could repair this.
    RemoveQueue { queue: u64 },
    /// The service restarts without its data.
    LoseData,
    /// Renewals are acknowledged but not applied: the service breaks its contract.
    Unrelayed { time: Millis },
    /// After `time`, the service forgets the writes of that time. Older sessions survive.
    Forget { time: Millis },
    /// Like `Forget`, and the replies to the last requests arrive after the service has forgotten
    /// these requests.
    ForgetAndReplyLate { time: Millis },
    /// A process gets no notification for the rest of its life, while its requests work.
    DropNotifications { process: usize },
}

impl SystemFault {
    /// The number of variants.
    pub(crate) const KINDS: u64 = 16;

    /// Draws a system fault of the variant numbered `kind`.
    pub(crate) fn draw(rng: &SeededRng, kind: u64, settings: &Settings) -> Self {
        let process = rng.index(settings.processes);
        let ttl = settings.ttl;
        let time = || rng.pick(&[ttl / 10, ttl / 2, ttl, ttl + ttl / 4, ttl * 3]);
        let forgotten = || rng.pick(&[ttl / 50, ttl / 10, ttl / 2, ttl, ttl * 3]);

        match kind {
            0 => Self::Pause { process, time: time() },
            1 => Self::Crash {
                process,
                back_after: rng.pick(&[ttl / 20, ttl / 4, ttl, ttl * 3]),
                wakes_after: rng.chance(400).then(time),
            },
            2 => Self::ShutDown { process, grace: time(), back_after: rng.below(1000) },
            3 => Self::Cut { process, time: time() },
            4 => Self::CutReplies { process, time: time() },
            5 => Self::ServicePause { time: time() },
            6 => Self::Restart,
            7 => Self::LeaderChange { more: time() },
            8 => Self::Expire { process },
            9 => Self::RemoveEntry { queue: rng.below(8), place: rng.below(3) },
            10 => Self::RemoveQueue { queue: rng.below(8) },
            11 => Self::LoseData,
            12 => Self::Unrelayed { time: time() },
            13 => Self::Forget { time: forgotten() },
            14 => Self::ForgetAndReplyLate { time: forgotten() },
            _ => Self::DropNotifications { process },
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Pause { .. } => "pause",
            Self::Crash { .. } => "crash",
            Self::ShutDown { .. } => "shutdown",
            Self::Cut { .. } => "cut",
            Self::CutReplies { .. } => "cut_replies",
            Self::ServicePause { .. } => "service_pause",
            Self::Restart => "restart",
            Self::LeaderChange { .. } => "leader_change",
            Self::Expire { .. } => "session_expiry",
            Self::RemoveEntry { .. } => "entry_removed",
            Self::RemoveQueue { .. } => "queue_removed",
            Self::LoseData => "data_lost",
            Self::Unrelayed { .. } => "unrelayed_renewals",
            Self::Forget { .. } => "writes_forgotten",
            Self::ForgetAndReplyLate { .. } => "writes_forgotten_replies_late",
            Self::DropNotifications { .. } => "notifications_dropped",
        }
    }
}
