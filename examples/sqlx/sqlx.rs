//! Makes PostgreSQL reject a transaction from a holder that has lost its lock.
//!
//! Install the fence with `leasehold schema --fence-only | psql "$DATABASE_URL"`, then run
//! `cargo run --example sqlx`. By default, the lock is kept in the same database. To keep it in
//! etcd instead, add `--features etcd -- etcd://127.0.0.1:2379`.

use std::env;
use std::error::Error;

use leasehold::FencingToken;
use leasehold::fencing::StaleToken;
use sqlx::{PgPool, query, query_scalar};

const NAME: &str = "invoices";

/// Rejects writes made outside a fenced transaction. `OR REPLACE` needs PostgreSQL 14.
const TRIGGER: &str = "CREATE OR REPLACE TRIGGER fenced BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE
    ON invoices FOR EACH STATEMENT EXECUTE FUNCTION leasehold.require_fence('invoices')";

async fn claim(pool: &PgPool, token: FencingToken) -> sqlx::Result<()> {
    query("CALL leasehold.claim($1, $2)").bind(NAME).bind(token.to_string()).execute(pool).await.map(drop)
}

async fn add_invoice(pool: &PgPool, token: FencingToken) -> sqlx::Result<i32> {
    let mut tx = pool.begin().await?;
    query("SELECT leasehold.fence($1, $2)").bind(NAME).bind(token.to_string()).execute(&mut *tx).await?;

    let last: i32 = query_scalar("SELECT coalesce(max(number), 0) FROM invoices").fetch_one(&mut *tx).await?;
    query("INSERT INTO invoices VALUES ($1)").bind(last + 1).execute(&mut *tx).await?;

    tx.commit().await?;
    Ok(last + 1)
}

fn stale_token(error: &sqlx::Error) -> Option<StaleToken> {
    let reply = error.as_database_error()?;
    StaleToken::from_sql_error(&reply.code()?, reply.message())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let database = env::var("DATABASE_URL").map_err(|_| "set DATABASE_URL")?;
    let pool = PgPool::connect(&database).await?;
    query("CREATE TABLE IF NOT EXISTS invoices (number int)").execute(&pool).await?;
    query(TRIGGER).execute(&pool).await?;
    let coordinator = leasehold::connect(&env::args().nth(1).unwrap_or(database)).await?;

    let old = coordinator.mutex(NAME).lock().await?;
    let old_token = old.fencing_token();
    claim(&pool, old_token).await?;
    let number = add_invoice(&pool, old_token).await?;
    println!("the first holder adds invoice {number}");

    // Give up the lock, as if the holder had been paused for longer than the TTL.
    old.release().await?;

    let new = coordinator.mutex(NAME).lock().await?;
    claim(&pool, new.fencing_token()).await?;
    let error = add_invoice(&pool, old_token).await.expect_err("the old token is stale");
    println!("the first holder is rejected: {}", stale_token(&error).ok_or(error)?);

    let number = add_invoice(&pool, new.fencing_token()).await?;
    println!("the second holder adds invoice {number}");
    Ok(new.release().await?)
}
