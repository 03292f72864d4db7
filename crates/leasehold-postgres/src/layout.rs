//! Checks the server's settings and layout, and creates the schema if it is missing.

use leasehold_core::backend::{BackendError, BackendErrorKind, Finding, Severity};
use tokio::time::Instant;
use tokio_postgres::SimpleQueryRow;

use crate::connection::{Call, Connection};
use crate::error::{corrupt, invalid_config};
use crate::schema;

/// The supported layout version.
const VERSION: &str = "5";

/// Reads the catalogs directly, which doesn't require any privileges on the schema.
const SERVER_QUERY: &str = "SELECT current_setting('fsync') AS fsync,
    current_setting('full_page_writes') AS full_page_writes,
    current_setting('synchronous_standby_names'),
    EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE nspname = 'leasehold' AND relname = 'layout'),
    (SELECT min(pubname::text) FROM pg_publication WHERE puballtables),
    (SELECT has_sequence_privilege(c.oid, 'UPDATE') FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
        WHERE nspname = 'leasehold' AND relname = 'revision' AND relkind = 'S') AS can_advance";

// The columns of `SERVER_QUERY` that have no name.
const STANDBY_NAMES_COLUMN: usize = 2;
const HAS_LAYOUT_COLUMN: usize = 3;
const PUBLICATION_COLUMN: usize = 4;

/// How durable a server's commits are.
pub(crate) struct Durability {
    pub(crate) has_synchronous_standby: bool,
    pub(crate) crash_warning: Option<Finding>,
    pub(crate) sequence_warning: Option<Finding>,
}

/// Returns a warning if a crash can lose commits. `row` has the settings as named columns.
pub(crate) fn crash_warning(row: &SimpleQueryRow) -> Option<Finding> {
    let mut off = vec!["fsync", "full_page_writes"];
    off.retain(|setting| !matches!(row.try_get(*setting), Ok(Some("on"))));
    if off.is_empty() {
        return None;
    }

    let off = off.join(" and ");
    Some(Finding::new(
        Severity::Warning,
        format!(
            "with {off} off, a crash of the server's machine can give a lock two holders and repeat tokens"
        ),
        format!("turn {off} on, unless the storage itself protects commits or this is only test data"),
    ))
}

/// Returns a warning if the role can't advance the sequence. `row` is the result of
/// [`SERVER_QUERY`].
fn sequence_warning(row: &SimpleQueryRow) -> Option<Finding> {
    if row.get("can_advance") != Some("f") {
        return None;
    }

    Some(Finding::new(
        Severity::Warning,
        "this role can't advance the fencing tokens, so they can repeat after a failover or restore",
        "have the schema's owner run the output of `leasehold schema --grant ROLE` again",
    ))
}

/// Checks that the server has the declared standbys, and creates the schema if it is missing. On a
/// read-only connection, only the layout is checked.
pub(crate) async fn ensure_layout(
    connection: &Connection,
    deadline: Instant,
) -> Result<Durability, BackendError> {
    const WHAT: &str = "checking the server";
    let config = connection.destination.dialer.config();
    let endpoint = connection.destination.dialer.endpoint();
    let writes = !connection.destination.is_read_only;

    let call = Call::repeatable(WHAT, SERVER_QUERY.to_owned());
    let server = connection.run_until(deadline, &call).await?.pop().ok_or_else(|| corrupt(WHAT))?;

    let has_synchronous_standby = server.get(STANDBY_NAMES_COLUMN) != Some("");
    if writes && config.has_synchronous_replicas() && !has_synchronous_standby {
        let problem = format!(
            "PostgreSQL at {endpoint} has no synchronous standby: synchronous_standby_names is empty"
        );
        return Err(invalid_config(problem));
    }
    let durability = Durability {
        has_synchronous_standby,
        crash_warning: crash_warning(&server),
        sequence_warning: sequence_warning(&server),
    };

    let has_layout = server.get(HAS_LAYOUT_COLUMN) == Some("t");
    if !has_layout {
        create_schema(connection, deadline, server.get(PUBLICATION_COLUMN)).await?;
    }

    check_version(connection, deadline).await?;
    Ok(durability)
}

/// Creates the schema, if this is allowed and no `publication` would include the new tables.
async fn create_schema(
    connection: &Connection,
    deadline: Instant,
    publication: Option<&str>,
) -> Result<(), BackendError> {
    let destination = &connection.destination;
    let endpoint = destination.dialer.endpoint();
    let missing = |reason: &str, remedy: &str| {
        invalid_config(format!("PostgreSQL at {endpoint} has no leasehold tables{reason}"))
            .with_remedy(BackendErrorKind::InvalidConfig, remedy)
    };

    if destination.is_read_only || !destination.dialer.config().creates_schema() {
        return Err(missing(
            "",
            "check the database name, or have its owner run the output of `leasehold schema --grant ROLE`",
        ));
    }
    if let Some(publication) = publication {
        return Err(missing(
            &format!(", and creating them would stall the subscribers to publication {publication}"),
            "run the output of `leasehold schema` on the subscribers, then in this database, \
             and then refresh the subscriptions",
        ));
    }

    let remedy = "have the database's owner run the output of `leasehold schema --grant ROLE`";
    let call = Call::repeatable("creating the schema", schema::creation_sql());
    let created = connection.run_until(deadline, &call).await;
    created.map_err(|error| error.with_remedy(BackendErrorKind::PermissionDenied, remedy))?;
    Ok(())
}

/// Checks the layout version. If none is stored yet, stores it unless the connection is read-only.
async fn check_version(connection: &Connection, deadline: Instant) -> Result<(), BackendError> {
    let query = schema::owner_check_sql() + "SELECT version FROM leasehold.layout";
    let mut versions =
        connection.run_until(deadline, &Call::repeatable("checking the layout", query)).await?;

    if versions.is_empty() {
        if connection.destination.is_read_only {
            return Ok(());
        }

        let insert = "INSERT INTO leasehold.layout DEFAULT VALUES RETURNING version";
        let call = Call::repeatable("completing the layout", insert.to_owned());
        versions = connection.run_until(deadline, &call).await?;
    }

    let version = versions.first().and_then(|row| row.get(0)).unwrap_or("none");
    if version == VERSION {
        return Ok(());
    }

    let endpoint = connection.destination.dialer.endpoint();
    let message =
        format!("PostgreSQL at {endpoint} has layout version {version}, but this client requires {VERSION}");
    let remedy = "use the same version of leasehold in all processes that share this database";
    Err(BackendError::new(BackendErrorKind::Unsupported, message)
        .with_remedy(BackendErrorKind::Unsupported, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_schema_creation_sql_uses_the_current_format_version() {
        assert!(schema::creation_sql().contains(&format!("NOT NULL DEFAULT {VERSION},")));
    }
}
