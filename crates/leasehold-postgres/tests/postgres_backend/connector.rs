//! Connecting from a URL, as an application does.

use std::time::Duration;

use leasehold::{ErrorKind, connect};
use leasehold_fixtures::servers::{PostgresServer, ServerOptions};
use leasehold_testkit::is_busy;
use leasehold_testkit::proxy::Proxy;
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connecting_by_url_works_on_an_empty_database() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let url =
        |database: &str| format!("postgres://leasehold@{}/{database}/team/prod?ttl=5s", server.endpoint());
    // Concurrent clients create the layout only once.
    let one = url("postgres");
    let other = url("postgres") + "&sslmode=disable";
    let (one, other) = tokio::join!(connect(&one), connect(&other));
    let one = one.unwrap();
    let other = other.unwrap();
    let held = one.mutex("job").lock().await.unwrap();
    assert!(is_busy(other.mutex("job").try_lock().await), "the lock is held");
    let before = held.fencing_token();
    held.release().await.unwrap();
    let held = other.mutex("job").lock().await.unwrap();
    assert!(held.fencing_token() > before);
    held.release().await.unwrap();

    let refused = connect(&url("absent")).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InvalidConfig, "{refused}");
    let refused = connect(&(url("postgres") + "&sslmode=require")).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InvalidConfig, "{refused}");
}

/// Each reply takes longer than the request timeout, as with a slow disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_survives_a_slow_server() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let url = format!("postgres://leasehold@{}/postgres/team?ttl=9s&request_timeout=1s", proxy.endpoint());
    let coordinator = connect(&url).await.unwrap();
    let guard = coordinator.mutex("one").lock().await.unwrap();
    // The delay applies in each direction.
    proxy.delay(Duration::from_millis(600));
    let lost = timeout(Duration::from_secs(15), guard.lost()).await;
    assert!(lost.is_err(), "{lost:?}");
}

#[tokio::test]
async fn hosted_provider_url_options_do_not_affect_locking() {
    let server = PostgresServer::start(ServerOptions::default()).await;
    let connect = async |options: &str| {
        let url = format!(
            "postgresql://leasehold:a#b?c[d]@{}/postgres?connect_timeout=60&{options}",
            server.endpoint()
        );
        leasehold::connect(&url).await
    };

    let _guard = connect("").await.unwrap().mutex("a").lock().await.unwrap();
    for options in [
        "schema=public&pgbouncer=true&connection_limit=1",
        "supa=base-pooler.x&statement-cache-capacity=0",
        "options=-csearch_path%3Dapp",
        "workaround=supabase-pooler.vercel&uselibpqcompat=true&search_path=app",
        "keepalives=1&keepalives_idle=30&gssencmode=disable&client_encoding=utf8",
    ] {
        assert!(is_busy(connect(options).await.unwrap().mutex("a").try_lock().await), "{options}");
    }

    for (options, words) in [("options=-c%20role%3Dpg_monitor", "permission denied"), ("ssl=true", "TLS")] {
        let refused = connect(options).await.unwrap_err();
        assert!(refused.to_string().contains(words), "{refused}");
    }
}
