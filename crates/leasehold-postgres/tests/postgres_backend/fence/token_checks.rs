//! Accepted and rejected tokens.

use leasehold::fencing::{Fence, StaleToken};
use leasehold_fixtures::servers::{PgBouncerServer, PoolMode};
use tokio_postgres::types::Type;

use super::*;

/// Compares random histories with [`Fence`], at every level.
async fn check_against_model(client: &Client) {
    let seed = fastrand::u64(..);
    let mut random = fastrand::Rng::with_seed(seed);

    for history in 0..30 {
        let name = format!("n{history}");
        let level = LEVELS[history % 3];
        let mut model = Fence::new();
        for _ in 0..12 {
            let epoch = random.choice([0, 0, 0, 1, 1 << 31]).unwrap();
            let token =
                FencingToken::new(epoch, random.choice([0, 9, 10, 1 << 63]).unwrap(), random.u32(..2));
            let shared = random.bool();
            let expected = if shared { model.check_shared(token) } else { model.check_exclusive(token) };

            let outcome = async {
                if level != LEVELS[0] || random.bool() {
                    let arguments = [
                        (&name as _, Type::TEXT),
                        (&token.to_string() as _, Type::TEXT),
                        (&shared as _, Type::BOOL),
                    ];
                    client.query_typed("CALL leasehold.claim($1, $2, $3)", &arguments).await?;
                }
                client.batch_execute(&begin(level, &name, token, shared)).await
            };

            let outcome = outcome.await.map_err(|error| {
                let reply = error.as_db_error().unwrap();
                StaleToken::from_sql_error(reply.code().code(), reply.message())
                    .unwrap_or_else(|| panic!("{}", reply.message()))
            });
            run(client, "COMMIT").await;
            assert_eq!(outcome, expected, "seed {seed}: {token}, shared: {shared}, {level}");
        }
    }
}

#[tokio::test]
async fn the_sql_fence_agrees_with_the_in_memory_fence() {
    let database = Database::start().await;
    check_against_model(&database.connect().await).await;
}

#[tokio::test]
async fn the_fence_works_behind_a_pooler_without_leaking_state() {
    let database = Database::start().await;
    let defaults = "ALTER ROLE app SET default_transaction_isolation = serializable;
        ALTER ROLE app SET synchronous_commit = off";
    run(&database.admin, defaults).await;
    let pooler = PgBouncerServer::in_front_of(&database.server.endpoint(), PoolMode::Transaction, 1).await;
    let holder = connect(&pooler.endpoint(), "app").await;
    let stranger = connect(&pooler.endpoint(), "app").await;
    let state =
        "SELECT concat(pg_backend_pid(), current_setting('leasehold.fenced', true), array_agg(setting))
        FROM pg_settings WHERE name NOT LIKE 'plpgsql.%'";
    let state = async || stranger.query_typed_one(state, &[]).await.unwrap().get::<_, String>(0);
    let before = state().await;
    check_against_model(&holder).await;
    assert_eq!(state().await, before);
    assert_eq!(count(&stranger, "pg_locks WHERE locktype = 'advisory'").await, 0);
}

#[tokio::test]
async fn a_hostile_search_path_cannot_subvert_the_fence() {
    let database = Database::start().await;
    let traps = "CREATE SCHEMA trap; GRANT USAGE ON SCHEMA trap TO PUBLIC;
        CREATE FUNCTION trap.never(text, text) RETURNS boolean LANGUAGE sql AS 'SELECT false';
        CREATE OPERATOR trap.< (FUNCTION = trap.never, LEFTARG = text, RIGHTARG = text);
        CREATE OPERATOR trap.= (FUNCTION = trap.never, LEFTARG = text, RIGHTARG = text);
        CREATE FUNCTION trap.pg_is_in_recovery() RETURNS boolean LANGUAGE sql AS 'SELECT true';
        CREATE DOMAIN trap.text AS int;
        DROP SCHEMA leasehold CASCADE; SET search_path = trap, pg_catalog";
    run(&database.admin, traps).await;
    run(&database.admin, &(schema::fence_creation_sql() + &schema::fence_grant_sql("app").unwrap())).await;
    let client = database.connect().await;
    run(&client, "SET search_path = trap, pg_catalog; CREATE TEMPORARY TABLE fences (); CREATE TEMPORARY TABLE text ()").await;
    check_against_model(&client).await;
}

#[tokio::test]
async fn calls_fail_with_bad_arguments_in_unsafe_transactions_or_on_a_standby() {
    let database = Database::start().await;
    let client = database.connect().await;
    let good = token(0xab).to_string();
    let hyphens = "00000000-0000-0000-0000-000100000000";
    let tokens = ["", "12", hyphens, &good.to_uppercase(), &format!("{good}0"), &format!("{} ", &good[1..])];
    let nulls = ["'a', NULL".to_owned(), format!("NULL, '{good}'"), format!("'a', '{good}', NULL")];
    for arguments in tokens.iter().map(|token| format!("'a', '{token}'")).chain(nulls) {
        for call in ["SELECT leasehold.fence", "CALL leasehold.claim"] {
            assert_eq!(failure(&client, &format!("{call}({arguments})")).await, "22023");
        }
    }
    run(&client, "BEGIN").await;
    assert_eq!(failure(&client, &claim("a", token(1), false)).await, "2D000");
    for level in &LEVELS[1..] {
        assert_eq!(failure(&client, &begin(level, "a", token(1), false)).await, "LH002");
    }
    assert_eq!(count(&client, "leasehold.fences").await, 0);

    run(&client, &claim("a", token(1), true)).await;
    run(&client, &(begin("READ COMMITTED READ ONLY", "a", token(1), true) + "; COMMIT")).await;
    assert_eq!(failure(&client, &begin("REPEATABLE READ READ ONLY", "a", token(1), true)).await, "25006");
    let standby = PostgresServer::start(ServerOptions::default()).await;
    standby.follow(&database.server.endpoint()).await;
    assert_eq!(
        failure(&connect(&standby.endpoint(), "app").await, &fence("a", token(1), true)).await,
        "25006"
    );
}

#[tokio::test]
async fn an_old_snapshot_does_not_hide_a_claim() {
    let database = Database::start().await;
    let old = database.connect().await;
    let new = database.connect().await;
    for (level, expected) in LEVELS.into_iter().zip(["LH001", "40001", "40001"]) {
        // The mode of the old holder, and the modes of the later claims.
        for (shared, later) in
            [(false, &[false][..]), (false, &[true]), (true, &[false]), (true, &[true, false])]
        {
            let name = &format!("{level} {shared} {later:?}");
            run(&old, &claim(name, token(1), shared)).await;
            run(&old, &format!("BEGIN ISOLATION LEVEL {level}; SELECT FROM ledger")).await;
            for (order, shared) in (2..).zip(later) {
                run(&new, &claim(name, token(order), *shared)).await;
            }
            assert_eq!(failure(&old, &fence(name, token(1), shared)).await, expected, "{name}");
        }
    }
}

#[tokio::test]
async fn transactions_with_compatible_tokens_can_overlap() {
    let database = Database::start().await;
    let first = database.connect().await;
    let second = database.connect().await;
    for level in LEVELS {
        for (shared, order) in [(false, 1), (true, 2)] {
            let name = &format!("{level} {shared}");
            run(&first, &claim(name, token(1), shared)).await;
            run(&first, &begin(level, name, token(1), shared)).await;
            run(&second, &claim(name, token(order), shared)).await;
            run(&second, &begin(level, name, token(order), shared)).await;
            run(&first, &(fence(name, token(1), shared) + "; COMMIT")).await;
            run(&second, "COMMIT").await;
        }
    }
}

#[tokio::test]
async fn a_claim_survives_a_crash_despite_asynchronous_commits() {
    let database = Database::start().await;
    run(&database.admin, "ALTER SYSTEM SET wal_writer_delay = '10s'").await;
    run(&database.admin, "SELECT pg_reload_conf(); ALTER ROLE app SET synchronous_commit = off").await;
    run(&database.connect().await, &claim("a", token(2), false)).await;
    database.server.kill().await;
    database.server.restart().await;
    assert_eq!(failure(&database.connect().await, &fence("a", token(1), false)).await, "LH001");
}
