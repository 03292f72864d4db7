//! The chain from a lock to its holders, to the locks that their processes wait for, and so on.
//!
//! # Implementation
//!
//! 1. A holder *depends* on each waiter of its process, and on each waiter in the job below its
//!    process. So two children of a `leasehold run` do not depend on each other. A process
//!    that waits for a lock that it holds is shown, but is no cycle: tasks take turns in this way.
//! 2. A candidate of an election or a partition stands by, and does not block its process. So only
//!    the [`BLOCKING`] recipes are searched for waiters.
//! 3. A holder is *stuck* if it depends on a stuck waiter. A waiter is stuck if it, or a waiter
//!    ahead, conflicts with the stuck holders. The search assumes that all holders are stuck, and
//!    removes holders until this rule holds. So a cycle through a semaphore is no deadlock while
//!    enough permits can return.
//! 4. The reads are no snapshot, and tasks of a process can be independent. So the locks with stuck
//!    waiters are read again. Only unchanged holders count for the second search.
//! 5. Every request is a read, so dropping the future has no effect.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::{Admin, ContenderInfo};
use crate::contract::contenders::{Contender, Contenders};
use crate::contract::recipe::Recipe;
use crate::error::Error;

/// The recipes with waits that can block a process.
const BLOCKING: [Recipe; 4] = [Recipe::Mutex, Recipe::RwLock, Recipe::Semaphore, Recipe::Once];

/// The time between the two looks at a cycle.
const SECOND_LOOK: Duration = Duration::from_secs(2);

const CONCURRENT_READS: usize = 16;

/// The result of [`Admin::why`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitChain {
    /// The holders of the name. Each is followed by the waits of its process, depth first. Empty if
    /// the name has no holder.
    pub links: Vec<WaitLink>,
    /// A cycle that has lasted two seconds, or an empty list. The holder of each link depends on
    /// the waiter of the next link, and the last holder on the first waiter.
    pub deadlock: Vec<WaitLink>,
}

/// A lock with one of its holders, in a [`WaitChain`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitLink {
    /// The number of links between the start of the chain and this link.
    pub depth: usize,
    /// The lock's recipe.
    pub recipe: Recipe,
    /// The lock's name.
    pub name: String,
    /// The waiter that leads to this lock. At depth 0 of [`WaitChain::links`], the lock's first
    /// waiter, if any.
    pub waiter: Option<ContenderInfo>,
    /// The number of the lock's waiters.
    pub waiters: usize,
    /// The holder.
    pub holder: ContenderInfo,
    /// `true` if an earlier link has this lock. The link is not followed again.
    pub is_repeated: bool,
}

impl Admin {
    /// Explains a wait for `name`: follows the lock to its holders, each holder to the locks that
    /// its process waits for, and so on. Only reads.
    ///
    /// Commands under `leasehold run` count as a part of its process. A campaign in an election
    /// does not count as a wait. Other namespaces and other clients' layouts are not followed.
    ///
    /// A cycle is read again after two seconds. If it is unchanged, it is a *possible*
    /// [deadlock](WaitChain::deadlock): the holder and the waiter in a process may be independent
    /// tasks. A process that only waits for a lock that it holds is not reported as a deadlock.
    ///
    /// If `name` is held, the call reads each lock of the namespace that has a contender.
    ///
    /// ```
    /// # extern crate leasehold_core as leasehold;
    /// # async fn example(admin: leasehold::admin::Admin) -> Result<(), leasehold::Error> {
    /// let chain = admin.why(leasehold::admin::Recipe::Mutex, "import").await?;
    /// for link in &chain.links {
    ///     println!("{}{:?}: {}", "  ".repeat(link.depth), link.name, link.holder);
    /// }
    /// if !chain.deadlock.is_empty() {
    ///     println!("possible deadlock");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Same as [`Admin::contenders`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn why(&self, recipe: Recipe, name: impl AsRef<str>) -> Result<WaitChain, Error> {
        let name = name.as_ref();
        let mut locks = vec![self.read_lock(recipe, name.to_owned()).await?];
        if locks[0].contenders.iter().any(|contender| contender.details.is_some()) {
            let mut names = Vec::new();
            for recipe in BLOCKING {
                names.extend(self.names(recipe, "").await?.into_iter().map(|name| (recipe, name)));
            }
            names.retain(|(other_recipe, other)| (*other_recipe, other.as_str()) != (recipe, name));
            locks.extend(self.read_locks(names).await?);
        }
        let graph = Graph::new(&locks);
        let (links, reached) = graph.follow();
        let stuck = graph.stuck_holders(&reached);
        let suspects: BTreeSet<_> = stuck.iter().map(|(lock, _)| *lock).collect();
        if suspects.is_empty() {
            return Ok(WaitChain { links, deadlock: Vec::new() });
        }
        // The timer runs on the driver, so the caller needs no runtime.
        let _ = self.coordinator.engine().driver.spawn(async { tokio::time::sleep(SECOND_LOOK).await }).await;
        let names = suspects.iter().map(|lock| (locks[*lock].recipe, locks[*lock].name.clone()));
        let mut again = self.read_locks(names.collect()).await?;
        for (now, before) in again.iter_mut().zip(&suspects) {
            let holders = locks[*before].contenders.iter().filter(|contender| contender.holds());
            let holders: HashSet<_> = holders.map(|holder| holder.entry).collect();
            now.contenders.retain(|contender| !contender.holds() || holders.contains(&contender.entry));
        }
        Ok(WaitChain { links, deadlock: Graph::new(&again).cycle() })
    }

    async fn read_lock(&self, recipe: Recipe, name: String) -> Result<Lock, Error> {
        Ok(Lock { contenders: self.contenders(recipe, &name).await?, recipe, name })
    }

    /// Reads the locks, in the order of `names`.
    async fn read_locks(&self, names: Vec<(Recipe, String)>) -> Result<Vec<Lock>, Error> {
        // Collected first: the compiler cannot prove that a stream over closures is `Send`.
        let reads: Vec<_> =
            names.into_iter().map(|(recipe, name)| Box::pin(self.read_lock(recipe, name))).collect();
        stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await
    }
}

struct Lock {
    recipe: Recipe,
    name: String,
    contenders: Vec<ContenderInfo>,
}

/// The index of a lock, and the position in its queue.
type Node = (usize, usize);

struct Graph<'a> {
    locks: &'a [Lock],
    /// The waiters of the blocking recipes, under each of their job ids.
    waiters: HashMap<&'a str, Vec<Node>>,
}

impl<'a> Graph<'a> {
    fn new(locks: &'a [Lock]) -> Self {
        let mut waiters = HashMap::<_, Vec<_>>::new();
        for (index, lock) in locks.iter().enumerate().filter(|(_, lock)| BLOCKING.contains(&lock.recipe)) {
            for (position, waiter) in lock.contenders.iter().enumerate().filter(|(_, it)| !it.holds()) {
                let ids = waiter.details.iter().flat_map(|details| details.job.split_terminator('.'));
                ids.for_each(|id| waiters.entry(id).or_default().push((index, position)));
            }
        }
        Self { locks, waiters }
    }

    fn contender(&self, (lock, position): Node) -> &'a ContenderInfo {
        &self.locks[lock].contenders[position]
    }

    fn nodes(&self, lock: usize, holds: bool) -> impl DoubleEndedIterator<Item = Node> {
        let all = (0..self.locks[lock].contenders.len()).map(move |position| (lock, position));
        all.filter(move |node| self.contender(*node).holds() == holds)
    }

    /// Returns the waiters on which `holder` depends, sorted.
    fn waits_of(&self, holder: Node) -> Vec<Node> {
        let Some(of_holder) = &self.contender(holder).details else { return Vec::new() };
        let own_id = of_holder.job.rsplit('.').next().unwrap_or_default();
        // A forked process has the ids of its parent.
        let is_related = |waiter: &Node| {
            self.contender(*waiter).details.as_ref().is_some_and(|it| {
                it.job != of_holder.job
                    || (&it.holder.host, it.holder.pid) == (&of_holder.holder.host, of_holder.holder.pid)
            })
        };
        self.waiters.get(own_id).into_iter().flatten().copied().filter(is_related).collect()
    }

    /// Returns the `stuck` waiters that can keep `holder` from releasing.
    fn stuck_waits_of(&self, holder: Node, stuck: &HashSet<Node>) -> impl Iterator<Item = Node> {
        let job = |node| self.contender(node).details.as_ref().map(|details| &details.job);
        let counts = move |waiter: &Node| {
            stuck.contains(waiter) && (waiter.0 != holder.0 || job(*waiter) != job(holder))
        };
        self.waits_of(holder).into_iter().filter(counts)
    }

    fn link(&self, depth: usize, waiter: Option<Node>, holder: Node, is_repeated: bool) -> WaitLink {
        let Lock { recipe, name, .. } = &self.locks[holder.0];
        WaitLink {
            depth,
            recipe: *recipe,
            name: name.clone(),
            waiter: waiter.map(|waiter| self.contender(waiter).clone()),
            waiters: self.nodes(holder.0, false).count(),
            holder: self.contender(holder).clone(),
            is_repeated,
        }
    }

    /// Returns the links from the first lock, and the locks that they reach.
    fn follow(&self) -> (Vec<WaitLink>, BTreeSet<usize>) {
        let mut links = Vec::new();
        let mut reached = BTreeSet::new();
        let mut last_holders = HashMap::new();
        // Each step has a depth, a waiter, a lock, and a holder once the lock has been entered.
        let mut steps = vec![(0, self.nodes(0, false).next(), 0, None)];
        while let Some((depth, waiter, lock, holder)) = steps.pop() {
            if let Some(holder) = holder {
                links.push(self.link(depth, waiter, holder, false));
                last_holders.insert(lock, holder);
                let mut waits = self.waits_of(holder);
                waits.dedup_by_key(|(lock, _)| *lock);
                steps.extend(waits.into_iter().rev().map(|wait| (depth + 1, Some(wait), wait.0, None)));
            } else if reached.insert(lock) {
                steps.extend(self.nodes(lock, true).rev().map(|holder| (depth, waiter, lock, Some(holder))));
            } else {
                links.extend(last_holders.get(&lock).map(|holder| self.link(depth, waiter, *holder, true)));
            }
        }
        (links, reached)
    }

    fn stuck_holders(&self, locks: &BTreeSet<usize>) -> BTreeSet<Node> {
        let mut stuck: BTreeSet<_> = locks.iter().flat_map(|lock| self.nodes(*lock, true)).collect();
        loop {
            let waiters = self.stuck_waiters(&stuck);
            let count = stuck.len();
            stuck.retain(|holder| self.stuck_waits_of(*holder, &waiters).next().is_some());
            if stuck.len() == count {
                return stuck;
            }
        }
    }

    fn stuck_waiters(&self, holders: &BTreeSet<Node>) -> HashSet<Node> {
        let mut stuck = HashSet::new();
        for lock in holders.iter().map(|(lock, _)| *lock).collect::<BTreeSet<_>>() {
            let contender = |node: &Node| {
                let ContenderInfo { entry, mode, .. } = *self.contender(*node);
                Contender { attempt: entry.attempt(), position: node.1 as u64, mode }
            };
            let staying: Contenders = holders.range((lock, 0)..(lock + 1, 0)).map(contender).collect();
            stuck.extend(
                self.nodes(lock, false).skip_while(|waiter| staying.admits(self.contender(*waiter).mode)),
            );
        }
        stuck
    }

    /// Returns a shortest cycle of stuck entries through the earliest possible holder, or an empty
    /// list.
    fn cycle(&self) -> Vec<WaitLink> {
        let holders = self.stuck_holders(&(0..self.locks.len()).collect());
        let waiters = self.stuck_waiters(&holders);
        for start in &holders {
            // The waiter and the former holder through which each holder was reached.
            let mut reached = HashMap::new();
            let mut pending = VecDeque::from([*start]);
            while let Some(former) = pending.pop_front().filter(|_| !reached.contains_key(start)) {
                for waiter in self.stuck_waits_of(former, &waiters) {
                    for holder in holders.range((waiter.0, 0)..(waiter.0 + 1, 0)) {
                        reached.entry(*holder).or_insert_with(|| {
                            pending.push_back(*holder);
                            (waiter, former)
                        });
                    }
                }
            }
            if reached.contains_key(start) {
                let earlier = |holder: &Node| Some(reached[holder].1).filter(|former| former != start);
                let mut cycle: Vec<_> = std::iter::successors(Some(*start), earlier).collect();
                cycle[1..].reverse();
                let link = |(depth, holder)| self.link(depth, Some(reached[&holder].0), holder, false);
                return cycle.into_iter().enumerate().map(link).collect();
            }
        }
        Vec::new()
    }
}
