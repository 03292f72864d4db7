//! The entry of one attempt, as the acquisition that owns it handles it.
//!
//! # Implementation
//!
//! Owned by one acquisition's task, which awaits one of these futures at a time (beside other wake-ups); what drops at
//! an await is described there.
//!
//! *An entry that came back.* The entry of an attempt whose enqueue was answered once can be removed by somebody else, and an enqueue that
//! went unanswered before can then arrive and make another one of the same attempt, at the queue's end. It has another order, by which it is told:
//! nothing is granted by it ([`QueueEntry::evaluate`]) and nothing is held by it (`HoldTask::apply_remote_entry`). Removing it is this owner's business.
//!
//! [`QueueEntry::withdraw`] runs until the service confirms or the session is lost, whatever becomes of
//! the one who asked for it; a request of it is dropped in flight only when nothing depends on its outcome any more.
//!
//! The value of an entry is a list of `name=value` pairs, percent-encoded, so that people can read it with any tool of the service. An entry
//! has several writers, which may be of different versions: fields that a later version adds are kept as they are.

use std::fmt::Write;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};

use crate::contract::backend::{EnqueueStatus, Entry, Queue, WatchTarget, WithdrawOutcome};
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::contenders::{AttemptId, Contenders, Mode};
use crate::contract::holder_info::HolderInfo;
use crate::contract::key_path::KeyPath;
use crate::contract::session_deadline::{Liveness, LossReason};
use crate::engine::{Engine, LiveSession};
use crate::observability;
use crate::rules::{Decision, GrantRule};
use crate::util::environment::{Backoff, RandomSource};

/// How long after its enqueue a waiter begins to watch its own entry, beside what it waits for. A removal that it would miss until then
/// delays nobody: it is found out when its turn may have come.
const WAITER_WATCH_DELAY: Duration = Duration::from_secs(1);

/// How long after the grant a holder does: a short hold costs no more than its enqueue and its withdrawal.
const HOLDER_WATCH_DELAY: Duration = Duration::from_millis(50);

/// One entry, or what may become one.
pub(crate) struct QueueEntry {
    pub(crate) live: Arc<LiveSession>,
    pub(crate) queue: Arc<dyn Queue>,
    pub(crate) attempt: AttemptId,
    pub(crate) mode: Mode,
    /// The order of the entry, as the enqueue was answered; 0 before that.
    pub(crate) order: u64,
    /// Ambiguous from the first enqueue on that went unanswered.
    pub(crate) enqueue_status: EnqueueStatus,
    /// Whether the rule minds only the entry next ahead.
    needs_only_predecessor: bool,
    watch_from: Instant,
}

/// What came of a withdrawal.
pub(crate) enum ReleaseOutcome {
    /// It is confirmed.
    Done,
    /// The entry was not there any more.
    Lost(LossReason),
    /// Nobody confirmed it.
    Unknown,
}

impl QueueEntry {
    /// A new attempt; nothing is sent.
    pub(crate) fn new(
        live: Arc<LiveSession>,
        queue: Arc<dyn Queue>,
        mode: Mode,
        rule: &dyn GrantRule,
    ) -> Self {
        let attempt = live.attempts.next();
        Self {
            live,
            queue,
            attempt,
            mode,
            order: 0,
            enqueue_status: EnqueueStatus::Confirmed,
            needs_only_predecessor: rule.needs_only_predecessor(),
            watch_from: Instant::now() + WAITER_WATCH_DELAY,
        }
    }

    /// It is held from now on.
    pub(crate) fn mark_granted(&mut self) {
        self.watch_from = Instant::now() + HOLDER_WATCH_DELAY;
    }

    /// Asks the rule, by a look at the queue.
    pub(crate) async fn evaluate(&self, rule: &dyn GrantRule) -> Result<Decision, BackendError> {
        let mut decision = Decision::NotQueued;
        let visit = &mut |contenders: &Contenders| {
            decision = match contenders.get(self.attempt) {
                Some(own) if own.mode == self.mode => rule.decide(contenders, self.attempt),
                // None, or one of which somebody else has made something that was not asked for.
                _ => Decision::NotQueued,
            }
        };
        match self.needs_only_predecessor {
            true => self.queue.predecessor(visit).await?,
            false => self.queue.contenders(visit).await?,
        }
        match decision {
            // Orders are never used again: if the entry is the one that was made, it was so in the look before.
            Decision::Granted { .. } if self.enqueue_status == EnqueueStatus::Unknown => {
                let entry = self.queue.entry(self.attempt).await?;
                let is_mine = entry.is_some_and(|entry| entry.order == self.order);
                Ok(if is_mine { decision } else { Decision::NotQueued })
            }
            decision => Ok(decision),
        }
    }

    /// Resolves when the entry of a waiter is gone or has another mode, watching from some time after its enqueue on.
    async fn wait_own_changed(&self) -> Result<(), BackendError> {
        sleep_until(self.watch_from).await;
        self.wait_changed(WatchTarget::Entry { attempt: self.attempt, mode: self.mode, version: None }).await
    }

    /// Resolves when that has changed, as the rule has seen it.
    async fn wait_changed(&self, target: WatchTarget) -> Result<(), BackendError> {
        match self.needs_only_predecessor {
            true => self.queue.predecessor_changed(target).await,
            false => self.queue.changed(target).await,
        }
    }

    /// Resolves when what the rule waits for, or the entry itself, has changed.
    pub(crate) async fn wait_target_or_own_changed(&self, target: WatchTarget) -> Result<(), BackendError> {
        tokio::select! {
            changed = self.wait_changed(target) => changed,
            changed = self.wait_own_changed() => changed,
        }
    }

    /// Resolves when the entry of a holder has another version than `seen`, with the entry, or with `None` when the service shows that it
    /// is gone; watching from some time after the grant on.
    pub(crate) async fn wait_modified(&self, seen: u64) -> Option<Entry> {
        sleep_until(self.watch_from).await;
        let target = WatchTarget::Entry { attempt: self.attempt, mode: self.mode, version: Some(seen) };
        let mut backoff = transient_backoff(&self.live.random_source);
        loop {
            let entry = match self.wait_changed(target).await {
                Ok(()) => self.queue.entry(self.attempt).await,
                Err(error) => Err(error),
            };
            match entry {
                Ok(entry) if entry.as_ref().is_none_or(|entry| entry.version != seen) => return entry,
                // Woken early.
                Ok(_) => backoff = transient_backoff(&self.live.random_source),
                // An error tells nothing of the entry. While it lasts, the session's liveness decides.
                Err(_) => {}
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Whether there is an entry, or can come to be one.
    pub(crate) fn may_exist(&self) -> bool {
        self.order > 0 || self.enqueue_status == EnqueueStatus::Unknown
    }

    /// Removes the entry, whatever it takes, and tells `reply` within the request time-out. A session that is lost takes its
    /// entries with it.
    pub(crate) async fn withdraw(&self, engine: &Engine, mut reply: Option<oneshot::Sender<ReleaseOutcome>>) {
        let mut answer = |outcome| {
            if let Some(reply) = reply.take() {
                // Whoever asked may be gone; the removal was not for its sake alone.
                let _ = reply.send(outcome);
            }
        };
        let after_loss = |reason| match reason {
            // It was held when the release began, and nobody has said otherwise.
            LossReason::DeadlinePassed => ReleaseOutcome::Unknown,
            reason => ReleaseOutcome::Lost(reason),
        };
        if let Liveness::Lost(reason) = self.live.liveness().current() {
            return answer(after_loss(reason));
        }
        let _pending = observability::track_withdrawal(engine.backend_name);
        tokio::pin! {
            let confirmed = self.confirm_removal();
            let lost = self.live.liveness().wait_loss_noticed();
            let timeout = sleep(engine.request_timeout);
        }
        let mut in_time = true;
        loop {
            tokio::select! {
                biased;
                outcome = &mut confirmed => return answer(outcome),
                reason = &mut lost => return answer(after_loss(reason)),
                () = engine.abandon.cancelled() => return answer(ReleaseOutcome::Unknown),
                () = &mut timeout, if in_time => {
                    in_time = false;
                    answer(ReleaseOutcome::Unknown);
                }
            }
        }
    }

    async fn confirm_removal(&self) -> ReleaseOutcome {
        let mut backoff = transient_backoff(&self.live.random_source);
        let mut unanswered = false;
        loop {
            match self.queue.withdraw(self.attempt, self.enqueue_status).await {
                Ok(WithdrawOutcome::Removed) => return ReleaseOutcome::Done,
                // The removal that went unanswered was applied.
                Ok(WithdrawOutcome::NotFound) if unanswered => return ReleaseOutcome::Done,
                Ok(WithdrawOutcome::NotFound) => return ReleaseOutcome::Lost(LossReason::EntryRemoved),
                Err(error) if error.kind() == BackendErrorKind::SessionLost => {
                    return ReleaseOutcome::Lost(self.live.mark_ended());
                }
                Err(error) => unanswered |= error.kind() == BackendErrorKind::Indeterminate,
            }
            sleep(backoff.next_delay()).await;
        }
    }
}

/// The delays between tries on a session that lives.
pub(crate) fn transient_backoff(random_source: &RandomSource) -> Backoff {
    Backoff::with_random_source(Duration::from_millis(10), Duration::from_secs(1), random_source.clone())
}

/// What an entry says beside its place and its mode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EntryValue {
    /// Who made the entry.
    pub(crate) holder: Arc<HolderInfo>,
    /// When, by the wall clock of that host: for people, not for deadlines.
    pub(crate) since: SystemTime,
    /// What the application publishes: a candidate's proclamation, a member's value.
    pub(crate) payload: Bytes,
    /// Who asks the holder to give up, if somebody does.
    pub(crate) release_requested_by: Option<String>,
    /// Who is about to remove the entry by force, if somebody is.
    pub(crate) force_released_by: Option<String>,
    /// The pairs that this version does not know, as they were found.
    unknown_fields: String,
}

/// The names that this version knows.
const KNOWN_FIELDS: [&str; 7] = ["host", "pid", "since", "purpose", "value", "asked", "broken"];

impl EntryValue {
    /// The value of a new entry.
    pub(crate) fn new(holder: Arc<HolderInfo>, since: SystemTime, payload: Bytes) -> Self {
        Self {
            holder,
            since,
            payload,
            release_requested_by: None,
            force_released_by: None,
            unknown_fields: String::new(),
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let millis = self.since.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let mut text = String::with_capacity(128 + self.payload.len());
        fn add(text: &mut String, name: &str, value: &[u8]) {
            text.push_str(name);
            text.extend(percent_encode(value, NON_ALPHANUMERIC));
        }
        add(&mut text, "host=", self.holder.host.as_bytes());
        // Writing into a text does not fail.
        let _ = write!(text, "&pid={}&since={millis}", self.holder.pid);
        add(&mut text, "&purpose=", self.holder.purpose.as_bytes());
        if !self.payload.is_empty() {
            add(&mut text, "&value=", &self.payload);
        }
        for (name, requester) in
            [("&asked=", &self.release_requested_by), ("&broken=", &self.force_released_by)]
        {
            if let Some(requester) = requester {
                add(&mut text, name, requester.as_bytes());
            }
        }
        if !self.unknown_fields.is_empty() {
            text.push('&');
            text.push_str(&self.unknown_fields);
        }
        text.into()
    }

    /// Reads the value of an entry; `None` if it is not of our making.
    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(value).ok()?;
        let raw = |name: &str| text.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        let decoded = |raw: &str| Some(percent_decode_str(raw).decode_utf8().ok()?.into_owned());
        let optional = |name: &str| match raw(name) {
            Some(raw) => decoded(raw).map(Some),
            None => Some(None),
        };
        let is_known =
            |pair: &&str| KNOWN_FIELDS.contains(&pair.split_once('=').map_or(*pair, |(name, _)| name));
        let others: Vec<_> = text.split('&').filter(|pair| !is_known(pair)).collect();
        let holder = HolderInfo {
            host: decoded(raw("host")?)?,
            pid: raw("pid")?.parse().ok()?,
            purpose: decoded(raw("purpose")?)?,
        };
        Some(Self {
            holder: Arc::new(holder),
            since: UNIX_EPOCH.checked_add(Duration::from_millis(raw("since")?.parse().ok()?))?,
            payload: raw("value")
                .map(|raw| percent_decode_str(raw).collect::<Vec<u8>>().into())
                .unwrap_or_default(),
            release_requested_by: optional("asked")?,
            force_released_by: optional("broken")?,
            unknown_fields: others.join("&"),
        })
    }
}

/// How the values of a queue's entries are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueFormat {
    /// As [`EntryValue`] writes them.
    Native,
    /// As another program reads them: the payload and nothing else. What it has written may look like anything.
    PayloadOnly,
}

impl ValueFormat {
    pub(crate) fn of(path: &KeyPath) -> Self {
        if path.foreign_layout().is_some() { Self::PayloadOnly } else { Self::Native }
    }

    pub(crate) fn encode(self, value: &EntryValue) -> Bytes {
        match self {
            Self::Native => value.encode(),
            Self::PayloadOnly => value.payload.clone(),
        }
    }

    /// `None` if it is not of our making, or does not say.
    pub(crate) fn decode(self, value: &[u8]) -> Option<EntryValue> {
        match self {
            Self::Native => EntryValue::decode(value),
            Self::PayloadOnly => None,
        }
    }
}

/// What is read of an entry is written, and read again, as the same.
#[cfg(any(test, fuzzing))]
pub(crate) fn check_entry_value(bytes: &[u8]) -> bool {
    let Some(value) = EntryValue::decode(bytes) else { return false };
    let encoded = value.encode();
    assert!(encoded.is_ascii() || !value.unknown_fields.is_ascii(), "{value:?}");
    assert_eq!(EntryValue::decode(&encoded).as_ref(), Some(&value), "{encoded:?}");
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_value_round_trips_and_foreign_values_are_rejected() {
        let holder = Arc::new(HolderInfo::this_process().with_purpose("naïve & a=b\n"));
        let since = UNIX_EPOCH + Duration::from_millis(1_234_567);
        let plain = EntryValue::new(holder, since, Bytes::new());
        let full = EntryValue {
            payload: Bytes::from_static(b"\xff\0&value=x\n"),
            release_requested_by: Some("somebody & co".into()),
            force_released_by: Some(String::new()),
            ..plain.clone()
        };
        for value in [plain, full] {
            let encoded = value.encode();
            assert!(encoded.is_ascii() && !encoded.contains(&b'\n'));
            assert_eq!(EntryValue::decode(&encoded), Some(value));
        }
        for foreign in [
            &b""[..],
            b"host=a",
            b"\xff",
            b"host=a&pid=x&since=1&purpose=",
            b"host=%FF&pid=1&since=1&purpose=",
            b"host=a&pid=1&since=99999999999999999999&purpose=",
            b"host=a&pid=1&since=1&purpose=&asked=%FF",
        ] {
            assert_eq!(EntryValue::decode(foreign), None);
        }
    }

    #[test]
    fn unknown_fields_are_preserved() {
        let found = b"host=a&later=1%26&pid=1&since=1&purpose=&flag&broken=b";
        let mut value = EntryValue::decode(found).unwrap();
        value.release_requested_by = Some("somebody".into());
        let written = value.encode();
        assert_eq!(written, "host=a&pid=1&since=1&purpose=&asked=somebody&broken=b&later=1%26&flag");
        assert_eq!(EntryValue::decode(&written), Some(value));
    }
}
