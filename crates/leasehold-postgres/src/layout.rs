//! Checks the server's settings and layout, and creates a missing layout.

use leasehold_core::backend::{BackendError, BackendErrorKind};

use crate::connection::{Call, Connection};
use crate::error::{Idempotency, corrupt};
use crate::queue::codec::column;

/// The supported layout version.
const VERSION: i32 = 4;

const LAYOUT: &str = include_str!("layout.sql");

const LAYOUT_EXISTS_QUERY: &str = "SELECT FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
     WHERE n.nspname = 'leasehold' AND c.relname = 'layout'";

const SETTINGS_QUERY: &str = "SELECT current_setting('fsync'), current_setting('full_page_writes'), \
     current_setting('synchronous_standby_names')";

/// Rejects a server that cannot give the guarantees, and creates a missing layout.
pub(crate) async fn ensure_layout(
    connection: &Connection,
    synchronous_replicas: bool,
) -> Result<(), BackendError> {
    check_durability(connection, synchronous_replicas).await?;
    let exists_query = Call {
        what: "check for the layout",
        idempotency: Idempotency::ReadOnly,
        statement: LAYOUT_EXISTS_QUERY,
        args: &[],
    };
    if connection.run(&exists_query).await?.is_empty() {
        connection
            .run_setup("creation of the layout", &create_layout_sql())
            .await
            .map_err(add_permission_remedy)?;
    }
    const WHAT: &str = "check of the layout's version";
    let statement = "SELECT version FROM leasehold.layout";
    let rows = connection
        .run(&Call { what: WHAT, idempotency: Idempotency::ReadOnly, statement, args: &[] })
        .await?;
    let version: i32 = column(rows.first().ok_or_else(|| corrupt(WHAT))?, 0, WHAT)?;
    if version == VERSION {
        return Ok(());
    }
    let message = format!("{WHAT}: the database has version {version}, this client knows {VERSION}");
    Err(BackendError::new(BackendErrorKind::Unsupported, message))
}

async fn check_durability(connection: &Connection, synchronous_replicas: bool) -> Result<(), BackendError> {
    const WHAT: &str = "check of the server's settings";
    let rows = connection
        .run(&Call { what: WHAT, idempotency: Idempotency::ReadOnly, statement: SETTINGS_QUERY, args: &[] })
        .await?;
    let row = rows.first().ok_or_else(|| corrupt(WHAT))?;
    let refused = |message: String| Err(BackendError::new(BackendErrorKind::InvalidConfig, message));
    for (at, setting) in ["fsync", "full_page_writes"].into_iter().enumerate() {
        if column::<&str>(row, at, WHAT)? != "on" {
            let name = &connection.destination().name;
            return refused(format!(
                "PostgreSQL at {name} can lose committed data in a crash: {setting} is not on"
            ));
        }
    }
    if synchronous_replicas && column::<&str>(row, 2, WHAT)?.is_empty() {
        let name = &connection.destination().name;
        return refused(format!(
            "PostgreSQL at {name} waits for no replica: synchronous_standby_names is empty"
        ));
    }
    Ok(())
}

/// Returns a transaction that creates the layout. Concurrent callers wait, then check again.
fn create_layout_sql() -> String {
    format!(
        "DO $making$ BEGIN PERFORM pg_advisory_xact_lock(7235139570); \
         IF NOT EXISTS ({LAYOUT_EXISTS_QUERY}) THEN EXECUTE $layout${LAYOUT}$layout$; END IF; END $making$"
    )
}

fn add_permission_remedy(error: BackendError) -> BackendError {
    let remedy = "have the database's owner run leasehold-postgres/src/layout.sql";
    error.with_remedy(BackendErrorKind::PermissionDenied, remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_can_be_quoted() {
        assert!(!LAYOUT.contains("$layout$") && !LAYOUT.contains("$making$"));
        assert!(LAYOUT.contains(&format!("INSERT INTO leasehold.layout VALUES ({VERSION});")));
    }
}
