//! SQLite's changes, which triggers copy into a table. There is a single writer, so the row ids are
//! in commit order.

use std::time::Duration;

use rusqlite::{Connection, Row};
use tokio::time::sleep;

use super::{EventLog, ObservedEntry};

/// The end of a session is logged before the removal of its entries.
pub(crate) const TRIGGERS: &str = "
CREATE TABLE log (action, session, queue, attempt, entry_order, mode);
CREATE TRIGGER log_insert AFTER INSERT ON entries BEGIN
    INSERT INTO log VALUES ('INSERT', NEW.session, NEW.queue, NEW.attempt, NEW.entry_order, NEW.mode); END;
CREATE TRIGGER log_update AFTER UPDATE ON entries BEGIN
    INSERT INTO log VALUES ('UPDATE', NEW.session, NEW.queue, NEW.attempt, NEW.entry_order, NEW.mode); END;
CREATE TRIGGER log_delete AFTER DELETE ON entries BEGIN
    INSERT INTO log (action, queue, attempt) VALUES ('DELETE', OLD.queue, OLD.attempt); END;
CREATE TRIGGER log_end BEFORE DELETE ON sessions BEGIN
    INSERT INTO log (action, session) VALUES ('END', OLD.id); END";

const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) fn start(connection: Connection, event_log: &EventLog) {
    let log = event_log.clone();
    event_log.reader(tokio::spawn(async move {
        let mut last = 0;
        loop {
            // After an error, the next round continues behind the last recorded row.
            let _ = follow(&connection, &log, &mut last);
            sleep(POLL_INTERVAL).await;
        }
    }));
}

fn follow(connection: &Connection, log: &EventLog, last: &mut i64) -> rusqlite::Result<()> {
    let mut statement =
        connection.prepare_cached("SELECT rowid, * FROM log WHERE rowid > ? ORDER BY rowid")?;
    let mut rows = statement.query([*last])?;
    while let Some(row) = rows.next()? {
        record(row, log);
        *last = row.get_unwrap(0);
    }
    Ok(())
}

fn record(row: &Row<'_>, log: &EventLog) {
    let text = |column: &str| row.get_unwrap::<_, String>(column);
    let mode = || text("mode").parse().expect("only the backend writes modes");
    let order = || row.get_unwrap::<_, i64>("entry_order").unsigned_abs();
    match text("action").as_str() {
        "INSERT" => log.created(ObservedEntry {
            lock: text("queue"),
            entry: text("attempt"),
            key: text("attempt"),
            session: text("session"),
            order: order(),
            position: order(),
            mode: mode(),
        }),
        "UPDATE" => log.changed(&text("queue"), &text("attempt"), mode()),
        "DELETE" => log.removed(&text("queue"), &text("attempt")),
        _ => log.session_ended(&text("session"), false),
    }
}
