//! PostgreSQL's advisory lock, through prepared statements. It has no token and no TTL.

use crate::Failure;
use crate::services::postgres::Statements;

pub(super) async fn connect(endpoint: &str) -> Result<Statements, Failure> {
    Statements::prepare(endpoint, "SELECT pg_advisory_lock($1)", "SELECT pg_advisory_unlock($1)").await
}
