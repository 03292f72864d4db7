//! SQL for creating the `leasehold` schema from your own migrations.
//!
//! The schema has two independent parts. The *layout* stores this backend's locks. The
//! [*fence*](leasehold_core::fencing#in-postgresql) protects your own data by rejecting stale
//! fencing tokens, no matter which service issued them. You can also get the SQL by running
//! `leasehold schema`.
//!
//! ```
//! use leasehold_postgres::schema;
//!
//! let migration = schema::creation_sql() + &schema::grant_sql("app")?;
//! assert!(migration.contains(r#"GRANT USAGE ON SCHEMA leasehold TO "app";"#));
//! # Ok::<(), leasehold_core::backend::BackendError>(())
//! ```
//!
//! # Managing locks with SQL
//!
//! Prefer `leasehold who` and `leasehold force-release`, which can ask the holder to stop first.
//! Without the CLI, this query lists each queue in order:
//!
//! ```sql
//! SELECT queue, attempt, mode, session, expires_at
//! FROM leasehold.entries JOIN leasehold.sessions ON id = session ORDER BY queue, entry_order;
//! ```
//!
//! A plain `DELETE` doesn't notify anyone, so clients can take a TTL to notice. Instead, call these
//! functions, each in its own `READ COMMITTED` transaction:
//!
//! - `SELECT leasehold.remove_entry(queue, attempt)` removes an entry.
//! - `SELECT leasehold.close_session(id)` closes a session and removes a batch of its rows. Call it
//!   again whenever it returns true.
//! - `SELECT leasehold.sweep()` does the same for an expired session. Live sessions call it
//!   automatically.
//!
//! # Implementation
//!
//! Many sessions can safely create the schema concurrently, at any isolation level:
//!
//! 1. The schema is created atomically, by a single statement.
//! 2. Sessions are serialised by an advisory lock, which each one holds until it commits.
//! 3. Once it has the advisory lock, a session checks which parts of the schema already exist. It
//!    uses PostgreSQL's catalog cache for this, because its transaction snapshot may be too old to
//!    include parts created while it was waiting. The session refreshes the cache by locking a
//!    system catalog.
//! 4. Default privileges can allow other roles to attach code to the new objects. For safety,
//!    leasehold would then refuse to use the schema as a superuser. To prevent this, the statement
//!    revokes those privileges, but only on the objects it has just created.

use leasehold_core::backend::{BackendError, BackendErrorKind, quoted};

/// An SQL file, and the table whose existence shows that the file has been applied.
struct SchemaPart {
    table: &'static str,
    sql: &'static str,
}

const LAYOUT: SchemaPart = SchemaPart { table: "leasehold.layout", sql: include_str!("layout.sql") };
const FENCE: SchemaPart = SchemaPart { table: "leasehold.fences", sql: include_str!("fence.sql") };

/// A block of PL/pgSQL, which needs a safe search path.
const OWNER_CHECK: &str = include_str!("owner_check.sql");

/// Returns a statement that fails if a superuser could run a less privileged role's code in the
/// schema.
pub(crate) fn owner_check_sql() -> String {
    format!("DO $check$\n{OWNER_CHECK}$check$;")
}

/// PostgreSQL truncates longer names, and could end up granting privileges to the wrong role.
const MAX_ROLE_BYTES: usize = 63;

/// Returns a statement that creates the whole schema. The schema has two parts: the *layout* stores
/// locks, and the *fence* rejects stale fencing tokens.
///
/// If either part already exists, it is left untouched. The statement can run inside a transaction.
/// The role that runs it needs `CREATE` on the `leasehold` schema, or on the database if the schema
/// doesn't exist yet. When run by a superuser, the statement fails if a less privileged role can
/// modify the schema.
pub fn creation_sql() -> String {
    create(&[LAYOUT, FENCE])
}

/// Like [`creation_sql`], but returns a statement that creates only the fence (the part of the
/// schema that rejects stale fencing tokens).
///
/// ```
/// # async fn example(client: tokio_postgres::Client) -> Result<(), tokio_postgres::Error> {
/// client.batch_execute(&leasehold_postgres::schema::fence_creation_sql()).await?;
/// # Ok(()) }
/// ```
pub fn fence_creation_sql() -> String {
    create(&[FENCE])
}

/// Returns the statements that allow `role` to use locks and check fencing tokens.
///
/// The role name is case-sensitive.
///
/// # Errors
/// Returns `InvalidConfig` if `role` is empty, is longer than 63 bytes, or contains a control
/// character.
pub fn grant_sql(role: impl AsRef<str>) -> Result<String, BackendError> {
    let role = role.as_ref();
    let tables = "SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA leasehold";
    grant(role, &[tables, "USAGE, SELECT, UPDATE ON ALL SEQUENCES IN SCHEMA leasehold"])
}

/// Returns the statements that allow `role` to check fencing tokens, without giving it access to
/// locks.
///
/// The role name is case-sensitive.
///
/// # Errors
/// Returns the same errors as [`grant_sql`].
pub fn fence_grant_sql(role: impl AsRef<str>) -> Result<String, BackendError> {
    grant(role.as_ref(), &["SELECT, INSERT, UPDATE ON leasehold.fences"])
}

fn create(parts: &[SchemaPart]) -> String {
    let parts = parts.iter().map(|SchemaPart { table, sql }| {
        format!("IF to_regclass('{table}') IS NULL THEN EXECUTE $part$\n{sql}$part$; END IF;\n\n")
    });
    let parts: String = parts.collect();

    // `CREATE SCHEMA IF NOT EXISTS` would need CREATE on the database even for an existing schema.
    format!(
        "-- Creates the missing parts of the schema leasehold.
DO $schema$
DECLARE
    callers_path pg_catalog.text := pg_catalog.current_setting('search_path');
    is_new boolean;
    old_tables pg_catalog.oid[];
    revocation pg_catalog.text;
BEGIN
SET LOCAL search_path = pg_catalog, pg_temp;
PERFORM pg_advisory_xact_lock(7235139570);
PERFORM FROM pg_namespace LIMIT 1; -- refreshes the catalog cache after the wait
is_new := to_regnamespace('leasehold') IS NULL;
IF is_new THEN CREATE SCHEMA leasehold; ELSE
{OWNER_CHECK}END IF;
old_tables := ARRAY(SELECT oid FROM pg_class WHERE relnamespace = to_regnamespace('leasehold'));

{parts}-- Default privileges must not let further roles put code into the new objects.
FOR revocation IN
    SELECT format('REVOKE %s ON %s FROM %s', privilege_type, object,
        coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC'))
    FROM (
        SELECT 'SCHEMA leasehold', nspowner, nspacl FROM pg_namespace WHERE nspname = 'leasehold' AND is_new
        UNION ALL SELECT oid::regclass::text, relowner, relacl FROM pg_class
            WHERE relnamespace = to_regnamespace('leasehold') AND oid <> ALL (old_tables)
    ) AS created (object, owner, acl), aclexplode(acl)
    WHERE grantee <> owner AND privilege_type IN ('CREATE', 'TRIGGER', 'REFERENCES')
LOOP EXECUTE revocation; END LOOP;
PERFORM set_config('search_path', callers_path, true);
END $schema$;
"
    )
}

fn grant(role: &str, privileges: &[&str]) -> Result<String, BackendError> {
    if role.is_empty() || role.len() > MAX_ROLE_BYTES || role.contains(char::is_control) {
        let message = format!(
            "{} is not a valid role; use 1 to {MAX_ROLE_BYTES} bytes without control characters",
            quoted(role)
        );
        return Err(BackendError::new(BackendErrorKind::InvalidConfig, message));
    }

    let role = role.replace('"', "\"\"");
    // A database may have revoked the default privilege to execute functions.
    let common = ["USAGE ON SCHEMA leasehold", "EXECUTE ON ALL ROUTINES IN SCHEMA leasehold"];
    Ok(common
        .iter()
        .chain(privileges)
        .map(|privilege| format!("GRANT {privilege} TO \"{role}\";\n"))
        .collect())
}
