//! The schema in PostgreSQL: its creation, its grants, and the fence under `leasehold run`.

use std::process::Output;

use leasehold_fixtures::servers::{PostgresServer, RedisServer, ServerOptions};
use tokio::process::Command;

use crate::doctor_smoke_test::query;
use crate::fixture::{BINARY, output, status, text};

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/psql.sql");

fn database(server: &PostgresServer, role: &str) -> String {
    format!("postgres://{role}@{}/postgres", server.endpoint())
}

fn url(server: &PostgresServer, role: &str) -> String {
    server.url("cli").replace("//leasehold", &format!("//{role}"))
}

/// Pipes `leasehold schema` into `psql` with `options`, as the administrator.
async fn install(server: &PostgresServer, arguments: &[&str], options: &str) {
    let database = database(server, "leasehold");
    let pipe = format!(r#""$0" schema "$@" | psql -X -v ON_ERROR_STOP=1 {options} -f - {database}"#);
    let mut shell = Command::new("bash");
    shell.args(["-o", "pipefail", "-c", &pipe, BINARY]).args(arguments).env_remove("LEASEHOLD_URL");
    let ended = shell.output().await.unwrap();
    assert!(ended.status.success() && ended.stderr.is_empty(), "{arguments:?}: {ended:?}");
}

async fn run_example(url: &str, database: &str) -> Output {
    output(url, &["run", "invoices", "--", "psql", "-X", database, "-f", EXAMPLE]).await
}

fn assert_names_remedy(ended: &Output, code: i32, remedy: &str) {
    let printed = text(&ended.stdout) + &text(&ended.stderr);
    assert!(ended.status.code() == Some(code) && printed.contains(remedy), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for the regular CI checks"]
async fn schema_sql_completes_partial_installs_and_preserves_data() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let fence_alone = text(&output("", &["schema", "--fence-only"]).await.stdout);
    for before in ["SELECT", "CREATE SCHEMA leasehold", &fence_alone] {
        for options in ["", "--single-transaction"] {
            query(&server, before).await;
            install(&server, &[], options).await;
            let ended = run_example(&server.url("cli"), &database(&server, "leasehold")).await;
            assert!(ended.status.success(), "{ended:?}");
            install(&server, &[], options).await;
            install(&server, &["--fence-only"], options).await;
            assert_eq!(query(&server, "SELECT name FROM leasehold.fences").await, ["invoices"]);
            query(&server, "DROP SCHEMA leasehold CASCADE").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn suggested_grant_fixes_missing_permissions() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    query(&server, "ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC").await;
    // The schema is missing for the first role, and exists for the second role.
    for role in ["app", "latecomer"] {
        query(&server, &format!("CREATE ROLE {role} LOGIN; CREATE SCHEMA AUTHORIZATION {role}")).await;
        let url = url(&server, role);
        let database = database(&server, role);
        assert_names_remedy(&run_example(&url, &database).await, 77, "leasehold schema --grant");
        install(&server, &["--grant", role], "").await;
        let ended = run_example(&url, &database).await;
        assert!(ended.status.success(), "{ended:?}");
        assert_eq!(status(&url, &["once", role, "--", "true"]).await, Some(0));
        assert_eq!(status(&url, &["doctor"]).await, Some(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn owner_of_an_empty_schema_needs_no_database_privileges() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    query(&server, "CREATE ROLE app LOGIN; CREATE SCHEMA leasehold AUTHORIZATION app").await;
    assert_eq!(status(&url(&server, "app"), &["run", "a", "--", "true"]).await, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn role_names_are_quoted() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    query(&server, r#"CREATE ROLE "Shop-App"; CREATE ROLE "a""; \q :x $schema$ 'ü""#).await;
    install(&server, &["--grant", "Shop-App", "--grant", r#"a"; \q :x $schema$ 'ü"#], "").await;
    let granted = "SELECT count(*) FROM pg_roles WHERE NOT rolsuper AND rolname !~ '^pg_'
        AND has_table_privilege(oid, 'leasehold.fences', 'UPDATE')";
    assert_eq!(query(&server, granted).await, ["2"]);
    for role in ["", "a\nb", &"a".repeat(64)] {
        let ended = output("", &["schema", "--grant", role]).await;
        assert_names_remedy(&ended, 64, "is not a valid role");
        assert!(ended.stdout.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fence_only_schema_rejects_stale_tokens() {
    let options = ServerOptions::default;
    let (server, redis) = tokio::join!(PostgresServer::start(options()), RedisServer::start(options()));
    query(&server, "CREATE ROLE app LOGIN; GRANT CREATE ON SCHEMA public TO app").await;
    install(&server, &["--fence-only", "--grant", "app"], "").await;
    assert_eq!(
        query(&server, "SELECT tablename FROM pg_tables WHERE schemaname = 'leasehold'").await,
        ["fences"]
    );

    let at_epoch = async |epoch: u32| {
        run_example(&format!("redis://{}?epoch={epoch}", redis.endpoint()), &database(&server, "app")).await
    };
    assert!(at_epoch(1).await.status.success());
    assert_names_remedy(&at_epoch(0).await, 3, "stale fencing token");
    assert!(at_epoch(1).await.status.success());
    assert_eq!(query(&server, "SELECT number FROM invoices").await, ["1", "2"]);

    let unfenced =
        Command::new("psql").args(["-Xc", "DELETE FROM invoices", &database(&server, "app")]).output();
    assert_names_remedy(&unfenced.await.unwrap(), 1, "is not fenced");
}

/// A new table would stop the subscribers of a publication `FOR ALL TABLES`.
#[tokio::test(flavor = "multi_thread")]
async fn inspection_and_admin_commands_do_not_create_the_schema() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let plain = server.url("cli");
    let separator = if plain.contains('?') { '&' } else { '?' };

    for url in [&plain, &format!("{plain}{separator}create_schema=true")] {
        for line in [
            "who a",
            "ls",
            "get a",
            "history a",
            "leader a",
            "watch a",
            "ask a",
            "forget a",
            "force-release a --yes",
            "doctor",
        ] {
            let ended = output(url, &line.split(' ').collect::<Vec<_>>()).await;
            assert_names_remedy(&ended, 64, "leasehold schema");
            let schemas =
                query(&server, "SELECT nspname FROM pg_namespace WHERE nspname = 'leasehold'").await;
            assert!(schemas.is_empty(), "{line}");
        }
    }

    install(&server, &[], "").await;
    assert_eq!(status(&plain, &["ls"]).await, Some(0));
}

async fn token(url: &str) -> String {
    let ended = output(url, &["run", "a", "--", "printenv", "LEASEHOLD_TOKEN"]).await;
    assert!(ended.status.success(), "{ended:?}");
    text(&ended.stdout)
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_keep_increasing_after_the_schema_is_recreated() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let before = token(&server.url("cli")).await;
    query(&server, "DROP SCHEMA leasehold CASCADE").await;
    assert!(token(&server.url("cli")).await > before);
}

#[tokio::test(flavor = "multi_thread")]
async fn documented_restore_procedure_blocks_jobs_and_preserves_records() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    query(&server, "CREATE ROLE app LOGIN; ALTER DATABASE postgres OWNER TO app").await;
    let old = url(&server, "app");
    let endpoint = server.endpoint();
    let new = old.replace("/postgres/", "/restored/");

    let (host, port) = endpoint.split_once(':').unwrap();
    let run = async |line: &str| {
        let mut shell = Command::new("sh");
        shell.envs([("PGHOST", host), ("PGPORT", port), ("PGUSER", "leasehold"), ("PGDATABASE", "postgres")]);
        let ended = shell.args(["-c", line]).current_dir(server.dir()).output().await.unwrap();
        assert!(ended.status.success(), "{line}: {ended:?}");
    };

    assert_eq!(status(&old, &["once", "billing", "--", "true"]).await, Some(0));
    run("pg_dump --format=custom --file=shop.dump").await;
    let before = token(&old).await;

    let guide = include_str!("../../../leasehold/src/guide/postgres.md").lines();
    for line in guide.skip_while(|line| !line.contains("CREATE DATABASE")).take_while(|line| *line != "```") {
        let early = format!("postgres://app@{endpoint}/restored?connect_timeout=1");
        assert_ne!(status(&early, &["run", "a", "--", "true"]).await, Some(0), "before {line}");
        run(line).await;
    }

    assert!(token(&new).await > before);
    assert_eq!(status(&new, &["once", "billing", "--", "false"]).await, Some(0));
}
