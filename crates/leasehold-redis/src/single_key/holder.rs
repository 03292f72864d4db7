//! Inspection and forced release of a single-key lock.

use std::fmt;
use std::time::Duration;

use leasehold_core::Error;
use leasehold_core::backend::{BackendError, BackendErrorKind, quoted};
use redis::cmd;

use super::lock::SingleKeyLock;
use super::owner::{REMOVE, parse_done, parse_expiry, wrong_type_error};
use crate::connection::Call;
use crate::error::Idempotency;

/// The reply to `PTTL` for a missing key.
const NO_KEY: &str = "-2";

/// Information about the holder of a single-key lock: the key's value and remaining TTL.
///
/// The key does not record the holder's identity or host, the acquisition time, or any waiters.
#[derive(Clone, PartialEq, Eq)]
pub struct SingleKeyHolder {
    token: Vec<u8>,
    expires_in: Option<Duration>,
}

impl SingleKeyHolder {
    /// Returns the key's value, a random byte string that is different for each acquisition.
    pub fn value(&self) -> &[u8] {
        &self.token
    }

    /// Returns the key's remaining TTL at the time it was read, or `None` if the key never expires.
    pub fn expires_in(&self) -> Option<Duration> {
        self.expires_in
    }

    /// Returns `true` if no compatible client would have written the key.
    fn may_be_data(&self) -> bool {
        // redis-py is the only client that can hold a lock without an expiry.
        let is_redsync_lock = is_base64_token(&self.token) && self.expires_in.is_some();
        !is_hex_token(&self.token) && !is_redsync_lock
    }
}

/// Returns `true` for 16 bytes in hexadecimal, the token of redis-py, node-redlock and leasehold.
fn is_hex_token(value: &[u8]) -> bool {
    value.len() == 32 && value.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Returns `true` for 16 bytes in Base64, the token of redsync.
fn is_base64_token(value: &[u8]) -> bool {
    let Some(digits) = value.strip_suffix(b"==") else { return false };
    digits.len() == 22 && digits.iter().all(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(byte))
}

impl fmt::Debug for SingleKeyHolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SingleKeyHolder")
            .field("value", &String::from_utf8_lossy(&self.token))
            .field("expires_in", &self.expires_in)
            .finish()
    }
}

impl SingleKeyLock {
    /// Returns the current holder, or `None` if the lock is free. The result may already be stale.
    ///
    /// # Errors
    /// * [`Unavailable`](leasehold_core::ErrorKind::Unavailable) if the server did not reply within
    ///   the request timeout.
    /// * [`Corrupt`](leasehold_core::ErrorKind::Corrupt) if the key does not contain a string. The
    ///   error message includes the key.
    /// * [`PermissionDenied`](leasehold_core::ErrorKind::PermissionDenied) or a similar error if
    ///   the server rejects the request.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn holder(&self) -> Result<Option<SingleKeyHolder>, Error> {
        self.on_driver("look", |lock| async move { read_holder(&lock).await }).await
    }

    /// Forcibly releases the lock if `holder` still holds it.
    ///
    /// Returns `true` if the key was removed. Anyone who acquired the lock after `holder` is
    /// unaffected.
    ///
    /// The holder doesn't find out that it has lost the lock until it next tries to renew or
    /// release it (at which point redis-py raises `LockNotOwnedError`). Until then, the holder may
    /// keep working. Because there is no fencing token, the protected resource cannot reject the
    /// former holder's requests.
    ///
    /// # Errors
    /// Returns the same errors as [`SingleKeyLock::holder`], or
    /// [`Indeterminate`](leasehold_core::ErrorKind::Indeterminate) if the request was sent but no
    /// reply arrived.
    ///
    /// To protect your data from a mistyped key, the call fails with
    /// [`Corrupt`](leasehold_core::ErrorKind::Corrupt) unless the value looks like a token that
    /// leasehold, redis-py, node-redlock or redsync generates. If your program chooses its own
    /// tokens, delete the key with `DEL` instead.
    ///
    /// # Cancel safety
    /// Once you have polled the future, dropping it doesn't cancel the request.
    pub async fn force_release(&self, holder: &SingleKeyHolder) -> Result<bool, Error> {
        if holder.may_be_data() {
            return Err(self.backend_error("force_release", data_key_error(&self.key)));
        }

        let token = holder.token.clone();
        self.on_driver("force_release", |lock| async move { remove(&lock, &token).await }).await
    }

    /// Runs a request on the driver, which owns the connection and outlives the caller's runtime.
    async fn on_driver<T, F>(
        &self,
        operation: &'static str,
        request: impl FnOnce(Self) -> F,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, BackendError>> + Send + 'static,
    {
        let task = self.client.driver.spawn(request(self.clone()));
        match task.await {
            Ok(answer) => answer.map_err(|error| self.backend_error(operation, error)),
            Err(_) => Err(self.driver_gone_error(operation)),
        }
    }
}

fn data_key_error(key: &str) -> BackendError {
    let kind = BackendErrorKind::Corrupt;
    let message =
        format!("refusing to delete {}, which doesn't look like a lock and may be data", quoted(key));
    BackendError::new(kind, message).with_remedy(kind, "check the key's name, or delete it yourself with DEL")
}

/// Avoids scripts, which a read-only user cannot run.
async fn read_holder(lock: &SingleKeyLock) -> Result<Option<SingleKeyHolder>, BackendError> {
    const WHAT: &str = "reading the key";
    let connection = &lock.client.connection;
    let key = &*lock.key;

    let kind: String = connection.read(WHAT, cmd("TYPE").arg(key)).await?;
    if !matches!(&kind[..], "string" | "none") {
        return Err(wrong_type_error(WHAT, key, kind.as_bytes()));
    }

    let Some(token) = connection.read(WHAT, cmd("GET").arg(key)).await? else { return Ok(None) };
    let time_left: String = connection.read(WHAT, cmd("PTTL").arg(key)).await?;
    if time_left == NO_KEY {
        // The key has just been removed.
        return Ok(None);
    }

    let expires_in = parse_expiry(WHAT, time_left.as_bytes())?;
    Ok(Some(SingleKeyHolder { token, expires_in }))
}

async fn remove(lock: &SingleKeyLock, token: &[u8]) -> Result<bool, BackendError> {
    const WHAT: &str = "removing the key";
    let keys = [&*lock.key];
    let args = [token];
    let call =
        Call { what: WHAT, idempotency: Idempotency::AtMostOnce, script: &REMOVE, keys: &keys, args: &args };

    let reply = lock.client.connection.run(&call).await?;
    parse_done(WHAT, &reply)
}
