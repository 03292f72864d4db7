//! The owner of a key in a single attempt, identified by a unique token.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use leasehold_core::backend::{
    BackendError, BackendErrorKind, Backoff, LossReason, Renewal, quoted, random_id,
};
use redis::Script;
use tokio::time::{Instant, sleep, timeout_at};

use crate::connection::replication::Receipt;
use crate::connection::{Call, Connection, Reply};
use crate::error::{Idempotency, corrupt};

static ACQUIRE: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("scripts/acquire.lua")));
static EXTEND: LazyLock<Script> = LazyLock::new(|| Script::new(include_str!("scripts/extend.lua")));
pub(super) static REMOVE: LazyLock<Script> =
    LazyLock::new(|| Script::new(include_str!("scripts/remove.lua")));

/// The reply to `PTTL` for a key that never expires.
const NO_EXPIRY: i64 = -1;

#[derive(Clone)]
pub(super) struct KeyOwner {
    connection: Arc<Connection>,
    key: Arc<str>,
    token: String,
    /// The token of the previous attempt if its request got no reply; otherwise empty.
    previous_token: String,
    ttl: Duration,
}

pub(super) enum AcquireReply {
    Acquired,
    /// The key is held. Contains its remaining TTL, or `None` if it never expires.
    Busy(Option<Duration>),
}

pub(super) enum RemoveOutcome {
    Removed,
    /// The key was missing or had another token.
    NotFound,
    /// The server did not confirm the removal.
    Unknown,
}

impl KeyOwner {
    pub(super) fn new(
        connection: Arc<Connection>,
        key: Arc<str>,
        ttl: Duration,
    ) -> Result<Self, BackendError> {
        Ok(Self { connection, key, token: random_id()?, previous_token: String::new(), ttl })
    }

    /// Returns an owner for a retry after a lost reply. It may take the key over from `self`.
    pub(super) fn for_retry(&self) -> Result<Self, BackendError> {
        let again = Self::new(self.connection.clone(), self.key.clone(), self.ttl)?;
        Ok(Self { previous_token: self.token.clone(), ..again })
    }

    pub(super) fn endpoint(&self) -> &str {
        self.connection.endpoint()
    }

    pub(super) fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Sets the key unless another holder has it. Removes the key again if too few Redis replicas
    /// confirm it.
    pub(super) async fn acquire(&self, timeout: Duration) -> Result<AcquireReply, BackendError> {
        const WHAT: &str = "creating the key";
        let ttl = self.ttl.as_millis().to_string();
        let args = &[self.token.as_bytes(), ttl.as_bytes(), self.previous_token.as_bytes()];
        let call = Call {
            what: WHAT,
            idempotency: Idempotency::AtMostOnce,
            script: &ACQUIRE,
            keys: &[&self.key],
            args,
        };
        let (reply, receipt) = self.connection.run_with_receipt(timeout, &call).await?;

        match reply.as_slice() {
            [word] if word == b"taken" => {
                self.confirm_or_remove(WHAT, &receipt).await?;
                Ok(AcquireReply::Acquired)
            }
            // A key that has just expired no longer has a type.
            [word, kind, remaining] if word == b"busy" && matches!(kind.as_slice(), b"string" | b"none") => {
                let expiry = parse_expiry(WHAT, remaining)?;
                Ok(AcquireReply::Busy(expiry))
            }
            [word, kind, _] if word == b"busy" => Err(wrong_type_error(WHAT, &self.key, kind)),
            _ => Err(corrupt(WHAT)),
        }
    }

    /// Waits until the Redis replicas have the new key, and removes the key if that fails.
    async fn confirm_or_remove(&self, what: &str, receipt: &Receipt) -> Result<(), BackendError> {
        let confirmed = receipt.wait(what, BackendErrorKind::Unavailable).await;
        if confirmed.is_err() {
            // The caller's next attempt should not find this key.
            let owner = self.clone();
            let removal = tokio::spawn(async move { owner.remove().await });
            let _ = timeout_at(receipt.deadline, removal).await;
        }
        confirmed
    }

    /// Removes the key if it contains our token. Retries for one TTL, by which time the key will
    /// have expired.
    pub(super) async fn remove(&self) -> RemoveOutcome {
        let until = Instant::now() + self.ttl;
        let mut backoff = backoff();
        let mut was_unanswered = false;

        while Instant::now() < until {
            match self.remove_once().await {
                Ok(true) => return RemoveOutcome::Removed,
                // An earlier unanswered request may have removed the key.
                Ok(false) if was_unanswered => return RemoveOutcome::Removed,
                Ok(false) => return RemoveOutcome::NotFound,
                Err(error) if error.is_transient() => {
                    was_unanswered |= error.kind() == BackendErrorKind::Indeterminate;
                    sleep(backoff.next_delay()).await;
                }
                Err(_) => return RemoveOutcome::Unknown,
            }
        }

        RemoveOutcome::Unknown
    }

    /// Removes the key after an unanswered request. Because that request may still arrive after a
    /// removal has found nothing, this keeps trying for one TTL. A key that is set even later
    /// expires on its own.
    pub(super) async fn clean_up(self) {
        let until = Instant::now() + self.ttl;
        let mut backoff = backoff();

        // Don't wait for a removal that cannot finish within the TTL.
        let _ = timeout_at(until, async {
            loop {
                match self.remove_once().await {
                    Ok(false) => {}
                    Err(error) if error.is_transient() => {}
                    Ok(true) | Err(_) => return,
                }
                sleep(backoff.next_delay()).await;
            }
        })
        .await;
    }

    /// Returns `true` if the key had our token, and so has been removed.
    async fn remove_once(&self) -> Result<bool, BackendError> {
        const WHAT: &str = "removing the key";
        let args = &[self.token.as_bytes()];
        let call = Call {
            what: WHAT,
            idempotency: Idempotency::AtMostOnce,
            script: &REMOVE,
            keys: &[&self.key],
            args,
        };

        let reply = self.connection.run(&call).await?;
        parse_done(WHAT, &reply)
    }
}

/// Parses a `PTTL` reply. Returns `None` if the key never expires.
pub(super) fn parse_expiry(what: &str, pttl: &[u8]) -> Result<Option<Duration>, BackendError> {
    let text = std::str::from_utf8(pttl).map_err(|_| corrupt(what))?;
    let millis: i64 = text.parse().map_err(|_| corrupt(what))?;
    if millis == NO_EXPIRY {
        return Ok(None);
    }

    // The reply for a missing key is negative too.
    Ok(Some(Duration::from_millis(millis.max(0) as u64)))
}

pub(super) fn wrong_type_error(what: &str, key: &str, kind: &[u8]) -> BackendError {
    let kind = String::from_utf8_lossy(kind);
    BackendError::new(BackendErrorKind::Corrupt, format!("{what}: {} is a {kind}, not a lock", quoted(key)))
}

/// Parses a conditional script's reply. Returns `true` if the token matched.
pub(super) fn parse_done(what: &str, reply: &Reply) -> Result<bool, BackendError> {
    match reply.first().map(Vec::as_slice) {
        Some(b"done") => Ok(true),
        Some(b"gone") => Ok(false),
        _ => Err(corrupt(what)),
    }
}

fn is_done(reply: &Reply) -> bool {
    reply.first().is_some_and(|word| word == b"done")
}

fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(20), Duration::from_millis(500))
}

impl KeyOwner {
    /// Renews the key. Returns the reason if the lock is lost.
    pub(super) async fn renew(&self) -> Result<Renewal, BackendError> {
        const WHAT: &str = "renewing the key";
        let ttl = self.ttl.as_millis().to_string();
        let args = &[self.token.as_bytes(), ttl.as_bytes()];
        // An unanswered renewal is repeated. If none succeeds in time, the key is removed.
        let call = Call {
            what: WHAT,
            idempotency: Idempotency::ReadOnly,
            script: &EXTEND,
            keys: &[&self.key],
            args,
        };

        let reply = self.connection.renew(self.ttl, &call, is_done).await?;
        let is_extended = parse_done(WHAT, &reply)?;
        if is_extended {
            Ok(Renewal::Granted(self.ttl))
        } else {
            Ok(Renewal::Ended(LossReason::EntryRemoved))
        }
    }
}
