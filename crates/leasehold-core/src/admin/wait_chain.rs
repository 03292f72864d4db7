//! Following a lock to its holders, then to the locks their processes are waiting for, and so on.
//!
//! # Implementation
//!
//! 1. A holder *depends* on every waiter in its own process and in that process's descendants,
//!    which means that two children of a `leasehold run` do not depend on each other. A process
//!    that waits for a lock it already holds is shown but not treated as a cycle, because that is
//!    how its tasks take turns.
//! 2. A candidate in an election or partition is on standby and does not block its process, so only
//!    the [`BLOCKING`] recipes are searched for waiters.
//! 3. A holder is *stuck* if it depends on a stuck waiter. A waiter is stuck if it, or a waiter
//!    ahead of it, conflicts with the stuck holders. The search starts by assuming that all holders
//!    are stuck, then eliminates holders until this rule is satisfied. As a result, a cycle through
//!    a semaphore is not a deadlock as long as enough permits can still be released.
//! 4. The locks with stuck waiters are read again, because the reads don't form a consistent
//!    snapshot and the tasks in a process can be independent. The second search only considers
//!    holders that haven't changed.
//! 5. Every request is a read, so dropping the future has no effect.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::{Admin, ContenderInfo, ContenderState, QueueInfo};
use crate::contract::contenders::{Contender, Contenders};
use crate::contract::recipe::Recipe;
use crate::error::{Error, ErrorKind};

/// The recipes that can block a waiting process.
const BLOCKING: [Recipe; 4] = [Recipe::Mutex, Recipe::RwLock, Recipe::Semaphore, Recipe::Once];

/// How long to wait before checking a cycle again.
const RECHECK_DELAY: Duration = Duration::from_secs(2);

const CONCURRENT_READS: usize = 16;

/// The chain of holders and waiters behind a lock, as returned by [`Admin::why`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitChain {
    /// The links of the chain, in depth-first order. Each holder of the lock is followed by the
    /// locks that the holder's process is waiting for. The list is empty if the lock has no holder.
    pub links: Vec<WaitLink>,
    /// A cycle of processes that have been waiting for each other's locks for two seconds, or an
    /// empty list if none was found.
    ///
    /// The `holder` in each link may be blocked until the `waiter` in the next link acquires its
    /// lock. The cycle wraps around from the last link to the first.
    pub deadlock: Vec<WaitLink>,
}

/// One step in a [`WaitChain`], consisting of a lock and one of its holders.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WaitLink {
    /// The number of links between the start of the chain and this link.
    pub depth: usize,
    /// The lock's recipe.
    pub recipe: Recipe,
    /// The lock's name.
    pub name: String,
    /// The waiter that connects this lock to the preceding holder in the chain. At depth 0 of
    /// [`WaitChain::links`] there is no preceding holder, so this field contains the lock's first
    /// waiter, if any.
    pub waiter: Option<ContenderInfo>,
    /// The number of contenders waiting for the lock.
    pub waiters: usize,
    /// The holder.
    pub holder: ContenderInfo,
    /// Whether this lock already appears in an earlier link, in which case it is not followed
    /// again.
    pub is_repeated: bool,
}

impl Admin {
    /// Explains what is blocking the lock called `name`, and looks for deadlocks.
    ///
    /// This method finds the lock's holders, then the locks that their processes are waiting for,
    /// and so on. Commands started by `leasehold run` are treated as part of the `leasehold run`
    /// process. Campaigning in an election does not count as waiting. The search does not extend to
    /// other namespaces, other clients' layouts or locks that you may not read.
    ///
    /// If processes are waiting for each other in a cycle, this method checks again after two
    /// seconds and reports the cycle if it hasn't changed. Even then, the cycle is only a
    /// *possible* [deadlock](WaitChain::deadlock), because a holder and a waiter in the same
    /// process may be independent tasks. A process that is merely waiting for a lock it already
    /// holds is not reported as deadlocked.
    ///
    /// This method doesn't modify anything. However, if the specified lock is held, the method
    /// scans the namespace and reads every lock that has a holder or waiter.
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
    /// Returns the same errors as [`Admin::contenders`].
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn why(&self, recipe: Recipe, name: impl AsRef<str>) -> Result<WaitChain, Error> {
        let name = name.as_ref();
        let contenders = self.contenders(recipe, name).await?;
        let locks =
            self.with_blocking_locks(vec![LockQueue { recipe, name: name.to_owned(), contenders }]).await?;
        self.chain_from(&Graph::new(&locks), 0).await
    }

    /// Works like [`why`](Self::why) for each lock whose name starts with `prefix`, but scans the
    /// namespace only once. Returns each name with its chain.
    #[doc(hidden)]
    pub async fn why_each(&self, recipe: Recipe, prefix: &str) -> Result<Vec<(String, WaitChain)>, Error> {
        let mut wanted = Vec::new();
        for QueueInfo { name, contenders } in self.queues(recipe, prefix).await? {
            wanted.push(LockQueue { recipe, name, contenders: contenders? });
        }

        let count = wanted.len();
        let locks = self.with_blocking_locks(wanted).await?;
        let graph = Graph::new(&locks);

        let mut chains = Vec::with_capacity(count);
        for (index, lock) in locks[..count].iter().enumerate() {
            let chain = self.chain_from(&graph, index).await?;
            chains.push((lock.name.clone(), chain));
        }
        Ok(chains)
    }

    /// Appends the other locks that a chain from one of `locks` could lead to.
    async fn with_blocking_locks(&self, mut locks: Vec<LockQueue>) -> Result<Vec<LockQueue>, Error> {
        let can_follow = locks.iter().flat_map(|lock| &lock.contenders).any(|entry| entry.details.is_some());
        if !can_follow {
            return Ok(locks);
        }

        let mut others = self.blocking_locks().await?;
        let known: HashSet<_> = locks.iter().map(|lock| (lock.recipe, lock.name.as_str())).collect();
        others.retain(|other| !known.contains(&(other.recipe, other.name.as_str())));
        locks.extend(others);
        Ok(locks)
    }

    /// Returns the chain that starts at the lock with the index `first`.
    async fn chain_from(&self, graph: &Graph<'_>, first: usize) -> Result<WaitChain, Error> {
        let locks = graph.locks;
        let (links, reached) = graph.follow(first);
        let stuck = graph.stuck_holders(&reached);
        let suspects: BTreeSet<_> = stuck.iter().map(|holder| holder.lock).collect();
        if suspects.is_empty() {
            return Ok(WaitChain { links, deadlock: Vec::new() });
        }

        // The timer runs on the driver so that the caller doesn't need a runtime.
        let _ =
            self.coordinator.engine().driver.spawn(async { tokio::time::sleep(RECHECK_DELAY).await }).await;

        let names = suspects.iter().map(|lock| (locks[*lock].recipe, locks[*lock].name.clone()));
        let mut again = self.read_locks(names.collect()).await?;
        for (now, before) in again.iter_mut().zip(&suspects) {
            let holders = locks[*before].contenders.iter().filter(|contender| contender.holds());
            let holders: HashSet<_> = holders.map(|holder| holder.entry).collect();
            now.contenders.retain(|contender| !contender.holds() || holders.contains(&contender.entry));
        }

        Ok(WaitChain { links, deadlock: Graph::new(&again).cycle() })
    }

    /// Reads all locks of the [`BLOCKING`] recipes.
    async fn blocking_locks(&self) -> Result<Vec<LockQueue>, Error> {
        let mut locks = Vec::new();
        for recipe in BLOCKING {
            for QueueInfo { name, contenders } in empty_if_denied(self.queues(recipe, "").await)? {
                locks.push(LockQueue { recipe, name, contenders: empty_if_denied(contenders)? });
            }
        }
        Ok(locks)
    }

    async fn read_lock(&self, recipe: Recipe, name: String) -> Result<LockQueue, Error> {
        let contenders = empty_if_denied(self.contenders(recipe, &name).await)?;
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

/// Keeps another user's locks in the namespace from failing the search.
fn empty_if_denied<T>(read: Result<Vec<T>, Error>) -> Result<Vec<T>, Error> {
    match read {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(Vec::new()),
        read => read,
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

/// A pending step of [`Graph::follow`]. `waiter` is the waiter through which the lock was reached.
enum Step {
    /// Goes from a lock to its holders.
    Lock { depth: usize, waiter: Option<Node>, lock: usize },
    /// Goes from a holder to the locks that its process waits for.
    Holder { depth: usize, waiter: Option<Node>, holder: Node },
}

/// How the cycle search reached a holder.
struct IncomingEdge {
    /// The holder that depends on `waiter`.
    previous: Node,
    /// A waiter queued behind the holder that was reached.
    waiter: Node,
}

struct Graph<'a> {
    locks: &'a [LockQueue],
    /// The waiters in blocking recipes, indexed by each of their job ids.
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
            // Matching job ids are not enough, because a forked process inherits them.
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

    /// Follows the chain from the lock `first`, returning its links and the locks it reaches.
    fn follow(&self, first: usize) -> (Vec<WaitLink>, BTreeSet<usize>) {
        let mut links = Vec::new();
        let mut reached = BTreeSet::new();
        let mut last_holders = HashMap::new();

        let first_waiter = self.nodes(first, ContenderState::Waiting).next();
        let mut steps = vec![Step::Lock { depth: 0, waiter: first_waiter, lock: first }];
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
            let incoming = self.search_from(*start, &holders, &waiters);
            if incoming.contains_key(start) {
                return self.trace_cycle(*start, &incoming);
            }
        }
        Vec::new()
    }

    /// Runs a breadth-first search over the stuck `holders` and `waiters` until it returns to
    /// `start` or runs out of reachable nodes.
    fn search_from(
        &self,
        start: Node,
        holders: &BTreeSet<Node>,
        waiters: &HashSet<Node>,
    ) -> HashMap<Node, IncomingEdge> {
        let mut incoming = HashMap::new();
        let mut pending = VecDeque::from([start]);

        while let Some(previous) = pending.pop_front() {
            for waiter in self.stuck_waits_of(previous, waiters) {
                for holder in holders.range(Node::all_of(waiter.lock)) {
                    if let Entry::Vacant(slot) = incoming.entry(*holder) {
                        slot.insert(IncomingEdge { previous, waiter });
                        pending.push_back(*holder);
                    }
                }
            }

            if incoming.contains_key(&start) {
                break;
            }
        }
        incoming
    }

    /// Returns the links in the cycle that led the search back to `start`.
    fn trace_cycle(&self, start: Node, incoming: &HashMap<Node, IncomingEdge>) -> Vec<WaitLink> {
        let mut cycle = Vec::new();
        let mut holder = incoming[&start].previous;
        while holder != start {
            cycle.push(holder);
            holder = incoming[&holder].previous;
        }
        cycle.push(start);
        cycle.reverse();

        let link = |(depth, holder)| self.link(depth, Some(incoming[&holder].waiter), holder);
        cycle.into_iter().enumerate().map(link).collect()
    }
}
