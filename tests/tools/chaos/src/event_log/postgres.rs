//! PostgreSQL's changes, which triggers copy into a table.
//!
//! 1. A queue's advisory lock serialises its changes, so their IDs are in commit order.
//! 2. Because changes to different queues can commit out of order, the reader deletes the rows it
//!    has read instead of continuing from the highest ID.
//! 3. A crash loses the latest asynchronous commits, along with their rows in this table. It never
//!    undoes a recorded change, because the reader marks the rows in a durable commit, which also
//!    flushes all earlier commits.
//! 4. If a release is lost, the entry is recorded as removed when its owner retries the release or
//!    its session ends. The checker allows this delay only in runs with server faults.
//! 5. A session ends when `expires_at` becomes `NULL`. Its entries and its row are deleted later.

use std::time::Duration;

use tokio::time::sleep;
use tokio_postgres::{Error, Row};

use super::{EventLog, ObservedEntry};
use crate::service::postgres_connect;

pub(crate) const TRIGGERS: &str = "
CREATE TABLE public.changes (id bigserial, action text, session text, queue text, attempt text, entry_order bigint, mode text);
CREATE FUNCTION public.log_entry() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    e leasehold.entries := coalesce(NEW, OLD);
BEGIN
    INSERT INTO public.changes VALUES (DEFAULT, TG_OP, e.session, e.queue, e.attempt, e.entry_order, e.mode);
    RETURN NULL;
END $$;
CREATE TRIGGER write_log AFTER INSERT OR UPDATE OR DELETE ON leasehold.entries
    FOR EACH ROW EXECUTE FUNCTION public.log_entry();
CREATE FUNCTION public.log_session() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO public.changes
        VALUES (DEFAULT, CASE WHEN OLD.expires_at > clock_timestamp() THEN 'CLOSE' ELSE 'EXPIRE' END, OLD.id);
    RETURN NULL;
END $$;
CREATE TRIGGER write_log AFTER UPDATE ON leasehold.sessions FOR EACH ROW
    WHEN (OLD.expires_at IS NOT NULL AND NEW.expires_at IS NULL) EXECUTE FUNCTION public.log_session();";

const READ_DURABLY: &str =
    "WITH marked AS (UPDATE public.changes SET id = id RETURNING *) SELECT * FROM marked ORDER BY id";

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) fn start(endpoint: String, event_log: &EventLog) {
    let log = event_log.clone();
    event_log.reader(tokio::spawn(async move {
        let mut recorded = Vec::new();
        while follow(&endpoint, &log, &mut recorded).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    }));
}

/// Records changes until the connection fails. `recorded` has the IDs of the last rows read.
async fn follow(endpoint: &str, log: &EventLog, recorded: &mut Vec<i64>) -> Result<(), Error> {
    let client = postgres_connect(endpoint).await?;
    loop {
        client.execute("DELETE FROM public.changes WHERE id = ANY($1)", &[recorded]).await?;
        let rows = client.query(READ_DURABLY, &[]).await?;
        rows.iter().for_each(|row| record(row, log));
        *recorded = rows.iter().map(|row| row.get("id")).collect();
        sleep(POLL_INTERVAL).await;
    }
}

fn record(row: &Row, log: &EventLog) {
    let text = |column: &str| row.get::<_, &str>(column);
    let mode = || text("mode").parse().expect("only the backend writes modes");
    let order = || row.get::<_, i64>("entry_order").unsigned_abs();
    match text("action") {
        "INSERT" => log.created(ObservedEntry {
            lock: text("queue").into(),
            entry: text("attempt").into(),
            key: text("attempt").into(),
            session: text("session").into(),
            order: order(),
            position: order(),
            mode: mode(),
        }),
        "UPDATE" => log.changed(text("queue"), text("attempt"), mode()),
        "DELETE" => log.removed(text("queue"), text("attempt")),
        end => log.session_ended(text("session"), end == "CLOSE"),
    }
}
