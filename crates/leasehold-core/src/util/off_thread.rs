//! Blocking calls that must not stop the caller's runtime.

use std::io;

use tokio::sync::oneshot;

/// Runs `call` on a new thread.
///
/// Tokio's blocking pool does not fit: a runtime waits for the pool when it shuts down, and a
/// resolver or a network file system can block for minutes.
///
/// # Cancel safety
/// After a drop, the call runs to its end and the result is discarded.
pub(crate) async fn off_thread<T: Send + 'static>(
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (done, result) = oneshot::channel();
    std::thread::Builder::new().name("leasehold-io".to_owned()).spawn(move || {
        // The caller may have stopped waiting.
        let _ = done.send(call());
    })?;

    result.await.map_err(io::Error::other)?
}
