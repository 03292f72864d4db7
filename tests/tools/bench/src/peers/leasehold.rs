//! leasehold, with its sessions on their own thread (the default) or on the application's runtime.

use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use leasehold::group::{MemberStream, Membership};
use leasehold::{Coordinator, CoordinatorBuilder, Mutex, MutexGuard};
use tokio::runtime::Handle;

use super::Peer;
use crate::Failure;
use crate::measure::{self, Contender, ContentionResult, Cost, Stopwatch};
use crate::takeover::{Hold, Holder};

/// The number of idle locks acquired or released concurrently.
const BATCH_SIZE: usize = 100;

/// A ZooKeeper session can watch about this many held locks, so more locks get more sessions.
const LOCKS_PER_ZOOKEEPER_SESSION: usize = 900;

/// Returns the builder for a URL of any measured service.
pub(super) fn builder(url: &str) -> Result<CoordinatorBuilder, Failure> {
    Ok(leasehold::builder(url)?)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Variant {
    Default,
    /// A single client that does not wait for its releases.
    GuardDropped,
    /// All contenders are tasks with the same coordinator.
    OneProcess,
    /// Saves two thread switches, but the application must not block its runtime.
    ThisRuntime,
}

pub(crate) struct Leasehold {
    variant: Variant,
    url: String,
    builder: CoordinatorBuilder,
    /// Created on demand.
    coordinators: Vec<Coordinator>,
    locks_per_session: usize,
    members: Vec<Member>,
}

/// A member of the group, and the number of members that it has last seen.
struct Member {
    membership: Membership,
    // A peer must be `Sync`.
    stream: tokio::sync::Mutex<MemberStream>,
    seen: usize,
}

impl Leasehold {
    pub(crate) async fn connect(url: &str, variant: Variant) -> Result<Self, Failure> {
        let mut builder = builder(url)?;
        if variant == Variant::ThisRuntime {
            builder = builder.runtime(Handle::current());
        }
        let locks_per_session =
            if url.starts_with("zookeeper") { LOCKS_PER_ZOOKEEPER_SESSION } else { usize::MAX };
        let coordinators = vec![builder.clone().connect().await?];
        Ok(Self {
            variant,
            url: url.to_owned(),
            builder,
            coordinators,
            locks_per_session,
            members: Vec::new(),
        })
    }

    /// Acquires a lock in a new session.
    pub(crate) async fn acquire(url: &str, name: String, ttl: Duration) -> Result<Hold, Failure> {
        let mutex = builder(url)?.ttl(ttl).connect().await?.mutex(name);
        Ok(Box::new((Some(mutex.lock().await?), mutex)))
    }

    /// Releases the lock of [`Self::acquire`], or acquires the lock again.
    pub(crate) async fn again(hold: &mut Hold) -> Result<(), Failure> {
        let (guard, mutex) = hold.downcast_mut::<(Option<MutexGuard>, Mutex)>().ok_or("a foreign hold")?;
        match guard.take() {
            Some(guard) => guard.release().await?,
            None => *guard = Some(mutex.lock().await?),
        }
        Ok(())
    }

    fn is_shared(&self) -> bool {
        self.variant == Variant::OneProcess
    }

    /// Each variant has its own locks, because a session watches a queue for some seconds after
    /// use.
    fn lock_name(&self, name: impl Display) -> String {
        format!("{}-{name}", self.variant as u8)
    }

    async fn connect_up_to(&mut self, sessions: usize) -> Result<(), Failure> {
        if self.is_shared() {
            self.coordinators.truncate(sessions);
        }
        while self.coordinators.len() < sessions {
            self.coordinators.push(self.builder.clone().connect().await?);
        }
        Ok(())
    }
}

#[async_trait]
impl Peer for Leasehold {
    fn name(&self) -> String {
        let name = match self.variant {
            Variant::Default => "leasehold",
            Variant::GuardDropped => "leasehold, guard dropped",
            Variant::OneProcess => "leasehold, one process",
            Variant::ThisRuntime => "leasehold, on this runtime",
        };
        name.to_owned()
    }

    fn commands(&self) -> &'static [&'static str] {
        &["evalsha", "eval", "subscribe", "unsubscribe"]
    }

    fn contends(&self, _contenders: usize) -> bool {
        self.variant != Variant::GuardDropped
    }

    fn lingers(&self) -> bool {
        !self.is_shared()
    }

    fn holder_command(&self) -> Option<Vec<String>> {
        (self.variant == Variant::Default).then(|| Holder::Leasehold.command(&self.url))
    }

    fn restart_command(&self, directory: &Path) -> Option<Vec<String>> {
        let separator = if self.url.contains('?') { '&' } else { '?' };
        let url = format!("{}{separator}recovery_dir={}", self.url, directory.display());
        self.holder_command().map(|_| Holder::Leasehold.command(&url))
    }

    async fn uncontended(&mut self, rounds: usize) -> Result<Cost, Failure> {
        let mutex = self.coordinators[0].mutex(self.lock_name("alone"));
        let started = Stopwatch::now()?;
        for round in 1..=rounds {
            let guard = mutex.lock().await?;
            // The last release is awaited, so the time includes all releases.
            if self.variant != Variant::GuardDropped || round == rounds {
                guard.release().await?;
            }
        }
        started.cost()
    }

    async fn at_once(&mut self, locks: usize) -> Result<Option<Cost>, Failure> {
        if !self.is_shared() {
            return Ok(None);
        }
        // A short hold needs no watch, so only the higher limit for entries applies.
        let per_session = self.locks_per_session.saturating_mul(2);
        self.connect_up_to(locks.div_ceil(per_session)).await?;
        let mutexes =
            (0..locks).map(|lock| self.coordinators[lock / per_session].mutex(format!("{lock:06}")));
        measure::at_once(mutexes.collect()).await.map(Some)
    }

    async fn hold(&mut self, locks: usize) -> Result<Option<HeldLocks>, Failure> {
        if self.variant == Variant::GuardDropped {
            return Ok(None);
        }
        self.connect_up_to(locks.div_ceil(self.locks_per_session)).await?;
        let holds = stream::iter(0..locks).map(|lock| {
            let builder = (!self.is_shared()).then(|| self.builder.clone());
            let one = self.coordinators[lock / self.locks_per_session].clone();
            async move {
                let own = match builder {
                    Some(builder) => Some(builder.connect().await?),
                    None => None,
                };
                let guard = own.as_ref().unwrap_or(&one).mutex(format!("{lock:06}")).lock().await?;
                Ok::<_, Failure>((guard, own))
            }
        });
        Ok(Some(HeldLocks(holds.buffer_unordered(BATCH_SIZE).try_collect().await?)))
    }

    async fn resize_group(&mut self, members: usize) -> Result<bool, Failure> {
        if self.variant != Variant::Default {
            return Ok(false);
        }
        for leaver in self.members.split_off(members.min(self.members.len())) {
            leaver.membership.release().await?;
        }
        for coordinator in &self.coordinators[self.members.len()..members] {
            let group = coordinator.group("members");
            let membership = group.join("10.0.0.1:80").await?;
            self.members.push(Member { membership, stream: group.watch()?.into(), seen: 0 });
        }
        for member in &mut self.members {
            while member.seen != members {
                member.seen = member.stream.get_mut().next().await.ok_or("the stream has ended")?.len();
            }
        }
        Ok(true)
    }

    async fn prepare(&mut self, contenders: usize) -> Result<(), Failure> {
        self.connect_up_to(if self.is_shared() { 1 } else { contenders }).await
    }

    async fn disconnect(&mut self) -> Result<(), Failure> {
        for coordinator in self.coordinators.split_off(1) {
            coordinator.shutdown(Duration::ZERO).await?;
        }
        Ok(())
    }

    async fn contend(&mut self, contenders: usize, time: Duration) -> Result<ContentionResult, Failure> {
        let coordinators = self.coordinators.iter().cycle().take(contenders);
        let lock = self.lock_name(format!("of-{contenders}"));
        let nodes = coordinators.map(|coordinator| coordinator.mutex(&lock));
        measure::contend(nodes.collect(), time).await
    }
}

/// Held locks, each with its coordinator unless shared.
pub(crate) struct HeldLocks(Vec<(MutexGuard, Option<Coordinator>)>);

impl HeldLocks {
    pub(crate) async fn end(self) -> Result<(), Failure> {
        let ends = stream::iter(self.0).map(|(guard, own)| async move {
            guard.release().await?;
            if let Some(own) = own {
                own.shutdown(Duration::ZERO).await?;
            }
            Ok(())
        });
        ends.buffer_unordered(BATCH_SIZE).try_collect().await
    }
}

impl Contender for Mutex {
    async fn lock_and_release(&self, inside: impl FnOnce() + Send) -> Result<(), Failure> {
        let guard = self.lock().await?;
        inside();
        Ok(guard.release().await?)
    }
}
