//! leasehold, with its default options.

use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::BoxStream;
use leasehold::Coordinator;

use super::{Client, Release};
use crate::Failure;
use crate::contest::{Contest, Recipe, is_writer};

/// The value of a leader or a member.
const ADDRESS: &str = "10.0.0.1:80";

pub(super) async fn connect(url: &str, ttl: Duration) -> Result<Coordinator, Failure> {
    Ok(leasehold::builder(url)?.ttl(ttl).connect().await?)
}

#[async_trait]
impl Client for Coordinator {
    async fn lock(&self, name: &str) -> Result<Release, Failure> {
        Ok(boxed(self.mutex(name).lock().await?.release()))
    }

    async fn acquire(&self, name: &str, contest: Contest, task: usize) -> Result<Release, Failure> {
        Ok(match contest.recipe {
            Recipe::Mutex => self.lock(name).await?,
            Recipe::Semaphore => boxed(self.semaphore(name, contest.permits).acquire().await?.release()),
            Recipe::RwLock if is_writer(task) => boxed(self.rw_lock(name).write().await?.release()),
            Recipe::RwLock => boxed(self.rw_lock(name).read().await?.release()),
            Recipe::Election => boxed(self.election(name).value(ADDRESS).campaign().await?.release()),
        })
    }

    async fn join(&self) -> Result<(Release, BoxStream<'static, usize>), Failure> {
        let group = self.group("members");
        let leave = boxed(group.join(ADDRESS).await?.release());
        Ok((leave, group.watch()?.map(|members| members.len()).boxed()))
    }

    async fn close(&self) -> Result<(), Failure> {
        Ok(self.shutdown(Duration::ZERO).await?)
    }
}

/// Boxes the future of a release, which does nothing before its first poll.
fn boxed(release: impl Future<Output = Result<(), leasehold::Error>> + Send + 'static) -> Release {
    Box::pin(async { Ok(release.await?) })
}
