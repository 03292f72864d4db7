//! PostgreSQL's sample is a plain dump, which includes the functions of the layout and the fence.

use std::fs;
use std::path::Path;

use leasehold_core::FencingToken;
use leasehold_fixtures::servers::{PostgresServer, ServerOptions};
use leasehold_postgres::PostgresScheme;
use leasehold_stored_data::contents::{MUTEX, SHARED_FENCE, written_at};
use leasehold_stored_data::{Client, backend_at, check_records, check_tokens, recorded_token, sample_dirs};
use tokio_postgres::NoTls;

use crate::schema::assert_same_schema;

/// Describes everything in the `leasehold` schema, with one row per definition.
const DEFINITIONS: &str = "
    WITH relations AS (SELECT * FROM pg_class WHERE relnamespace = 'leasehold'::regnamespace)
    SELECT pg_get_functiondef(oid) FROM pg_proc WHERE pronamespace = 'leasehold'::regnamespace
    UNION ALL SELECT concat_ws(' ', relname, relkind, relpersistence, reloptions, pg_get_indexdef(oid),
            pg_get_viewdef(oid))
        FROM relations
    UNION ALL SELECT concat_ws(' ', relname, attnum, attname, format_type(atttypid, atttypmod), attnotnull,
            attcollation::regcollation, pg_get_expr(adbin, adrelid))
        FROM relations JOIN pg_attribute ON attrelid = relations.oid AND attnum > 0
        LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    UNION ALL SELECT concat_ws(' ', conname, pg_get_constraintdef(oid))
        FROM pg_constraint WHERE connamespace = 'leasehold'::regnamespace
    UNION ALL SELECT pg_get_triggerdef(pg_trigger.oid)
        FROM relations JOIN pg_trigger ON tgrelid = relations.oid
    UNION ALL SELECT concat_ws(' ', relname, seqtypid::regtype, seqincrement, seqmin, seqmax, seqcache,
            seqcycle)
        FROM relations JOIN pg_sequence ON seqrelid = relations.oid";

/// The error codes for a stale token and for a write outside a fenced transaction.
const STALE: &str = "LH001";
const UNFENCED: &str = "LH004";

async fn connect(server: &PostgresServer) -> tokio_postgres::Client {
    let url = format!("postgres://leasehold@{}/postgres", server.endpoint());
    let (client, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

async fn restore(sample: &Path) -> PostgresServer {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let dump = fs::read_to_string(sample.join("dump.sql")).unwrap();
    connect(&server).await.batch_execute(&dump).await.unwrap();
    server
}

/// Returns the schema's definitions after leasehold has connected.
async fn schema_in(server: &PostgresServer) -> Vec<String> {
    let backend = backend_at(PostgresScheme, &server.url("unused"));
    Client::connect(&backend, written_at()).await.close().await;

    let rows = connect(server).await.query(DEFINITIONS, &[]).await.unwrap();
    rows.iter().map(|row| row.get(0)).collect()
}

async fn check_fences(server: &PostgresServer, recorded: FencingToken, new: FencingToken) {
    let client = connect(server).await;
    let run = async |sql: String| {
        let outcome = client.batch_execute(&sql).await;
        outcome.map_err(|error| error.code().unwrap().code().to_owned())
    };
    let fence = |name: &str, token: FencingToken| format!("SELECT leasehold.fence('{name}', '{token}');");
    let insert = "INSERT INTO public.reports VALUES ('another')";
    let stale = FencingToken::new(recorded.epoch(), recorded.order() - 1, 0);

    assert_eq!(run(fence(MUTEX, stale)).await, Err(STALE.into()));
    assert_eq!(run(fence(SHARED_FENCE, stale)).await, Err(STALE.into()));
    assert_eq!(run(insert.into()).await, Err(UNFENCED.into()));
    assert_eq!(run(fence(MUTEX, recorded) + insert).await, Ok(()));

    assert_eq!(run(fence(MUTEX, new) + insert).await, Ok(()));
    assert_eq!(run(fence(MUTEX, recorded)).await, Err(STALE.into()));
}

#[tokio::test]
async fn samples_open() {
    for sample in sample_dirs("postgres") {
        let server = restore(&sample).await;
        let backend = backend_at(PostgresScheme, &server.url("unused"));

        let new_token = check_tokens(&backend).await;
        check_fences(&server, recorded_token(&backend).await, new_token).await;
        check_records(&backend).await;
    }
}

#[tokio::test]
async fn existing_and_new_databases_have_the_same_layout_and_fence() {
    let new = schema_in(&PostgresServer::start(ServerOptions::default()).await).await;

    for sample in sample_dirs("postgres") {
        assert_same_schema(&schema_in(&restore(&sample).await).await, &new);
    }
}
