//! The changes of the Leases, from a watch of the API servers' etcd.

use std::collections::HashMap;
use std::time::Duration;

use etcd_client::{KeyValue, WatchOptions};
use serde_json::Value;
use tokio::time::sleep;

use super::{EventLog, ObservedEntry};
use crate::service::etcd_connect as connect;

const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);
const SESSION_PREFIX: &str = "leasehold-session-";

pub(crate) fn start(endpoint: String, event_log: &EventLog) {
    let mut reader = Reader { log: event_log.clone(), entries: HashMap::new(), next: 1 };
    event_log.reader(tokio::spawn(async move {
        loop {
            // After a failure, resume the watch at `next`.
            let _ = reader.watch(endpoint.clone()).await;
            sleep(RECONNECT_INTERVAL).await;
        }
    }));
}

struct Reader {
    log: EventLog,
    /// The queue and the attempt of each existing entry, by the name of its Lease.
    entries: HashMap<String, (String, String)>,
    next: i64,
}

impl Reader {
    async fn watch(&mut self, endpoint: String) -> Result<(), etcd_client::Error> {
        let options = WatchOptions::new().with_prefix().with_start_revision(self.next);
        let mut answers = connect(&[endpoint]).await?.watch("/registry/leases/", Some(options)).await?;
        while let Some(answer) = answers.message().await? {
            for change in answer.events().iter().filter_map(|event| event.kv()) {
                self.record(change.key_str()?.rsplit('/').next().unwrap_or_default(), change);
                self.next = change.mod_revision() + 1;
            }
        }
        Ok(())
    }

    fn record(&mut self, name: &str, change: &KeyValue) {
        if let Some(session) = name.strip_prefix(SESSION_PREFIX).filter(|_| change.value().is_empty()) {
            return self.log.session_ended(session, false);
        }

        // A deletion or a tombstone has no record of an entry.
        let Some(record) = entry_record(change.value()) else {
            return self.entries.remove(name).iter().for_each(|(lock, entry)| self.log.removed(lock, entry));
        };

        let text =
            |field| record["entry"][field].as_str().expect("only the backend writes records").to_owned();
        let lock = text("path");
        let entry = text("attempt");
        let mode = text("mode").parse().expect("a mode");
        if self.entries.insert(name.into(), (lock.clone(), entry.clone())).is_some() {
            return self.log.changed(&lock, &entry, mode);
        }

        let session = text("session").replace(SESSION_PREFIX, "");
        let order = change.create_revision().unsigned_abs();
        // An expired or closed session can still create a Lease. The checker reports it if it is
        // granted.
        if !self.log.has_session_ended(&session) {
            self.log.created(ObservedEntry {
                lock,
                entry,
                key: name.into(),
                session,
                order,
                position: order,
                mode,
            });
        }
    }
}

/// Finds the annotation's JSON in the protobuf of a Lease.
fn entry_record(lease: &[u8]) -> Option<Value> {
    const START: &[u8] = br#"{"entry":"#;
    let start = lease.windows(START.len()).position(|bytes| bytes == START)?;
    serde_json::Deserializer::from_slice(&lease[start..]).into_iter().next()?.ok()
}
