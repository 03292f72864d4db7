//! Runs blocking calls without stalling the caller's runtime.

use std::io;

use tokio::sync::oneshot;

/// Runs `call` on a new thread.
///
/// Tokio's blocking pool is unsuitable, because a runtime waits for it on shutdown and a resolver
/// or network file system can block for minutes.
///
/// # Cancel safety
/// If the future is dropped, the call runs to completion and its result is discarded.
pub async fn off_thread<T: Send + 'static>(
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (done, result) = oneshot::channel();
    std::thread::Builder::new().name("leasehold-io".to_owned()).spawn(move || {
        // The caller may have stopped waiting.
        let _ = done.send(call());
    })?;

    result.await.map_err(io::Error::other)?
}
