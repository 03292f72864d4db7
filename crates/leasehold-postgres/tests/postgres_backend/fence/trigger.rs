//! The trigger that rejects unfenced writes.

use super::*;

const WRITES: [&str; 4] = [
    "INSERT INTO ledger VALUES ('a')",
    "UPDATE ledger SET entry = 'b'",
    "DELETE FROM ledger",
    "TRUNCATE ledger",
];

#[tokio::test]
async fn only_a_transaction_with_the_exclusive_token_can_write() {
    let database = Database::start().await;
    let trigger = "CREATE TRIGGER fenced BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON ledger
        FOR EACH STATEMENT EXECUTE FUNCTION leasehold.require_fence('a')";
    run(&database.admin, trigger).await;

    let client = database.connect().await;
    let fenced = fence("a", token(1), false);
    let unrelated = fence("b", token(1), false);

    for write in WRITES {
        for before in [
            "BEGIN".to_owned(),
            claim("a", token(1), false),
            fenced.clone(),
            format!("BEGIN; {unrelated}"),
            format!("BEGIN; {}", fence("a", token(1), true)),
            format!("BEGIN; SAVEPOINT s; {fenced}; ROLLBACK TO s"),
        ] {
            run(&client, &before).await;
            assert_eq!(failure(&client, write).await, "LH004", "{before}; {write}");
        }

        run(&client, &format!("BEGIN; {fenced}; {unrelated}; {write}; COMMIT")).await;
    }
}

/// Partitions inherit row-level triggers, but not statement-level ones.
#[tokio::test]
async fn a_row_level_trigger_covers_partitions_without_skipping_rows() {
    let database = Database::start().await;
    let table = "DROP TABLE ledger; CREATE TABLE ledger (entry text) PARTITION BY LIST (entry);
        CREATE TABLE part PARTITION OF ledger DEFAULT;
        CREATE TRIGGER fenced BEFORE INSERT OR UPDATE OR DELETE ON ledger
            FOR EACH ROW EXECUTE FUNCTION leasehold.require_fence('a')";
    let client = &database.admin;
    run(client, table).await;
    assert_eq!(failure(client, "INSERT INTO part VALUES ('a')").await, "LH004");
    run(client, &begin(LEVELS[0], "a", token(1), false)).await;
    for write in &WRITES[..3] {
        assert_eq!(client.execute(*write, &[]).await.unwrap(), 1, "{write}");
    }
}
