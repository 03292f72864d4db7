//! Servers that serve one test service after the other.
//!
//! Servers that take long to start would take most of a suite's time. So a test service leaves its servers here, and the next one empties them: of what is
//! written there, and of the sessions, whose clients are gone. For that they are here only when the runtime of the previous test service has ended, and with it
//! whatever that left running. Servers that cannot be emptied are not used again. Those that are here at the end are killed with the process, as all are.

use std::future::pending;
use std::ops::Deref;

use leasehold_core::sync::Mutex;
use tokio::runtime::Handle;

/// What test services have left for the next ones of the same process: servers, which take long to start.
///
/// ```
/// use leasehold_testkit::services::{PooledServer, ServerPool};
///
/// # #[derive(Debug)] struct Server;
/// # impl Server { async fn start() -> Self { Server } async fn reset(&self) -> std::io::Result<()> { Ok(()) } }
/// static POOL: ServerPool<Server> = ServerPool::new();
///
/// struct MyTestService {
///     server: PooledServer<Server>, // as if it were its own
/// }
///
/// # futures::executor::block_on(async {
/// let service = MyTestService { server: POOL.reuse_or_start(Server::reset, Server::start()).await };
/// # drop(service) });
/// ```
#[derive(Debug)]
pub struct ServerPool<T: 'static>(Mutex<Vec<T>>);

impl<T: Send> ServerPool<T> {
    /// For a `static`.
    pub const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Servers that were left here, once `reset` has removed what the previous test service has written and has ended its sessions; those where that fails are
    /// dropped. If there are none, what `start` makes.
    ///
    /// # Cancel safety
    /// Servers that are being emptied are dropped.
    pub async fn reuse_or_start<E>(
        &'static self,
        reset: impl AsyncFn(&T) -> Result<(), E>,
        start: impl Future<Output = T>,
    ) -> PooledServer<T> {
        while let Some(servers) = self.take() {
            if reset(&servers).await.is_ok() {
                return PooledServer { servers: Some(servers), pool: Some(self) };
            }
        }
        PooledServer { servers: Some(start.await), pool: Some(self) }
    }

    fn take(&self) -> Option<T> {
        self.0.lock().pop()
    }

    /// Leaves servers here once the present runtime has ended, at once if there is none.
    fn return_after_runtime_ends(&'static self, servers: T) {
        let leaving = ReturnOnDrop { servers: Some(servers), pool: self };
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move {
                let _leaving = leaving;
                pending::<()>().await;
            });
        }
    }
}

impl<T: Send> Default for ServerPool<T> {
    fn default() -> Self {
        Self::new()
    }
}

/// Servers of a test service. When it is dropped, they are left where they were [taken from](ServerPool::reuse_or_start), unless the test service's case has panicked: what that has done
/// to them nobody knows. Made from a value, they are the test service's own.
#[derive(Debug)]
pub struct PooledServer<T: Send + 'static> {
    /// `None` while this is dropped.
    servers: Option<T>,
    pool: Option<&'static ServerPool<T>>,
}

impl<T: Send> From<T> for PooledServer<T> {
    fn from(servers: T) -> Self {
        Self { servers: Some(servers), pool: None }
    }
}

impl<T: Send> Deref for PooledServer<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.servers.as_ref().expect("they go when this does")
    }
}

impl<T: Send> Drop for PooledServer<T> {
    fn drop(&mut self) {
        if let (Some(servers), Some(to)) = (self.servers.take(), self.pool)
            && !std::thread::panicking()
        {
            to.return_after_runtime_ends(servers);
        }
    }
}

struct ReturnOnDrop<T: 'static> {
    servers: Option<T>,
    pool: &'static ServerPool<T>,
}

impl<T> Drop for ReturnOnDrop<T> {
    fn drop(&mut self) {
        self.pool.0.lock().extend(self.servers.take());
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::*;

    /// What the next test service gets; of those that were there before, only those with this name can be emptied.
    async fn next(pool: &'static ServerPool<String>, sound: &str) -> PooledServer<String> {
        let reset = async |name: &String| if name == sound { Ok(()) } else { Err(()) };
        pool.reuse_or_start(reset, async { "new".to_owned() }).await
    }

    #[test]
    fn servers_return_to_the_pool_only_after_their_runtime_ends() {
        static POOL: ServerPool<String> = ServerPool::new();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async { POOL.return_after_runtime_ends("servers".to_owned()) });
        assert_eq!(POOL.take(), None);
        drop(runtime);
        assert_eq!(block_on(next(&POOL, "servers")).as_str(), "servers");
        assert_eq!(POOL.take().as_deref(), Some("servers"), "they come back");
    }

    #[test]
    fn servers_are_not_reused_after_a_failed_reset_or_a_panic() {
        static POOL: ServerPool<String> = ServerPool::new();
        POOL.return_after_runtime_ends("broken".to_owned());
        let pooled = block_on(next(&POOL, "new"));
        assert_eq!(pooled.as_str(), "new");
        let panicked = std::thread::spawn(move || {
            let _lent = pooled;
            panic!("the case fails");
        });
        assert!(panicked.join().is_err());
        drop(PooledServer::from("its own".to_owned()));
        assert_eq!(POOL.take(), None);
    }
}
