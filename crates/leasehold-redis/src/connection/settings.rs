//! Asks a server for its settings.

use leasehold_core::backend::{BackendError, BackendErrorKind, Endpoint};

use crate::connection::dialer::OpenClient;
use crate::error::{Idempotency, backend_error, corrupt};
use crate::server_settings::ServerSettings;

/// Reads a server's settings. The caller sets the timeout.
pub(super) async fn read(
    what: &str,
    endpoint: &Endpoint,
    opened: &OpenClient,
) -> Result<ServerSettings, BackendError> {
    let info = opened.request(&redis::cmd("INFO")).await;
    let info = info.map_err(|error| backend_error(what, endpoint, error, Idempotency::ReadOnly))?;
    let info: String = redis::from_redis_value(info).map_err(|_| corrupt(what))?;

    if is_sentinel(&info) {
        let kind = BackendErrorKind::InvalidConfig;
        let message = format!("{what}: Redis at {endpoint} is a sentinel");
        let remedy = "specify the primary that it monitors: redis+sentinel://HOST:PORT/PRIMARY/NAMESPACE";
        return Err(BackendError::new(kind, message).with_remedy(kind, remedy));
    }

    let append_fsync = read_append_fsync(opened).await;
    ServerSettings::parse(&endpoint.to_string(), &info, append_fsync).ok_or_else(|| corrupt(what))
}

/// Checks a reply to `INFO`, in which Redis and Valkey have different names for the field.
fn is_sentinel(info: &str) -> bool {
    info.lines().any(|line| matches!(line.trim(), "redis_mode:sentinel" | "server_mode:sentinel"))
}

/// Ignores errors, because many services forbid `CONFIG`. The value is only used for advice.
async fn read_append_fsync(opened: &OpenClient) -> Option<String> {
    let reply = opened.request(redis::cmd("CONFIG").arg("GET").arg("appendfsync")).await.ok()?;
    let name_and_value: Vec<String> = redis::from_redis_value(reply).ok()?;
    name_and_value.into_iter().nth(1)
}

#[cfg(test)]
#[test]
fn the_sentinels_of_redis_and_valkey_are_recognised() {
    for field in ["redis_mode", "server_mode"] {
        assert!(is_sentinel(&format!("# Server\r\n{field}:sentinel\r\n")));
        assert!(!is_sentinel(&format!("# Server\r\n{field}:standalone\r\n")));
    }
}
