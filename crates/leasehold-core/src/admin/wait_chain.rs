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

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::{Admin, ContenderInfo, ContenderState};
use crate::contract::contenders::{Contender, Contenders};
use crate::contract::recipe::Recipe;
use crate::error::Error;

/// The recipes with waits that can block a process.
const BLOCKING: [Recipe; 4] = [Recipe::Mutex, Recipe::RwLock, Recipe::Semaphore, Recipe::Once];

/// The time between the two looks at a cycle.
const SECOND_LOOK: Duration = Duration::from_secs(2);

const CONCURRENT_READS: usize = 16;

/// The index of the lock at which a chain starts.
const FIRST_LOCK: usize = 0;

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
        if locks[FIRST_LOCK].contenders.iter().any(|contender| contender.details.is_some()) {
            let mut names = self.blocking_names().await?;
            names.retain(|(other_recipe, other)| *other_recipe != recipe || other != name);
            locks.extend(self.read_locks(names).await?);
        }

        let graph = Graph::new(&locks);
        let (links, reached) = graph.follow();
        let stuck = graph.stuck_holders(&reached);
        let suspects: BTreeSet<_> = stuck.iter().map(|holder| holder.lock).collect();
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

    /// Lists the locks of the [`BLOCKING`] recipes.
    async fn blocking_names(&self) -> Result<Vec<(Recipe, String)>, Error> {
        let mut all = Vec::new();
        for recipe in BLOCKING {
            let names = self.names(recipe, "").await?;
            all.extend(names.into_iter().map(|name| (recipe, name)));
        }
        Ok(all)
    }

    async fn read_lock(&self, recipe: Recipe, name: String) -> Result<LockQueue, Error> {
        let contenders = self.contenders(recipe, &name).await?;
        Ok(LockQueue { recipe, name, contenders })
    }

    /// Reads the locks, in the order of `names`.
    async fn read_locks(&self, names: Vec<(Recipe, String)>) -> Result<Vec<LockQueue>, Error> {
        // Collected first: the compiler cannot prove that a stream over closures is `Send`.
        let reads: Vec<_> =
            names.into_iter().map(|(recipe, name)| Box::pin(self.read_lock(recipe, name))).collect();
        stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await
    }
}

struct LockQueue {
    recipe: Recipe,
    name: String,
    contenders: Vec<ContenderInfo>,
}

/// A contender in a [`Graph`]. Nodes are ordered by lock, then by position.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Node {
    /// The index of the lock.
    lock: usize,
    /// The position in the lock's queue.
    position: usize,
}

impl Node {
    /// Returns the range of all nodes of `lock`.
    fn all_of(lock: usize) -> Range<Node> {
        Node { lock, position: 0 }..Node { lock: lock + 1, position: 0 }
    }
}

/// A pending step of [`Graph::follow`]. `waiter` has led to the lock.
enum Step {
    /// Goes from a lock to its holders.
    Lock { depth: usize, waiter: Option<Node>, lock: usize },
    /// Goes from a holder to the locks that its process waits for.
    Holder { depth: usize, waiter: Option<Node>, holder: Node },
}

/// The way by which the search for a cycle has reached a holder.
struct Arrival {
    /// The holder that depends on `waiter`.
    former: Node,
    /// A waiter for the lock of the reached holder.
    waiter: Node,
}

struct Graph<'a> {
    locks: &'a [LockQueue],
    /// The waiters of the blocking recipes, under each of their job ids.
    waiters: HashMap<&'a str, Vec<Node>>,
}

impl<'a> Graph<'a> {
    fn new(locks: &'a [LockQueue]) -> Self {
        let mut waiters = HashMap::<_, Vec<_>>::new();
        let blocking = locks.iter().enumerate().filter(|(_, lock)| BLOCKING.contains(&lock.recipe));
        for (index, lock) in blocking {
            let waiting = lock.contenders.iter().enumerate().filter(|(_, contender)| !contender.holds());
            for (position, waiter) in waiting {
                let Some(details) = &waiter.details else { continue };
                for id in details.job.split_terminator('.') {
                    waiters.entry(id).or_default().push(Node { lock: index, position });
                }
            }
        }

        Self { locks, waiters }
    }

    fn contender(&self, node: Node) -> &'a ContenderInfo {
        &self.locks[node.lock].contenders[node.position]
    }

    fn nodes(&self, lock: usize, state: ContenderState) -> impl DoubleEndedIterator<Item = Node> {
        let all = (0..self.locks[lock].contenders.len()).map(move |position| Node { lock, position });
        all.filter(move |node| self.contender(*node).state == state)
    }

    /// Returns the waiters on which `holder` depends, sorted.
    fn waits_of(&self, holder: Node) -> Vec<Node> {
        let Some(of_holder) = &self.contender(holder).details else { return Vec::new() };
        let own_id = of_holder.job.rsplit('.').next().unwrap_or_default();

        let is_related = |waiter: &Node| {
            let Some(of_waiter) = &self.contender(*waiter).details else { return false };
            let is_descendant = of_waiter.job != of_holder.job;
            // Equal ids are not enough: a forked process has the ids of its parent.
            let is_same_process = of_waiter.holder.host == of_holder.holder.host
                && of_waiter.holder.pid == of_holder.holder.pid;
            is_descendant || is_same_process
        };
        self.waiters.get(own_id).into_iter().flatten().copied().filter(is_related).collect()
    }

    /// Returns the `stuck` waiters that can keep `holder` from releasing.
    fn stuck_waits_of(&self, holder: Node, stuck: &HashSet<Node>) -> impl Iterator<Item = Node> {
        let job = |node| self.contender(node).details.as_ref().map(|details| &details.job);
        let counts = move |waiter: &Node| {
            stuck.contains(waiter) && (waiter.lock != holder.lock || job(*waiter) != job(holder))
        };
        self.waits_of(holder).into_iter().filter(counts)
    }

    fn link(&self, depth: usize, waiter: Option<Node>, holder: Node) -> WaitLink {
        let LockQueue { recipe, name, .. } = &self.locks[holder.lock];
        WaitLink {
            depth,
            recipe: *recipe,
            name: name.clone(),
            waiter: waiter.map(|waiter| self.contender(waiter).clone()),
            waiters: self.nodes(holder.lock, ContenderState::Waiting).count(),
            holder: self.contender(holder).clone(),
            is_repeated: false,
        }
    }

    /// Returns the links from the first lock, and the locks that they reach.
    fn follow(&self) -> (Vec<WaitLink>, BTreeSet<usize>) {
        let mut links = Vec::new();
        let mut reached = BTreeSet::new();
        let mut last_holders = HashMap::new();

        let first_waiter = self.nodes(FIRST_LOCK, ContenderState::Waiting).next();
        let mut steps = vec![Step::Lock { depth: 0, waiter: first_waiter, lock: FIRST_LOCK }];
        while let Some(step) = steps.pop() {
            match step {
                Step::Lock { depth, waiter, lock } => {
                    let is_new = reached.insert(lock);
                    if is_new {
                        let holders = self.nodes(lock, ContenderState::Holding);
                        steps.extend(holders.rev().map(|holder| Step::Holder { depth, waiter, holder }));
                    } else if let Some(holder) = last_holders.get(&lock) {
                        links.push(WaitLink { is_repeated: true, ..self.link(depth, waiter, *holder) });
                    }
                }
                Step::Holder { depth, waiter, holder } => {
                    links.push(self.link(depth, waiter, holder));
                    last_holders.insert(holder.lock, holder);

                    let mut waits = self.waits_of(holder);
                    waits.dedup_by_key(|wait| wait.lock);
                    for wait in waits.into_iter().rev() {
                        steps.push(Step::Lock { depth: depth + 1, waiter: Some(wait), lock: wait.lock });
                    }
                }
            }
        }

        (links, reached)
    }

    fn stuck_holders(&self, locks: &BTreeSet<usize>) -> BTreeSet<Node> {
        let holders = locks.iter().flat_map(|lock| self.nodes(*lock, ContenderState::Holding));
        let mut stuck: BTreeSet<_> = holders.collect();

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
        let locks: BTreeSet<_> = holders.iter().map(|holder| holder.lock).collect();
        let contender = |node: &Node| {
            let ContenderInfo { entry, mode, .. } = *self.contender(*node);
            Contender { attempt: entry.attempt(), position: node.position as u64, mode }
        };

        let mut stuck = HashSet::new();
        for lock in locks {
            let staying: Contenders = holders.range(Node::all_of(lock)).map(contender).collect();
            let waiters = self.nodes(lock, ContenderState::Waiting);
            stuck.extend(waiters.skip_while(|waiter| staying.admits(self.contender(*waiter).mode)));
        }
        stuck
    }

    /// Returns a shortest cycle of stuck entries through the earliest possible holder, or an empty
    /// list.
    fn cycle(&self) -> Vec<WaitLink> {
        let all_locks = (0..self.locks.len()).collect();
        let holders = self.stuck_holders(&all_locks);
        let waiters = self.stuck_waiters(&holders);

        for start in &holders {
            let arrivals = self.search_from(*start, &holders, &waiters);
            if arrivals.contains_key(start) {
                return self.trace_cycle(*start, &arrivals);
            }
        }
        Vec::new()
    }

    /// Searches the stuck `holders` and `waiters` breadth first, until it is back at `start` or has
    /// seen all that it can reach.
    fn search_from(
        &self,
        start: Node,
        holders: &BTreeSet<Node>,
        waiters: &HashSet<Node>,
    ) -> HashMap<Node, Arrival> {
        let mut arrivals = HashMap::new();
        let mut pending = VecDeque::from([start]);

        while let Some(former) = pending.pop_front() {
            for waiter in self.stuck_waits_of(former, waiters) {
                for holder in holders.range(Node::all_of(waiter.lock)) {
                    if let Entry::Vacant(slot) = arrivals.entry(*holder) {
                        slot.insert(Arrival { former, waiter });
                        pending.push_back(*holder);
                    }
                }
            }

            if arrivals.contains_key(&start) {
                break;
            }
        }
        arrivals
    }

    /// Returns the links of the cycle by which a search has come back to `start`.
    fn trace_cycle(&self, start: Node, arrivals: &HashMap<Node, Arrival>) -> Vec<WaitLink> {
        let mut cycle = Vec::new();
        let mut holder = arrivals[&start].former;
        while holder != start {
            cycle.push(holder);
            holder = arrivals[&holder].former;
        }
        cycle.push(start);
        cycle.reverse();

        let link = |(depth, holder)| self.link(depth, Some(arrivals[&holder].waiter), holder);
        cycle.into_iter().enumerate().map(link).collect()
    }
}
