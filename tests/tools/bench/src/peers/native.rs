//! A library in Rust, run in this process.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tokio::task::JoinSet;

use super::{Client, Library, Peer, Release};
use crate::contest::{Contest, Grant};
use crate::results::Work;
use crate::timer::Timer;
use crate::{Failure, options};

/// The number of clients or idle locks that are opened or closed concurrently.
const BATCH_SIZE: usize = 16;

/// The kernel adds this much to the sleep of a thread in Go, Java and Python, but not to a timer.
const TIMER_SLACK: Duration = Duration::from_micros(50);

pub(crate) struct Native {
    library: Library,
    address: String,
    ttl: Duration,
    clients: Vec<Arc<dyn Client>>,
    held: Vec<Release>,
    members: Vec<Member>,
    /// The number of new names so far.
    used_names: usize,
}

struct Member {
    leave: Release,
    sizes: BoxStream<'static, usize>,
    /// The last size of the group.
    seen: usize,
}

impl Native {
    pub(crate) fn boxed(library: Library, address: &str, ttl: Duration) -> Box<dyn Peer> {
        let address = address.to_owned();
        Box::new(Self {
            library,
            address,
            ttl,
            clients: Vec::new(),
            held: Vec::new(),
            members: Vec::new(),
            used_names: 0,
        })
    }
}

#[async_trait(?Send)]
impl Peer for Native {
    fn name(&self) -> &'static str {
        self.library.name()
    }

    fn version(&self) -> Option<String> {
        self.library.version()
    }

    fn pid(&self) -> u32 {
        std::process::id()
    }

    fn supports(&self, work: Work) -> bool {
        self.library.supports(work)
    }

    fn holder_command(&self, recovery_dir: Option<&Path>) -> Vec<String> {
        let mut address = self.address.clone();
        if let (Library::Leasehold, Some(directory)) = (self.library, recovery_dir) {
            let separator = if address.contains('?') { '&' } else { '?' };
            address += &format!("{separator}recovery_dir={}", directory.display());
        }
        vec![format!("/proc/{}/exe", self.pid()), "hold".into(), options::name(self.library), address]
    }

    async fn connect(&mut self, clients: usize) -> Result<(), Failure> {
        let surplus = self.clients.split_off(clients.min(self.clients.len()));
        in_batches(surplus.iter().map(|client| client.close())).await?;
        let missing = (self.clients.len()..clients).map(|_| self.library.connect(&self.address, self.ttl));
        self.clients.extend(in_batches(missing).await?);
        Ok(())
    }

    async fn free(&mut self, rounds: usize) -> Result<Duration, Failure> {
        let began = Instant::now();
        for _ in 0..rounds {
            self.clients[0].lock("free").await?.await?;
        }
        Ok(began.elapsed())
    }

    async fn new_names(&mut self, rounds: usize) -> Result<Duration, Failure> {
        let began = Instant::now();
        for _ in 0..rounds {
            self.used_names += 1;
            self.clients[0].lock(&format!("new-{}", self.used_names)).await?.await?;
        }
        Ok(began.elapsed())
    }

    async fn at_once(&mut self, locks: usize, new_percent: usize) -> Result<Duration, Failure> {
        let began = Instant::now();
        let tasks = (0..locks).map(|lock| {
            let client = self.clients[0].clone();
            let name = if lock * new_percent % 100 < new_percent {
                self.used_names += 1;
                format!("new-{}", self.used_names)
            } else {
                format!("{lock:06}")
            };
            async move { client.lock(&name).await?.await }
        });
        tasks.collect::<JoinSet<_>>().join_all().await.into_iter().collect::<Result<(), _>>()?;
        Ok(began.elapsed())
    }

    async fn contend(&mut self, contest: Contest, time: Duration) -> Result<Vec<Grant>, Failure> {
        let began = Instant::now();
        let clients = self.clients.iter().cycle().take(contest.tasks).cloned();
        let tasks = clients.enumerate().map(|(task, client)| async move {
            // Semaphores with different permits must not share a name.
            let name = format!("{}-{}", options::name(contest.recipe), contest.permits);
            let mut timer = Timer::new()?;

            let mut grants = Vec::new();
            while began.elapsed() < time || grants.is_empty() {
                let work = match contest.work_of(task, grants.len()) {
                    0 => Duration::ZERO,
                    millis => Duration::from_millis(millis) + TIMER_SLACK,
                };

                let asked = began.elapsed();
                let release = client.acquire(&name, contest, task).await?;
                let granted = began.elapsed();
                timer.sleep(work).await?;
                grants.push(Grant { task, asked, granted, done: began.elapsed() });
                release.await?;
            }
            Ok(grants)
        });

        let grants = tasks.collect::<JoinSet<_>>().join_all().await;
        Ok(grants.into_iter().collect::<Result<Vec<_>, Failure>>()?.concat())
    }

    async fn resize_group(&mut self, members: usize) -> Result<(), Failure> {
        for leaver in self.members.split_off(members.min(self.members.len())) {
            leaver.leave.await?;
        }
        for client in &self.clients[self.members.len()..members] {
            let (leave, sizes) = client.join().await?;
            self.members.push(Member { leave, sizes, seen: 0 });
        }
        for member in &mut self.members {
            while member.seen != members {
                member.seen = member.sizes.next().await.ok_or("the stream of a group has ended")?;
            }
        }
        Ok(())
    }

    async fn hold(&mut self, locks: usize) -> Result<(), Failure> {
        in_batches(self.held.split_off(locks.min(self.held.len()))).await?;
        let clients = &self.clients;
        let missing = (self.held.len()..locks)
            .map(|lock| async move { clients[lock % clients.len()].lock(&format!("{lock:06}")).await });
        self.held.extend(in_batches(missing).await?);
        Ok(())
    }
}

async fn in_batches<T>(
    futures: impl IntoIterator<Item: Future<Output = Result<T, Failure>>>,
) -> Result<Vec<T>, Failure> {
    stream::iter(futures).buffer_unordered(BATCH_SIZE).try_collect().await
}
