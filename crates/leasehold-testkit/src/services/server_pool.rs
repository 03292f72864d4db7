//! Reuse of servers across test services.
//!
//! Starting new servers for each case would take most of a suite's time. Instead:
//!
//! 1. A test service returns its servers to the pool, but only after its runtime has ended. So none
//!    of its clients are still running.
//! 2. The next test service resets the servers by deleting all data and ending all sessions.
//!    Servers are discarded if the reset fails.
//! 3. Servers left in the pool are killed when the process exits.

use std::future::pending;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};

use leasehold_core::sync::Mutex;
use tokio::runtime::Handle;

/// A pool of slow-starting servers, shared by the test services of a process.
///
/// ```
/// use leasehold_testkit::services::{PooledServer, ServerPool};
///
/// # #[derive(Debug)] struct Server;
/// # impl Server {
/// #     async fn start() -> Self { Server }
/// #     async fn reset(&self) -> std::io::Result<()> { Ok(()) }
/// # }
/// static POOL: ServerPool<Server> = ServerPool::new();
///
/// struct MyTestService {
///     server: PooledServer<Server>, // dereferences to `Server`
/// }
///
/// # futures::executor::block_on(async {
/// let server = POOL.reuse_or_start(Server::reset, Server::start()).await;
/// let service = MyTestService { server };
/// # drop(service) });
/// ```
#[derive(Debug)]
pub struct ServerPool<T: 'static>(Mutex<Vec<T>>);

impl<T: Send> ServerPool<T> {
    /// Creates an empty pool, for use in a `static`.
    pub const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Takes servers from the pool and resets them, or awaits `start` if the pool is empty.
    ///
    /// `reset` must delete the data and end the sessions of the previous test service. If `reset`
    /// fails, the servers are dropped and the next servers are tried.
    ///
    /// # Cancel safety
    /// Cancelling drops the servers that are being reset.
    pub async fn reuse_or_start<E>(
        &'static self,
        reset: impl AsyncFn(&T) -> Result<(), E>,
        start: impl Future<Output = T>,
    ) -> PooledServer<T> {
        while let Some(servers) = self.take() {
            if reset(&servers).await.is_ok() {
                return PooledServer::new(servers, Some(self));
            }
        }
        PooledServer::new(start.await, Some(self))
    }

    fn take(&self) -> Option<T> {
        self.0.lock().pop()
    }

    /// Returns servers to the pool when the current runtime ends, or immediately without a runtime.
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

/// The servers of a test service, which return to their [pool](ServerPool::reuse_or_start) when
/// dropped.
///
/// If the case panicked, the servers are discarded, because their state is unknown. A value created
/// with `From` belongs to no pool.
#[derive(Debug)]
pub struct PooledServer<T: Send + 'static> {
    /// `None` only during `drop`.
    servers: Option<T>,
    pool: Option<&'static ServerPool<T>>,
    is_retired: AtomicBool,
}

impl<T: Send> PooledServer<T> {
    fn new(servers: T, pool: Option<&'static ServerPool<T>>) -> Self {
        Self { servers: Some(servers), pool, is_retired: AtomicBool::new(false) }
    }

    /// Keeps the servers from returning to the pool, after a change that a reset does not undo.
    pub fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }
}

impl<T: Send> From<T> for PooledServer<T> {
    fn from(servers: T) -> Self {
        Self::new(servers, None)
    }
}

impl<T: Send> Deref for PooledServer<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.servers.as_ref().expect("the servers are taken only on drop")
    }
}

impl<T: Send> Drop for PooledServer<T> {
    fn drop(&mut self) {
        if let (Some(servers), Some(to)) = (self.servers.take(), self.pool)
            && !std::thread::panicking()
            && !*self.is_retired.get_mut()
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

    /// Takes servers from the pool. The reset succeeds only for the name `sound`.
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
        assert_eq!(POOL.take().as_deref(), Some("servers"), "the servers return to the pool");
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
