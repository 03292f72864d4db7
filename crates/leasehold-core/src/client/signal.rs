//! The signals that ask a process to exit.
//!
//! # Implementation
//!
//! 1. **The first call installs the handlers**, under a lock, so no call returns before they exist.
//!    After a failure, the next call tries again.
//! 2. **A thread of its own receives the signals.** So the caller needs no runtime, and a blocked
//!    driver cannot make the process ignore them. Nor can a blocked log: the event is queued.
//! 3. **A signal cancels a token of the process**, which stays cancelled. A future only waits for
//!    this token, so a drop loses no signal. Nothing else cancels the token.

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

/// Returns a future that resolves at SIGTERM or Ctrl-C (SIGINT). Needs the feature `signal`.
///
/// systemd, Docker and Kubernetes stop a process with SIGTERM. Pass the future to a
/// [leader](crate::Election::lead), a [schedule](crate::Schedule::run) or a
/// [partition](crate::group::Partition::run), so that a deploy hands the work over at once. The
/// future needs no runtime, so it also works with the blocking API. Windows has only Ctrl-C.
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
/// # The whole process
///
/// **The call takes over both signals for the whole process, and for ever.** From then on, neither
/// signal ends the process, even if it is repeated or the future is dropped. Your program must exit
/// by itself. Further listeners, such as those of `tokio::signal`, still get each signal.
///
/// A signal is logged as `shutdown signal received`. A loop then waits for its work. To limit this
/// wait, use a [grace period](crate::Election::grace) or a [timeout](crate::Schedule::timeout).
///
/// The handlers are installed by the call, and not by the first poll. A signal resolves all these
/// futures, also those of later calls. So each loop can make its own call.
///
/// The future never resolves because of an error. If the system refuses a handler or its thread,
/// the call logs the warning `signal handler failed`, and the signal keeps its former effect.
///
/// # Cancel safety
/// Dropping the future loses no signal.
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

/// Installs a handler per item. The iterator is lazy, so an error leaves no handler without a task.
#[cfg(unix)]
fn listeners() -> impl Iterator<Item = io::Result<tokio::signal::unix::Signal>> {
    use tokio::signal::unix::{SignalKind, signal};

    [SignalKind::terminate(), SignalKind::interrupt()].into_iter().map(signal)
}

#[cfg(windows)]
fn listeners() -> impl Iterator<Item = io::Result<tokio::signal::windows::CtrlC>> {
    std::iter::once(tokio::signal::windows::ctrl_c())
}
