//! Makes a name a single lock, although the plain lock, the semaphore and the read/write lock of
//! that name are stored separately.
//!
//! # Implementation
//!
//! 1. After its own kind of lock is granted, a command reads the other kinds' queues. The reads
//!    reflect everything that preceded the grant, so of two commands that hold different kinds, at
//!    least one sees the other. Only a command that sees nobody runs.
//! 2. Only holders count. A waiter makes the same check once it is granted its lock. An enclosing
//!    `leasehold run` doesn't count either, so a job can take several kinds.
//! 3. A command also reads those queues before it acquires. Safety doesn't depend on this, but it
//!    keeps a command that can't run from taking a lock that others would have to wait for.
//! 4. A command that sees a holder releases its own lock, if any, watches that holder's queue and
//!    starts over. It holds nothing while it waits, so it can't block a command nested in that
//!    holder. The watch is only a wake-up.
//! 5. Two commands can both pass the first read, and then see each other. The one whose kind comes
//!    first in [`KINDS`] keeps its lock for a [moment](TIE_BREAK), while the other gives way at
//!    once. A third command may see the loser and give up, but the winner still runs.
//! 6. A command that had to queue for its grant doesn't try to win a tie, because its first read is
//!    too old to show that the other holder is new. Nobody joins the queue while that holder is
//!    visible, so the whole queue gives way after about one tie-break.
//! 7. A nested command can't release the hold around it. If another command shares that hold, each
//!    could be waiting for the other, so the nested command doesn't wait at all. Of two such
//!    commands, the one whose enclosing hold began later always sees the other's.
//! 8. On Kubernetes, a dead holder only expires once some process has watched it for a TTL. If
//!    every command gave up at once, none would, so both reads wait for an overdue holder.
//! 9. The reads are part of the acquisition, so they keep trying during an outage for as long as
//!    the command would have waited.
//!
//! The guard is the only state in the service, so dropping the future releases everything.

use std::time::Duration;

use futures_util::future::try_join_all;
use leasehold::Error;
use leasehold::admin::{Admin, ContenderInfo, Recipe};
use leasehold::config::DEFAULT_TIMEOUT;
use leasehold_core::backend::job_ids;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::exit::CliError;
use crate::lock::acquire_timeout::AcquireTimeout;
use crate::lock::request::{AnyGuard, LockRequest};
use crate::lock::service::Service;
use crate::lock::target::LockTarget;
use crate::supervise::Hold;

/// The kinds of lock that exclude each other, starting with the one that wins a tie.
const KINDS: [Recipe; 3] = [Recipe::Mutex, Recipe::Semaphore, Recipe::RwLock];

/// How long the winner of a tie waits for the other command to give way.
const TIE_BREAK: Duration = Duration::from_secs(1);

/// A generous estimate of how long an uncontended acquisition takes, compared with a release.
const WRITES_PER_GRANT: u32 = 4;

/// How often to check for a pending expiry. The check doesn't send a request.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The result of an acquisition.
pub(crate) enum Outcome {
    Acquired(AnyGuard),
    /// The name was held until the timeout.
    Busy,
    /// The name is held, and the command is nested in a hold that another command shares.
    CouldDeadlock,
}

/// Acquires the lock, at a time when its name isn't held as another kind. Calls `on_wait` with the
/// kind whose holders the command is waiting for.
pub(crate) async fn acquire(
    service: &Service,
    lock_target: &LockTarget,
    request: &LockRequest,
    acquire_timeout: AcquireTimeout,
    on_wait: impl Fn(Recipe),
) -> Result<Outcome, CliError> {
    let Some(kinds) = Kinds::of(service, lock_target, request, acquire_timeout) else {
        let guard = request.acquire(service, lock_target, acquire_timeout).await?;
        return Ok(guard.map_or(Outcome::Busy, Outcome::Acquired));
    };

    let mut prompt_grant = TIE_BREAK;
    loop {
        let other = match kinds.find_other().await? {
            Some(other) => other,
            None => {
                on_wait(kinds.own);
                let could_deadlock = kinds.is_in_shared_hold().await?;
                let own_timeout = if could_deadlock { AcquireTimeout::Immediate } else { acquire_timeout };

                let requested = Instant::now();
                let Some(guard) = request.acquire(service, lock_target, own_timeout).await? else {
                    return Ok(if could_deadlock { Outcome::CouldDeadlock } else { Outcome::Busy });
                };

                let tie_break = tie_break(own_timeout, requested.elapsed(), prompt_grant);
                let other = match kinds.find_other_after(tie_break).await? {
                    Some(other) => other,
                    // The lock can be lost while the check is waiting for the service.
                    None if !guard.is_held() && acquire_timeout.has_time_left() => continue,
                    None => return Ok(Outcome::Acquired(guard)),
                };

                let releasing = Instant::now();
                // If this fails, the withdrawal continues in the background.
                let _ = guard.release().await;
                // If every grant of a slow service counted as queued, nobody would ever win a tie.
                prompt_grant = TIE_BREAK + releasing.elapsed() * WRITES_PER_GRANT;
                other
            }
        };
        on_wait(other.kind);

        if other.has_enclosing_holder {
            return Ok(Outcome::CouldDeadlock);
        }
        if !acquire_timeout.has_time_left() {
            return Ok(Outcome::Busy);
        }

        let freed = kinds.wait_until_free(other.kind);
        match acquire_timeout {
            AcquireTimeout::After(wait) => match timeout(wait.remaining(), freed).await {
                Ok(freed) => freed?,
                Err(_) => return Ok(Outcome::Busy),
            },
            AcquireTimeout::Never | AcquireTimeout::Immediate => freed.await?,
        }
    }
}

/// Returns how long a command may keep its lock to win a tie. A grant that took longer than
/// `prompt_grant` counts as queued.
fn tie_break(acquire_timeout: AcquireTimeout, granted_after: Duration, prompt_grant: Duration) -> Duration {
    match acquire_timeout {
        AcquireTimeout::Immediate => TIE_BREAK,
        _ if granted_after > prompt_grant => Duration::ZERO,
        AcquireTimeout::After(wait) => TIE_BREAK.min(wait.remaining()),
        AcquireTimeout::Never => TIE_BREAK,
    }
}

/// The locks with one name.
struct Kinds<'a> {
    admin: Admin,
    name: &'a str,
    own: Recipe,
    acquire_timeout: AcquireTimeout,
}

/// A kind of lock that another command holds.
struct HeldKind {
    kind: Recipe,
    /// `true` if an enclosing command shares the hold.
    has_enclosing_holder: bool,
}

impl<'a> Kinds<'a> {
    /// Returns `None` if no other kind of lock excludes the request.
    fn of(
        service: &Service,
        lock_target: &'a LockTarget,
        request: &LockRequest,
        acquire_timeout: AcquireTimeout,
    ) -> Option<Self> {
        let admin = match service {
            Service::Queues(coordinator) => Some(coordinator.admin()),
            #[cfg(feature = "redis")]
            Service::SingleKey(_) => None,
        }?;
        // At another client's path, that client's rules apply.
        let name = lock_target.name()?;

        let own = request.recipe();
        KINDS.contains(&own).then_some(Self { admin, name, own, acquire_timeout })
    }

    /// Returns `true` if an enclosing command and another one hold our own kind together.
    async fn is_in_shared_hold(&self) -> Result<bool, Error> {
        let is_nested = job_ids().contains('.');
        if !is_nested || self.own == Recipe::Mutex {
            return Ok(false);
        }

        let held = self.read(self.own).await?;
        Ok(held.is_some_and(|held| held.has_enclosing_holder))
    }

    /// Returns another kind that is held. If there are two, returns the one to give way to.
    async fn find_other(&self) -> Result<Option<HeldKind>, Error> {
        let others = KINDS.into_iter().filter(|kind| *kind != self.own);
        let held = try_join_all(others.map(|kind| self.read_after_expiry(kind))).await?;

        let urgency = |held: &HeldKind| (!held.has_enclosing_holder, rank(held.kind));
        Ok(held.into_iter().flatten().min_by_key(urgency))
    }

    /// Like [`Self::find_other`], but gives holders that lose a tie `tie_break` to give way.
    async fn find_other_after(&self, tie_break: Duration) -> Result<Option<HeldKind>, Error> {
        let mut deadline = None;
        loop {
            let Some(other) = self.find_other().await? else { return Ok(None) };

            let deadline = *deadline.get_or_insert(Instant::now() + tie_break);
            let wins_tie = rank(self.own) < rank(other.kind) && !other.has_enclosing_holder;
            if !wins_tie || deadline <= Instant::now() {
                return Ok(Some(other));
            }

            // On a slow service, the watch may be late, so read again either way.
            timeout_at(deadline, self.wait_until_free(other.kind)).await.unwrap_or(Ok(()))?;
        }
    }

    /// Like [`Self::read`], but first lets holders that look dead expire or renew their sessions.
    async fn read_after_expiry(&self, kind: Recipe) -> Result<Option<HeldKind>, Error> {
        let Some(held) = self.read(kind).await? else { return Ok(None) };
        let Some(due_in) = self.pending_expiry(kind).await? else { return Ok(Some(held)) };

        let begun = Instant::now();
        while begun.elapsed() < due_in.saturating_add(DEFAULT_TIMEOUT) {
            sleep(EXPIRY_CHECK_INTERVAL).await;

            let pending = self.pending_expiry(kind).await?;
            if pending.is_none() {
                break;
            }
        }
        self.read(kind).await
    }

    /// Returns `None` unless another command holds `kind`.
    async fn read(&self, kind: Recipe) -> Result<Option<HeldKind>, Error> {
        let contenders = self.retry(|| self.admin.contenders(kind, self.name)).await?;
        if !contenders.iter().any(is_other_holder) {
            return Ok(None);
        }

        let has_enclosing_holder =
            contenders.iter().any(|contender| contender.holds() && contender.is_of_enclosing_command());
        Ok(Some(HeldKind { kind, has_enclosing_holder }))
    }

    async fn pending_expiry(&self, kind: Recipe) -> Result<Option<Duration>, Error> {
        self.retry(|| self.admin.pending_expiry(kind, self.name)).await
    }

    /// Repeats a read during an outage, for as long as the command may wait.
    async fn retry<T, F: Future<Output = Result<T, Error>>>(&self, read: impl Fn() -> F) -> Result<T, Error> {
        loop {
            match read().await {
                Err(error) if error.is_retryable() && self.acquire_timeout.has_time_left() => {
                    sleep(RETRY_DELAY).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Waits until no other command seems to hold `kind`.
    async fn wait_until_free(&self, kind: Recipe) -> Result<(), Error> {
        let mut queue = self.admin.watch(kind, self.name)?;
        while let Some(contenders) = queue.next().await {
            if !contenders.iter().any(is_other_holder) {
                break;
            }
        }
        Ok(())
    }
}

fn rank(kind: Recipe) -> Option<usize> {
    KINDS.iter().position(|listed| *listed == kind)
}

fn is_other_holder(contender: &ContenderInfo) -> bool {
    contender.holds() && !contender.is_of_enclosing_command()
}

#[cfg(test)]
#[tokio::test(start_paused = true)]
async fn only_a_prompt_grant_breaks_a_tie_and_only_within_the_timeout() {
    let short = Duration::from_millis(400);
    let long = TIE_BREAK * 2;

    for (acquire_timeout, granted_after, expected) in [
        (AcquireTimeout::Never, short, TIE_BREAK),
        (AcquireTimeout::Never, long, Duration::ZERO),
        (AcquireTimeout::start(Some(long), false), short, TIE_BREAK),
        (AcquireTimeout::start(Some(long), false), long, Duration::ZERO),
        (AcquireTimeout::start(Some(short), false), Duration::ZERO, short),
        (AcquireTimeout::Immediate, long, TIE_BREAK),
    ] {
        assert_eq!(tie_break(acquire_timeout, granted_after, TIE_BREAK), expected, "{acquire_timeout:?}");
    }
}
