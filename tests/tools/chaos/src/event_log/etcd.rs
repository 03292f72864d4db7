//! The event log of etcd: a watch of the namespace on each member, from the first revision.
//!
//! # Implementation
//!
//! 1. Each running member delivers all changes in revision order, at its own pace.
//! 2. Only the first delivery of a revision is recorded.
//! 3. All changes of a revision arrive in the same response, because the watch does not request
//!    fragments.
//! 4. When a lease expires or is revoked, a single revision deletes all its keys, including the
//!    session key.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Event, EventType, WatchOptions, WatchResponse};
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{AttemptId, Mode};
use tokio::time::sleep;

use super::{EventLog, ObservedEntry};
use crate::service::etcd_connect as connect;

/// The delay between attempts to reach a member.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// Starts a reader for each member.
pub(crate) fn start(endpoints: Vec<String>, event_log: &EventLog) {
    let seen = Arc::new(Mutex::new(RecordedChanges::default()));
    for endpoint in endpoints {
        let reader = Reader { endpoint, event_log: event_log.clone(), seen: Arc::clone(&seen), next: 1 };
        event_log.reader(tokio::spawn(reader.run()));
    }
}

/// The changes recorded by all readers.
#[derive(Default)]
struct RecordedChanges {
    /// The newest revision.
    newest: i64,
    /// The attempt of each existing entry, by key.
    entries: HashMap<String, String>,
}

struct Reader {
    endpoint: String,
    event_log: EventLog,
    seen: Arc<Mutex<RecordedChanges>>,
    /// The first revision not yet seen by this reader.
    next: i64,
}

impl Reader {
    async fn run(mut self) {
        loop {
            // After a failure, resume the watch at `next`.
            let _ = self.watch().await;
            sleep(RECONNECT_INTERVAL).await;
        }
    }

    async fn watch(&mut self) -> Result<(), etcd_client::Error> {
        let mut client = connect(std::slice::from_ref(&self.endpoint)).await?;
        let options = WatchOptions::new().with_prefix().with_start_revision(self.next);
        let mut answers = client.watch(format!("{}/", self.event_log.namespace()), Some(options)).await?;
        while let Some(answer) = answers.message().await? {
            if answer.compact_revision() > 0 {
                self.next = self.next.max(answer.compact_revision());
                return Ok(());
            }
            self.handle_response(&answer);
        }
        Ok(())
    }

    fn handle_response(&mut self, answer: &WatchResponse) {
        let mut seen = self.seen.lock();
        let revision = |event: &Event| event.kv().map_or(0, etcd_client::KeyValue::mod_revision);
        for change in answer.events().chunk_by(|one, next| revision(one) == revision(next)) {
            let of = revision(&change[0]);
            self.next = self.next.max(of + 1);
            if of > seen.newest {
                seen.newest = of;
                self.changed(change, &mut seen.entries);
            }
        }
    }

    /// Records the changes caused by a transaction, or by a lease expiring or being revoked.
    fn changed(&self, change: &[Event], entries: &mut HashMap<String, String>) {
        let sessions = format!("{}/!sessions/", self.event_log.namespace());
        for event in change {
            if let (EventType::Delete, Some(kv)) = (event.event_type(), event.kv())
                && let Some(session) = kv.key_str().ok().and_then(|key| key.strip_prefix(&sessions))
            {
                self.event_log.session_ended(session, false);
            }
        }

        for event in change {
            let Some(kv) = event.kv() else { continue };
            let Ok(key) = kv.key_str() else { continue };
            let Some((lock, _slot)) = key.rsplit_once('/') else { continue };
            if event.event_type() == EventType::Delete {
                if let Some(entry) = entries.remove(key) {
                    // This does nothing if the entry was already removed along with its session.
                    self.event_log.removed(lock, &entry);
                }
                continue;
            }

            let Some((entry, mode)) = header(kv.value()) else { continue };
            entries.insert(key.to_owned(), entry.to_owned());
            if kv.create_revision() != kv.mod_revision() {
                self.event_log.changed(lock, entry, mode);
                continue;
            }

            let order = kv.create_revision().unsigned_abs();
            self.event_log.created(ObservedEntry {
                lock: lock.to_owned(),
                entry: entry.to_owned(),
                key: key.to_owned(),
                session: format!("{:x}", kv.lease()),
                order,
                position: order,
                mode,
            });
        }
    }
}

/// Parses the attempt and mode from the first line of an entry's value.
fn header(value: &[u8]) -> Option<(&str, Mode)> {
    let line = std::str::from_utf8(value.split(|byte| *byte == b'\n').next()?).ok()?;
    let (attempt, mode) = line.split_once(' ')?;
    attempt.parse::<AttemptId>().ok()?;
    Some((attempt, mode.parse().ok()?))
}
