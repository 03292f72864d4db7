//! The signals that ask a process to exit.
//!
//! # Implementation
//!
//! 1. **The first call installs the handlers.** It does so under a lock, so that no call returns
//!    before they exist. If it fails, the next call tries again.
//! 2. **A dedicated thread receives the signals.** The caller therefore doesn't need a runtime, and
//!    a blocked driver can't make the process ignore them. Neither can a blocked logger, because
//!    the event is queued.
//! 3. **A signal cancels a process-wide token**, which stays cancelled. The futures only wait for
//!    that token, so dropping one can't lose a signal. Nothing else cancels the token.

use std::io;
use std::sync::LazyLock;

use tokio::runtime::Builder;
use tokio_util::sync::CancellationToken;

use crate::engine::driver::LibraryThread;
use crate::observability;
use crate::util::sync::Mutex;

static SIGNAL_THREAD: LibraryThread = LibraryThread::new("leasehold-signal", Builder::enable_all);
static IS_INSTALLED: Mutex<bool> = Mutex::new(false);
static RECEIVED: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);

/// Returns a future that resolves when the process receives SIGTERM or Ctrl-C (SIGINT).
///
/// systemd, Docker and Kubernetes all stop a process by sending it SIGTERM. For a graceful
/// shutdown, pass this future to [`Election::lead`](crate::Election::lead),
/// [`Schedule::run`](crate::Schedule::run) or [`Partition::run`](crate::group::Partition::run).
/// When your process is stopped during a deployment, its work is handed over to another process
/// right away.
///
/// This function requires the `signal` feature. The future doesn't need a runtime, so it also works
/// with the blocking API. On Windows, only Ctrl-C is supported.
///
/// ```no_run
/// # extern crate leasehold_core as leasehold;
/// # use std::time::Duration;
/// # async fn example(coordinator: leasehold::Coordinator) -> Result<(), leasehold::Error> {
/// coordinator.election("outbox").lead(leasehold::shutdown_signal(), async |held| {
///     loop {
///         held.unless_stopped(tokio::time::sleep(Duration::from_secs(1))).await?;
///     }
/// }).await?;
/// coordinator.shutdown(Duration::from_secs(10)).await
/// # }
/// ```
///
/// # Process-wide effects
///
/// **Calling this function permanently takes over both signals for the whole process.** From then
/// on, neither signal terminates the process, even if the signal is repeated or you drop the
/// future. It is up to your program to exit. Other listeners, such as those from `tokio::signal`,
/// still receive every signal.
///
/// When a signal arrives, leasehold logs `shutdown signal received`. Any election, schedule or
/// partition that was given the future then waits for your closure to return. To limit the waiting
/// time, set a [grace period](crate::Election::grace) or a [timeout](crate::Schedule::timeout).
///
/// The signal handlers are installed when you call this function, not when the future is first
/// polled. You can call the function as often as you like. A single signal resolves all of the
/// returned futures, including any that you create after it arrives.
///
/// Errors never cause the future to resolve. If leasehold can't install a signal handler or start
/// the thread that listens for signals, it logs a `signal handler failed` warning and the signal
/// keeps its previous behaviour.
///
/// # Cancel safety
/// No signals are lost if you drop the future.
pub fn shutdown_signal() -> impl Future<Output = ()> + Send + 'static {
    if let Err(error) = install_once() {
        observability::signal_handler_failed(error);
    }
    RECEIVED.cancelled()
}

fn install_once() -> io::Result<()> {
    let mut is_installed = IS_INSTALLED.lock();
    if *is_installed {
        return Ok(());
    }

    let runtime = SIGNAL_THREAD.runtime()?;
    let _context = runtime.enter();
    for listener in listeners() {
        let mut listener = listener?;
        runtime.spawn(async move {
            let received = listener.recv().await;
            if received.is_some() {
                observability::signal_received();
                RECEIVED.cancel();
            }
        });
    }

    *is_installed = true;
    Ok(())
}

/// Installs one signal handler for each item yielded. Because the iterator is lazy, an error can't
/// leave a handler installed with no task listening to it.
#[cfg(unix)]
fn listeners() -> impl Iterator<Item = io::Result<tokio::signal::unix::Signal>> {
    use tokio::signal::unix::{SignalKind, signal};

    [SignalKind::terminate(), SignalKind::interrupt()].into_iter().map(signal)
}

#[cfg(windows)]
fn listeners() -> impl Iterator<Item = io::Result<tokio::signal::windows::CtrlC>> {
    std::iter::once(tokio::signal::windows::ctrl_c())
}
