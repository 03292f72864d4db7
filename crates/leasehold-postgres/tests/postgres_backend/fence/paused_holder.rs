//! A holder that stays inside its transaction.

use bytes::Bytes;
use leasehold_fixtures::servers::{PgBouncerServer, PoolMode};
use leasehold_testkit::soon;

use super::*;

const WRITE: &str = "; INSERT INTO ledger VALUES ('old')";

async fn check_paused_holders_are_terminated(database: &Database, endpoint: &str) {
    let new = connect(endpoint, "app").await;
    for (level, pause) in LEVELS.into_iter().zip(["idle", "long statement", "COPY"]) {
        let old = connect(endpoint, "app").await;
        run(&old, &claim(pause, token(1), false)).await;
        run(&old, &(begin(level, pause, token(1), false) + WRITE)).await;

        let mut copy = None;
        let mut statement = None;
        match pause {
            "COPY" => copy = Some(old.copy_in::<_, Bytes>("COPY ledger FROM STDIN").await.unwrap()),
            "long statement" => {
                statement = Some(old.simple_query_raw("SELECT pg_sleep(3600)").await.unwrap());
                until(async || {
                    count(&database.admin, "pg_stat_activity WHERE wait_event = 'PgSleep'").await == 1
                })
                .await;
            }
            _ => {}
        }

        soon(run(&new, &claim(pause, token(2), false))).await;
        drop((copy, statement));
        assert!(old.batch_execute("COMMIT").await.is_err(), "{pause}");
        assert_eq!(count(&new, "ledger").await, 0, "{pause}");
    }
}

#[tokio::test]
async fn a_claim_terminates_a_paused_holder() {
    let database = Database::start().await;
    check_paused_holders_are_terminated(&database, &database.server.endpoint()).await;
}

#[tokio::test]
async fn a_claim_terminates_a_paused_holder_behind_a_pooler() {
    let database = Database::start().await;
    let pooler = PgBouncerServer::in_front_of(&database.server.endpoint(), PoolMode::Transaction, 5).await;
    check_paused_holders_are_terminated(&database, &pooler.endpoint()).await;
}

#[tokio::test]
async fn a_newer_token_aborts_an_older_transaction_with_or_without_a_claim() {
    let database = Database::start().await;
    // The words of these tokens have different signs.
    let older = FencingToken::new(0, (1 << 31) + 5, 0);
    let newer = token(1 << 32);

    for (has_claimed, old_shared, new_shared) in [
        (true, true, false),
        (true, false, true),
        (false, false, false),
        (false, true, false),
        (false, false, true),
    ] {
        let name = &format!("{has_claimed} {old_shared} {new_shared}");
        let old = database.connect().await;
        let new = database.connect().await;
        if has_claimed {
            run(&old, &claim(name, older, old_shared)).await;
        }
        run(&old, &begin(LEVELS[0], name, older, old_shared)).await;

        soon(run(&new, &fence(name, newer, new_shared))).await;
        assert!(old.batch_execute("COMMIT").await.is_err(), "{name}");
    }
}

#[tokio::test]
async fn a_valid_holder_is_never_terminated() {
    let database = Database::start().await;
    let first = database.connect().await;
    let second = database.connect().await;

    for (name, inside, waiting, expected) in [
        ("an older token", (token(3), false), (token(2), false), Err("LH001")),
        ("an older epoch", (FencingToken::new(1, 1, 0), false), (token(1 << 40), false), Err("LH001")),
        ("the same token", (token(2), false), (token(2), false), Ok(())),
        ("a newer reader", (token(2), true), (token(3), true), Ok(())),
        ("a downgrade", (token(2), false), (token(2), true), Ok(())),
    ] {
        if name == "a downgrade" {
            run(&first, &claim(name, inside.0, inside.1)).await;
        }
        run(&first, &(begin(LEVELS[0], name, inside.0, inside.1) + WRITE)).await;

        let commit = async {
            database.until_gate_waits(2).await;
            run(&first, "COMMIT").await;
        };
        let claim = claim(name, waiting.0, waiting.1);
        let (claimed, ()) = tokio::join!(second.batch_execute(&claim), commit);
        assert_eq!(claimed.as_ref().map_err(sqlstate).copied(), expected, "{name}");
    }

    assert_eq!(count(&second, "ledger").await, 5);
}

#[tokio::test]
async fn a_missing_terminate_permission_is_reported_with_a_working_fix() {
    let database = Database::start().await;
    let old = database.connect().await;
    let new = connect(&database.server.endpoint(), "colleague").await;
    run(&old, &(begin(LEVELS[0], "a", token(1), false) + WRITE)).await;
    let error = soon(new.batch_execute(&claim("a", token(2), false))).await.unwrap_err();
    let reply = error.as_db_error().unwrap();
    assert_eq!(sqlstate(&error), "LH003");
    assert!(
        reply.message().contains("'a' is still in a transaction, and the role colleague may not"),
        "{reply}"
    );

    let hint = reply.hint().unwrap();
    run(&database.admin, hint[hint.find("GRANT").unwrap()..].trim_end_matches('.')).await;
    soon(run(&new, &claim("a", token(2), false))).await;
    assert!(old.batch_execute("COMMIT").await.is_err());
}

#[tokio::test]
async fn a_claim_blocked_by_a_prepared_transaction_fails() {
    let database = Database::start_with(ServerOptions::default().arg("--max_prepared_transactions=1")).await;
    let client = database.connect().await;
    run(&client, &(begin(LEVELS[0], "a", token(1), false) + WRITE + "; PREPARE TRANSACTION 'old'")).await;
    assert_eq!(soon(failure(&client, &claim("a", token(2), false))).await, "LH003");
    run(&client, "ROLLBACK PREPARED 'old'").await;
    run(&client, &claim("a", token(2), false)).await;
}
