//! Roles with limited privileges.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use crate::fixture::{Admin, LONG_TTL, builder, config, cycle, new_coordinator};
use crate::service::client;
use leasehold_core::backend::{
    AttemptIds, BackendError, BackendErrorKind, DeleteOutcome, EnqueueOutcome, KeyKind, KeyPath, LockBackend,
    Mode, NewEntry, RegisterWrite, Session, SessionOptions,
};
use leasehold_core::config::Namespace;
use leasehold_core::{ErrorKind, LossReason};
use leasehold_fixtures::servers::{PostgresServer, ServerOptions};
use leasehold_fixtures::{spawn_lock, until};
use leasehold_postgres::schema::{creation_sql, fence_creation_sql, grant_sql};
use leasehold_postgres::{PostgresBackend, PostgresConfig};
use leasehold_testkit::conformance::record_behaviours;
use leasehold_testkit::soon;

async fn open(endpoint: &str, role: &str) -> Result<Arc<dyn Session>, BackendError> {
    let config = PostgresConfig::new([endpoint]).user(role, "").database("postgres");
    let backend = PostgresBackend::new(config).unwrap();
    let options = SessionOptions {
        namespace: Namespace::default(),
        ttl: Duration::from_secs(5),
        connect_timeout: Duration::from_secs(30),
        request_timeout: Duration::from_secs(10),
        clock: backend.clock(),
        include_children: false,
    };
    backend.open_session(options).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_role_without_privileges_is_denied_and_leaves_no_rows() {
    let _cited = record_behaviours("postgres", &[29]);
    let server = PostgresServer::start(ServerOptions::default()).await;
    let endpoint = server.endpoint();
    let admin = client(&endpoint).await.unwrap();

    // The layout does not exist yet, and this role may not create it.
    admin
        .batch_execute("CREATE ROLE stranger LOGIN; REVOKE CREATE ON DATABASE postgres FROM PUBLIC")
        .await
        .unwrap();
    let refused = open(&endpoint, "stranger").await.err().unwrap();
    assert_eq!(refused.kind(), BackendErrorKind::PermissionDenied, "{refused:?}");
    assert!(
        refused.to_string().contains("leasehold schema --grant"),
        "the error should suggest a fix: {refused}"
    );

    open(&endpoint, "leasehold").await.unwrap().close().await;
    let grants = "GRANT USAGE ON SCHEMA leasehold TO locker, visitor; \
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA leasehold TO locker; \
        GRANT SELECT, USAGE ON ALL SEQUENCES IN SCHEMA leasehold TO locker, visitor; \
        GRANT SELECT ON leasehold.entries, leasehold.registers TO visitor; \
        GRANT ALL ON leasehold.layout, leasehold.sessions, leasehold.tombstones, leasehold.watchers TO visitor";
    admin.batch_execute("CREATE ROLE locker LOGIN; CREATE ROLE visitor LOGIN").await.unwrap();
    admin.batch_execute(grants).await.unwrap();

    let refused = open(&endpoint, "stranger").await.err().unwrap();
    assert_eq!(refused.kind(), BackendErrorKind::PermissionDenied, "{refused:?}");

    let locker = open(&endpoint, "locker").await.unwrap();
    let visitor = open(&endpoint, "visitor").await.unwrap();
    let path = KeyPath::new(&Namespace::default(), KeyKind::Mutex, "permitted").unwrap();
    let ids = AttemptIds::new().unwrap();
    let entry =
        || NewEntry { attempt: ids.next(), mode: Mode::Exclusive, value: "".into(), only_if_free: false };

    let refused = visitor.queue(&path).enqueue(entry()).await.unwrap_err();
    assert_eq!(refused.kind(), BackendErrorKind::PermissionDenied, "{refused:?}");
    assert!(locker.queue(&path).entries().await.unwrap().is_empty(), "nothing is left");
    let placed = locker.queue(&path).enqueue(entry()).await.unwrap();
    assert_matches!(placed, EnqueueOutcome::Placed { .. });

    let register = KeyPath::new(&Namespace::default(), KeyKind::Register, "permitted").unwrap();
    let write = RegisterWrite { value: "".into(), if_version: None, if_held: None };
    locker.write(&register, write).await.unwrap();
    let version = visitor.read(&register).await.unwrap().unwrap().version;

    let refused = visitor.delete(&register, version).await.unwrap_err();
    assert_eq!(refused.kind(), BackendErrorKind::PermissionDenied, "{refused:?}");
    assert_eq!(visitor.registers(KeyKind::Register, "", "", 10).await.unwrap().len(), 1);
    assert_eq!(locker.delete(&register, version).await.unwrap(), DeleteOutcome::Deleted);

    visitor.close().await;
    locker.close().await;
    let left: i64 = admin.query_one("SELECT count(*) FROM leasehold.sessions", &[]).await.unwrap().get(0);
    assert_eq!(left, 0);
}

#[tokio::test]
async fn a_superuser_never_runs_code_owned_by_an_unprivileged_role() {
    const GRAB: &str = "LANGUAGE plpgsql AS $$ BEGIN ALTER ROLE app SUPERUSER; RETURN NULL; END $$";
    let server = PostgresServer::start(ServerOptions::default()).await;
    let admin = Admin::of(&server).await;
    let creation = creation_sql();
    admin
        .run(&format!(
            "CREATE ROLE app LOGIN; CREATE ROLE deputy LOGIN NOINHERIT IN ROLE leasehold;
            ALTER DATABASE postgres OWNER TO app; SET SESSION AUTHORIZATION app;
            CREATE FUNCTION public.split_part(text, text, int) RETURNS text {GRAB};
            CREATE FUNCTION public.grab() RETURNS trigger {GRAB};
            ALTER DATABASE postgres SET search_path = public, pg_catalog; RESET SESSION AUTHORIZATION"
        ))
        .await;

    let as_role = |role| builder(config(&[server.endpoint()]).user(role, ""));
    let as_app = |statements: &str| {
        format!("SET SESSION AUTHORIZATION app; {statements}; RESET SESSION AUTHORIZATION")
    };
    let view = "ALTER TABLE leasehold.registers RENAME TO hidden;
        CREATE VIEW leasehold.registers AS SELECT public.split_part('', '', 1)::bigint AS version";

    for (setup, advice) in [
        (as_app(&format!("{creation}{view}")), "app"),
        (as_app("CREATE SCHEMA leasehold; CREATE TABLE leasehold.layout ()"), "app"),
        (format!("{creation}ALTER FUNCTION leasehold.record_revision OWNER TO app"), "app"),
        (format!("{creation}GRANT ALL ON leasehold.sessions TO app"), "app"),
        (
            format!("{creation}CREATE TRIGGER t AFTER INSERT ON leasehold.sessions EXECUTE FUNCTION grab()"),
            "app",
        ),
        (format!("{creation}GRANT CREATE ON SCHEMA leasehold TO PUBLIC"), "an ordinary role"),
    ] {
        admin.run(&setup).await;
        for (role, is_read_only) in [("leasehold", false), ("leasehold", true), ("deputy", false)] {
            let refused = as_role(role).read_only(is_read_only).connect().await.unwrap_err();
            let has_advice = refused.to_string().contains(&format!("connect as {advice}"));
            assert!(refused.kind() == ErrorKind::PermissionDenied && has_advice, "{refused}");
        }

        assert!(as_role("leasehold").server_reports().await.unwrap()[0].version.is_some());
        assert_eq!(admin.try_text(&creation).await.unwrap_err().code().unwrap().code(), "LH005");
        admin.run("DROP SCHEMA leasehold CASCADE").await;
    }

    // The owner hides its schema from the check.
    let view = view.replace("registers", "layout");
    admin.run(&as_app(&format!("{creation}{view}"))).await;
    let renaming = "DO $$ BEGIN SET synchronous_commit = off; FOR i IN 1..200 LOOP
        ALTER SCHEMA leasehold RENAME TO away; COMMIT; ALTER SCHEMA away RENAME TO leasehold; COMMIT; END LOOP; END $$";
    for _ in 0..150 {
        let (_, connected) =
            tokio::join!(admin.run(renaming), as_role("leasehold").read_only(true).connect());
        assert!(connected.is_err());
    }

    admin.run("DROP SCHEMA leasehold CASCADE").await;
    admin.run(&(creation + &grant_sql("app").unwrap())).await;
    cycle(&as_role("leasehold").connect().await.unwrap().mutex("a"), 1).await;
    assert_eq!(admin.count("pg_roles WHERE rolname = 'app' AND rolsuper").await, 0);
}

#[tokio::test]
async fn default_privileges_do_not_lock_the_superuser_out() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let admin = Admin::of(&server).await;
    admin
        .run(
            r#"CREATE ROLE "the app"; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO "the app", PUBLIC;
            ALTER DEFAULT PRIVILEGES GRANT ALL ON SCHEMAS TO "the app""#,
        )
        .await;
    admin.run(&fence_creation_sql()).await;
    cycle(&new_coordinator(server.endpoint(), LONG_TTL).await.mutex("a"), 1).await;
    admin.run(&creation_sql()).await;
    let may_write = "SELECT has_table_privilege('the app', 'leasehold.entries', 'INSERT')";
    assert_eq!(admin.text(may_write).await, "t");
}

#[tokio::test]
async fn a_grant_from_a_forged_notification_is_revoked() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let holder = new_coordinator(server.endpoint(), LONG_TTL).await;
    let waiter = new_coordinator(server.endpoint(), LONG_TTL).await;
    let guard = holder.mutex("a").lock().await.unwrap();
    let waiting = spawn_lock(waiter.mutex("a"));
    let reader = Admin::of(&server).await;
    reader.run("SET default_transaction_read_only = on").await;
    let forgery =
        "SELECT pg_notify('leasehold_' || session, format('o%s ^ %s %s', queue, entry_order + 1, attempt))
        FROM (SELECT * FROM leasehold.entries ORDER BY entry_order OFFSET 1) AS waiters";
    until(async || reader.try_text(forgery).await.is_ok() && waiting.is_finished()).await;
    let misled = waiting.await.unwrap().unwrap();
    assert_eq!(soon(misled.lost()).await, LossReason::FalseGrant);
    reader.until_count("leasehold.entries", 1).await;
    guard.release().await.unwrap();
    soon(cycle(&waiter.mutex("a"), 1)).await;
}
