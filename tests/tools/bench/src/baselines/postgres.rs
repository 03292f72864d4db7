//! A prepared `INSERT` and `DELETE`, each with its own durable commit.

use crate::Failure;
use crate::services::postgres::Statements;

pub(crate) const TABLE: &str = "CREATE TABLE floor (id bigint PRIMARY KEY)";

pub(crate) async fn connect(endpoint: &str) -> Result<Statements, Failure> {
    Statements::prepare(endpoint, "INSERT INTO floor VALUES ($1)", "DELETE FROM floor WHERE id = $1").await
}
