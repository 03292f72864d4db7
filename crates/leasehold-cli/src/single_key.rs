//! A lock that is a key of Redis and shared with redis-py: what such a key tells.

use std::time::Duration;

use leasehold::redis::{SingleKeyClient, SingleKeyHolder, SingleKeyLock};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::lock_target::LockTarget;
use crate::output::format_duration;
use crate::progress::REFRESH_INTERVAL;
use crate::status_line::StatusLine;

/// Connects, with a TTL other than the URL's where it is given.
pub(crate) async fn connect(
    connection: &ConnectionArgs,
    lock_target: &LockTarget,
    ttl: Option<Duration>,
) -> Result<SingleKeyLock, CliError> {
    let mut builder = SingleKeyClient::from_url(connection.url()?)?;
    if let Some(ttl) = ttl {
        builder = builder.ttl(ttl);
    }
    Ok(builder.connect().await?.lock(lock_target.name_or_path()))
}

/// Shows on a terminal how it stands, for as long as it is polled. The key tells nobody of its changes, so that it is looked at.
pub(crate) async fn show_waiting<T>(lock: &SingleKeyLock, line: &StatusLine) -> Result<T, CliError> {
    loop {
        if let Some(holder) = lock.holder().await? {
            line.show(&format!("waiting for {:?}; held by {}", lock.key(), summary(&holder)));
        }
        sleep(REFRESH_INTERVAL).await;
    }
}

/// The holder, for people.
pub(crate) fn summary(holder: &SingleKeyHolder) -> String {
    let expiry = match holder.expires_in() {
        Some(left) => format!("expires in {} unless it renews", format_duration(left)),
        None => "never expires".to_owned(),
    };
    format!("{}, {expiry}", token(holder))
}

/// The holder in JSON: as in a queue, with what a key tells.
pub(crate) fn holder_json(lock: &SingleKeyLock, holder: Option<&SingleKeyHolder>) -> Value {
    let entry = |holder: &SingleKeyHolder| {
        json!({
            "place": 1,
            "holds": true,
            "mode": "exclusive",
            "owner": String::from_utf8_lossy(holder.token()),
            "expires_in_seconds": holder.expires_in().map(|left| left.as_secs_f64()),
        })
    };
    let queue: Vec<_> = holder.map(entry).into_iter().collect();
    json!({ "recipe": "mutex", "name": lock.key(), "layout": "redis-py", "queue": queue, "waiters": null })
}

/// Others wrote it: it must not break the line.
fn token(holder: &SingleKeyHolder) -> String {
    String::from_utf8_lossy(holder.token()).escape_debug().to_string()
}
