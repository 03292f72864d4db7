//! A single conversation, interrupted by a disconnect.

use std::time::{Duration, Instant};

use futures::FutureExt;
use leasehold_core::admin::Recipe;
use leasehold_core::{Coordinator, CoordinatorBuilder, ErrorKind};
use leasehold_testkit::is_busy;
use leasehold_testkit::proxy::{Proxy, ProxyCounts};
use tokio::sync::Notify;
use tokio::time::timeout;

/// The session TTL. Since no step waits for expiry and the network heals immediately, the session
/// is lost only if the machine stalls for most of this time.
pub(crate) const TTL: Duration = Duration::from_secs(10);

/// The timeout for requests and shutdown. It limits how long we wait for a reply that was lost when
/// the connection was cut.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Extra time for a machine busy with parallel conversations, including a reconnect.
const SLACK: Duration = Duration::from_secs(8);

/// The direction in which bytes are counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From client to server.
    Requests,
    /// From server to client.
    Replies,
}

/// The result of a conversation.
#[derive(Debug)]
pub(crate) struct Outcome {
    /// The byte offset of the planned cut.
    pub(crate) bytes: usize,
    pub(crate) counts: ProxyCounts,
    /// `true` if cutting the connection made the first `connect` fail.
    pub(crate) reconnected: bool,
    /// `true` if the release was not confirmed.
    pub(crate) release_unknown: bool,
    /// The time the next contender waited for the lock.
    pub(crate) handoff_time: Duration,
}

/// Runs a conversation and cuts its connections after `bytes` bytes. `direct` bypasses the proxy.
///
/// # Panics
/// Panics if a guarantee is violated.
pub(crate) async fn run_with_cut(
    endpoint: &str,
    builder: fn(&str) -> CoordinatorBuilder,
    direct: &Coordinator,
    direction: Direction,
    bytes: usize,
) -> Outcome {
    let name = format!("{direction:?}/{bytes}");
    let proxy = Proxy::start(endpoint).await;
    match direction {
        Direction::Requests => proxy.cut_after_request_bytes(bytes),
        Direction::Replies => proxy.cut_after_reply_bytes(bytes),
    }

    // The limit applies only to connections opened before the first cut.
    let healed = Notify::new();
    let healing = async {
        proxy.wait_until(|counts| counts.cut_after_bytes > 0).await;
        proxy.heal();
        healed.notify_one();
        std::future::pending().await
    };

    let (reconnected, release_unknown, handoff_time) = tokio::select! {
        biased;
        outcome = converse(&name, &proxy, &healed, builder, direct) => outcome,
        () = healing => unreachable!("the healing future never completes"),
    };

    let left = direct.admin().contenders(Recipe::Mutex, &name).await.unwrap();
    assert!(left.is_empty(), "{name}: {left:?}");
    let counts = within(&name, "a connection", proxy.wait_until(|counts| counts.connections == 0)).await;
    Outcome { bytes, counts, reconnected, release_unknown, handoff_time }
}

async fn converse(
    name: &str,
    proxy: &Proxy,
    healed: &Notify,
    builder: fn(&str) -> CoordinatorBuilder,
    direct: &Coordinator,
) -> (bool, bool, Duration) {
    let connect = || {
        builder(&proxy.endpoint()).ttl(TTL).connect_timeout(SLACK).request_timeout(REQUEST_TIMEOUT).connect()
    };

    let mut reconnected = false;
    let coordinator = match within(name, "connect", connect()).await {
        Ok(coordinator) => coordinator,
        Err(error) => {
            assert_eq!(error.kind(), ErrorKind::Unavailable, "{name}: {error:?}");
            reconnected = true;
            within(name, "the cut", healed.notified()).await;
            within(name, "connect again", connect()).await.unwrap_or_else(|error| panic!("{name}: {error:?}"))
        }
    };

    let locked = within(name, "lock", coordinator.mutex(name).lock()).await;
    let guard = locked.unwrap_or_else(|error| panic!("{name}: {error:?}"));
    let entries = direct.admin().contenders(Recipe::Mutex, name).await.unwrap();
    // The session survives the disconnection, so the lock must still be held.
    assert!(guard.held().is_held(), "{name}: lock lost after a brief disconnect");

    let first = entries.first().unwrap_or_else(|| panic!("{name}: granted without an entry"));
    assert_eq!(
        first.fencing_token,
        guard.fencing_token(),
        "{name}: granted behind another entry: {entries:?}"
    );
    assert_eq!(entries.len(), 1, "{name}: {entries:?}");

    let tried = direct.mutex(name).try_lock().await;
    assert!(is_busy(tried), "{name}: held twice");

    let token = guard.fencing_token();
    let held = guard.held();
    // A release request makes even a short conversation include the holder's watch.
    let asked = direct.admin().ask_to_release(Recipe::Mutex, name, "the next one").await;
    assert_eq!(asked.unwrap(), 1, "{name}: {:?}", held.lost().now_or_never());

    let heard = async {
        tokio::select! {
            _ = held.asked_to_release() => {}
            reason = held.lost() => panic!("{name}: lost while it was asked to release: {reason:?}"),
        }
    };
    within(name, "the request to release", heard).await;

    let released = within(name, "release", guard.release()).await;
    assert!(!held.is_held(), "{name}: still held after the release");
    let release_unknown = match released {
        Ok(()) => false,
        Err(error) if error.kind() == ErrorKind::Indeterminate => true,
        Err(error) => panic!("{name}: {error:?}"),
    };

    let began = Instant::now();
    let next = within(name, "the next lock", direct.mutex(name).lock()).await.unwrap();
    let handoff_time = began.elapsed();
    assert!(next.fencing_token() > token, "{name}");
    next.release().await.unwrap();

    within(name, "shutdown", coordinator.shutdown(REQUEST_TIMEOUT))
        .await
        .unwrap_or_else(|error| panic!("{name}: {error:?}"));
    (reconnected, release_unknown, handoff_time)
}

async fn within<T>(name: &str, what: &str, future: impl Future<Output = T>) -> T {
    match timeout(REQUEST_TIMEOUT + SLACK, future).await {
        Ok(value) => value,
        Err(_) => panic!("{name}: {what} hangs"),
    }
}
