//! Connecting to and displaying a Redis lock that is shared with redis-py.

use std::time::Duration;

use leasehold::redis::{SingleKeyClient, SingleKeyHolder, SingleKeyLock};
use leasehold_core::backend::quoted;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::connection::{ConnectionArgs, read_credentials};
use crate::exit::CliError;
use crate::lock::acquire_timeout::AcquireTimeout;
use crate::lock::target::LockTarget;
use crate::output::{escape_bytes, format_duration};
use crate::status_line::{REFRESH_INTERVAL, StatusLine};
use crate::warnings;

/// Connects. `ttl` overrides the URL's TTL.
pub(crate) async fn connect(
    connection: &ConnectionArgs,
    lock_target: &LockTarget,
    ttl: Option<Duration>,
    timeout: AcquireTimeout,
) -> Result<SingleKeyLock, CliError> {
    let parsed_url = connection.parsed_url()?;
    let url = connection.url()?.to_owned();
    let builder = timeout.limit_reading(read_credentials(move || SingleKeyClient::from_url(url))).await?;

    if let Some(warning) = parsed_url.warning(None) {
        warnings::print_one(&warning);
    }

    let mut builder = builder.read_only(parsed_url.is_read_only());
    if let Some(ttl) = ttl {
        builder = builder.ttl(ttl);
    }

    let client = match timeout.connect_budget() {
        Some(budget) => builder.connect_within(budget).await?,
        None => builder.connect().await?,
    };
    Ok(client.lock(lock_target.name_or_path()))
}

/// Shows progress on a terminal until dropped. Polls the key, which sends no notifications.
pub(crate) async fn show_waiting<T>(lock: &SingleKeyLock, line: &StatusLine) -> Result<T, CliError> {
    loop {
        if let Some(holder) = lock.holder().await? {
            line.show(&format!("waiting for {}; held by {}", quoted(lock.key()), summary(&holder)));
        }
        sleep(REFRESH_INTERVAL).await;
    }
}

/// Describes the holder for the user.
pub(crate) fn summary(holder: &SingleKeyHolder) -> String {
    let expiry = match holder.expires_in() {
        Some(left) => format!("expires in {} unless it renews", format_duration(left)),
        None => "never expires".to_owned(),
    };
    format!("{}, {expiry}", escape_bytes(holder.value()))
}

/// Returns the holder in the JSON format of a queue, with the fields available for a key.
pub(crate) fn holder_json(lock: &SingleKeyLock, holder: Option<&SingleKeyHolder>) -> Value {
    let entry = |holder: &SingleKeyHolder| {
        json!({
            "place": 1,
            "holds": true,
            "mode": "exclusive",
            "owner": String::from_utf8_lossy(holder.value()),
            "expires_in_seconds": holder.expires_in().map(|left| left.as_secs_f64()),
        })
    };

    let queue: Vec<_> = holder.map(entry).into_iter().collect();
    json!({ "recipe": "mutex", "name": lock.key(), "layout": "redis-py", "queue": queue, "waiters": null })
}
