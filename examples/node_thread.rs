//! A node that runs as a thread with its own runtime.

use std::io;
use std::sync::mpsc::{Sender, channel};

use tokio::runtime::{Builder, Handle};

/// A node on a single thread. Blocking the thread pauses the node, including its session drivers.
pub struct NodeThread {
    runtime: Handle,
    /// The sender that resumes the node when dropped.
    stopped: Option<Sender<()>>,
}

impl NodeThread {
    /// Starts the node. `work` receives the handle for
    /// [`runtime`](leasehold::CoordinatorBuilder::runtime).
    ///
    /// # Errors
    /// Fails if the thread or its runtime cannot be created.
    pub fn start<W>(name: String, work: W) -> io::Result<Self>
    where
        W: AsyncFnOnce(Handle) + Send + 'static,
    {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        std::thread::Builder::new().name(name).spawn(move || {
            let work = work(runtime.handle().clone());
            runtime.block_on(work);
        })?;
        Ok(Self { runtime: handle, stopped: None })
    }

    /// Pauses the node and waits until its thread is blocked.
    ///
    /// # Errors
    /// Fails if the node has ended.
    pub fn stop(&mut self) -> io::Result<()> {
        let (release, released) = channel::<()>();
        let (stands, standing) = channel();
        self.runtime.spawn(async move {
            let _ = stands.send(());
            // Blocks the runtime's only thread, on purpose.
            let _ = released.recv();
        });
        standing.recv().map_err(|_| io::Error::other("the node has ended"))?;
        self.stopped = Some(release);
        Ok(())
    }

    /// Resumes the node.
    pub fn resume(&mut self) {
        self.stopped = None;
    }

    /// Pauses the node forever. Like a killed process, the node cannot release its locks.
    ///
    /// # Errors
    /// Fails if the node has ended.
    pub fn kill(mut self) -> io::Result<()> {
        self.stop()?;
        std::mem::forget(self.stopped.take());
        Ok(())
    }
}
