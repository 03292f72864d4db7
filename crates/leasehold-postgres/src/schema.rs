//! The SQL of the schema `leasehold`, for teams that run migrations.
//!
//! The schema has two independent parts. The *layout* stores the locks of this backend. The
//! [*fence*](leasehold_core::fencing#in-postgresql) rejects stale tokens of any service. The
//! command `leasehold schema` prints the same SQL.
//!
//! ```
//! use leasehold_postgres::schema;
//!
//! let migration = schema::creation_sql() + &schema::grant_sql("app")?;
//! assert!(migration.contains(r#"GRANT USAGE ON SCHEMA leasehold TO "app";"#));
//! # Ok::<(), leasehold_core::backend::BackendError>(())
//! ```
//!
//! # Implementation
//!
//! Many sessions can run the creation at once, at any isolation level:
//!
//! 1. The creation is a single statement, and so is atomic.
//! 2. An advisory lock lets the sessions take turns until their commits.
//! 3. After the wait, a session looks for each part through the catalog cache, because the
//!    transaction's snapshot can be older than the wait. Locking a catalog refreshes this cache.
//! 4. Default privileges can let other roles put code into the new objects, which would lock
//!    superusers out. So the statement revokes such rights, only on its own new objects.

use leasehold_core::backend::{BackendError, BackendErrorKind};

/// A file of SQL, and the table that shows its presence.
struct Part {
    table: &'static str,
    sql: &'static str,
}

const LAYOUT: Part = Part { table: "leasehold.layout", sql: include_str!("layout.sql") };
const FENCE: Part = Part { table: "leasehold.fences", sql: include_str!("fence.sql") };

/// A block of PL/pgSQL, which needs a safe search path.
const OWNER_CHECK: &str = include_str!("owner_check.sql");

/// Returns a statement that fails if a superuser could run a lesser role's code in the schema.
pub(crate) fn owner_check_sql() -> String {
    format!("DO $check$\n{OWNER_CHECK}$check$;")
}

/// PostgreSQL truncates a longer name, and could then grant the rights to a different role.
const MAX_ROLE_BYTES: usize = 63;

/// Returns a statement that creates the missing parts of the schema: the layout and the fence.
///
/// The statement changes no existing part, and also works inside a transaction. The role needs
/// `CREATE` on the schema `leasehold`, or on the database if the schema is missing. For a
/// superuser, the statement fails if a lesser role can change the schema.
pub fn creation_sql() -> String {
    create(&[LAYOUT, FENCE])
}

/// Returns a statement like [`creation_sql`], but for the fence alone.
///
/// ```
/// # async fn example(client: tokio_postgres::Client) -> Result<(), tokio_postgres::Error> {
/// client.batch_execute(&leasehold_postgres::schema::fence_creation_sql()).await?;
/// # Ok(()) }
/// ```
pub fn fence_creation_sql() -> String {
    create(&[FENCE])
}

/// Returns the statements that let `role` use the locks and the fence. The name is case-sensitive.
///
/// # Errors
/// `InvalidConfig` if `role` is empty, has more than 63 bytes, or contains a control character.
pub fn grant_sql(role: impl AsRef<str>) -> Result<String, BackendError> {
    let role = role.as_ref();
    let tables = "SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA leasehold";
    grant(role, &[tables, "USAGE, SELECT ON ALL SEQUENCES IN SCHEMA leasehold"])
}

/// Returns the statements that let `role` use the fence alone. The name is case-sensitive.
///
/// # Errors
/// As for [`grant_sql`].
pub fn fence_grant_sql(role: impl AsRef<str>) -> Result<String, BackendError> {
    grant(role.as_ref(), &["SELECT, INSERT, UPDATE ON leasehold.fences"])
}

fn create(parts: &[Part]) -> String {
    let parts = parts.iter().map(|Part { table, sql }| {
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

fn grant(role: &str, rights: &[&str]) -> Result<String, BackendError> {
    if role.is_empty() || role.len() > MAX_ROLE_BYTES || role.contains(char::is_control) {
        let message = format!(
            "{role:?} is not a valid role; use 1 to {MAX_ROLE_BYTES} bytes without control characters"
        );
        return Err(BackendError::new(BackendErrorKind::InvalidConfig, message));
    }

    let role = role.replace('"', "\"\"");
    // A database may have revoked the default right to execute functions.
    let common = ["USAGE ON SCHEMA leasehold", "EXECUTE ON ALL ROUTINES IN SCHEMA leasehold"];
    Ok(common.iter().chain(rights).map(|right| format!("GRANT {right} TO \"{role}\";\n")).collect())
}
