//! Logical replication, which copies rows but neither new tables nor sequences.

use leasehold_core::config::Namespace;
use leasehold_core::{Coordinator, ErrorKind};
use leasehold_fixtures::servers::PostgresServer;
use leasehold_fixtures::until;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::{TEST_TIMEOUT, soon};

use crate::fixture::{Admin, LONG_TTL, builder, config, cycle, new_coordinator, next_token, server_with};

const REMEDY: &str = "SELECT leasehold.advance_revision()";

/// A publisher of all its tables, and a subscriber. Both have the application's table `orders`.
struct Replication {
    old: PostgresServer,
    new: PostgresServer,
    publisher: Admin,
    subscriber: Admin,
}

impl Replication {
    async fn start() -> Self {
        let (old, new) = tokio::join!(server_with(&["wal_level=logical"]), server_with(&[]));
        let publisher = Admin::of(&old).await;
        let subscriber = Admin::of(&new).await;
        for admin in [&publisher, &subscriber] {
            admin.run("CREATE TABLE orders (id serial PRIMARY KEY)").await;
        }
        publisher.run("CREATE PUBLICATION everything FOR ALL TABLES").await;
        let source = format!("postgres://leasehold@{}/postgres", old.endpoint());
        subscriber
            .run(&format!("CREATE SUBSCRIPTION copy CONNECTION '{source}' PUBLICATION everything"))
            .await;
        Self { old, new, publisher, subscriber }
    }

    /// Installs the schema at the subscriber first, as a migration would.
    async fn install_schema(&self) {
        for admin in [&self.subscriber, &self.publisher] {
            admin.create_role_without_advance("limited").await;
        }
        self.subscriber.run("ALTER SUBSCRIPTION copy REFRESH PUBLICATION").await;
    }

    /// Returns a coordinator that reaches the subscriber once `proxy` is healed.
    async fn connect_to_both(&self, role: &str, proxy: &Proxy) -> Coordinator {
        proxy.cut();
        let config = config(&[self.old.endpoint(), proxy.endpoint()]).user(role, "");
        builder(config).ttl(LONG_TTL).connect().await.unwrap()
    }

    /// Lets the subscriber catch up, and stops the publisher.
    async fn cut_over(&self) {
        self.catch_up().await;
        self.subscriber.run("DROP SUBSCRIPTION copy").await;
        self.old.kill().await;
    }

    /// Waits until the subscriber has all earlier changes.
    async fn catch_up(&self) {
        self.subscriber.until_count("pg_subscription_rel WHERE srsubstate <> 'r'", 0).await;
        let id = self.publisher.number("INSERT INTO orders DEFAULT VALUES RETURNING id").await;
        self.subscriber.until_count(&format!("orders WHERE id = {id}"), 1).await;
    }
}

#[tokio::test]
async fn the_schema_is_not_auto_created_if_all_tables_are_published() {
    let replication = Replication::start().await;
    let refused = builder(config(&[replication.old.endpoint()])).connect().await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::InvalidConfig, "{refused}");
    assert!(refused.remedy().unwrap().contains("leasehold schema"), "{refused}");
    assert_eq!(replication.publisher.count("pg_namespace WHERE nspname = 'leasehold'").await, 0);
    replication.catch_up().await;

    replication.install_schema().await;
    let coordinator = new_coordinator(replication.old.endpoint(), LONG_TTL).await;
    soon(cycle(&coordinator.mutex("job"), 3)).await;
    coordinator.counter("count").add(1).await.unwrap();
    coordinator.shutdown(TEST_TIMEOUT).await.unwrap();
    replication.catch_up().await;
}

/// Moves to the subscriber after all locks were released, so no entry shows the last token. A role
/// that can't advance the sequence is refused, until one that can has connected.
async fn check_tokens_increase_across_a_cutover(shuts_down: bool) {
    let replication = Replication::start().await;
    replication.install_schema().await;
    let proxy = Proxy::start(&replication.old.endpoint()).await;
    let coordinator = new_coordinator(proxy.endpoint(), LONG_TTL).await;
    soon(cycle(&coordinator.mutex("job"), 200)).await;
    let guard = coordinator.mutex("job").lock().await.unwrap();
    let old_token = guard.fencing_token();
    guard.release().await.unwrap();
    if shuts_down {
        coordinator.shutdown(TEST_TIMEOUT).await.unwrap();
    }
    proxy.cut();
    replication.cut_over().await;

    // A failed attempt must not hide the problem from the next attempt.
    for _ in 0..3 {
        let limited = config(&[replication.new.endpoint()]).user("limited", "");
        let refused = builder(limited).connect().await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::Corrupt, "{refused}");
        assert!(refused.remedy().unwrap().contains(REMEDY), "{refused}");
    }
    let coordinator = new_coordinator(replication.new.endpoint(), LONG_TTL).await;
    let new_token = soon(coordinator.mutex("job").lock()).await.unwrap().fencing_token();
    assert!(new_token > old_token, "{new_token} follows {old_token}");
}

#[tokio::test]
async fn tokens_increase_across_a_clean_cutover() {
    check_tokens_increase_across_a_cutover(true).await;
}

#[tokio::test]
async fn tokens_increase_across_an_unclean_cutover() {
    check_tokens_increase_across_a_cutover(false).await;
}

/// A client has already used the subscriber, so both servers have a row for their incarnation.
#[tokio::test]
async fn a_session_that_survives_a_cutover_advances_the_sequence() {
    let replication = Replication::start().await;
    replication.install_schema().await;
    let namespace = Namespace::parse("elsewhere").unwrap();
    let elsewhere = builder(config(&[replication.new.endpoint()])).namespace(namespace);
    elsewhere.connect().await.unwrap().shutdown(TEST_TIMEOUT).await.unwrap();
    let proxy = Proxy::start(&replication.new.endpoint()).await;
    let coordinator = replication.connect_to_both("leasehold", &proxy).await;
    let old_token = next_token(&coordinator).await;

    replication.cut_over().await;
    proxy.heal();

    assert!(next_token(&coordinator).await > old_token);
}

/// The session never opens again, so its requests must find the problem. A refused request must
/// not advance the sequence, which would then pass the recorded values and hide the problem.
#[tokio::test]
async fn a_session_that_cannot_advance_a_stale_sequence_rejects_it() {
    let replication = Replication::start().await;
    replication.install_schema().await;
    let proxy = Proxy::start(&replication.new.endpoint()).await;
    let coordinator = replication.connect_to_both("limited", &proxy).await;
    let mutex = coordinator.mutex("job");
    soon(cycle(&mutex, 100)).await;
    let old_token = mutex.with(async |held| held.fencing_token()).await.unwrap();
    replication.cut_over().await;
    proxy.heal();

    until(async || mutex.try_lock().await.unwrap_err().kind() == ErrorKind::Corrupt).await;
    for _ in 0..20 {
        assert_eq!(mutex.lock().await.unwrap_err().kind(), ErrorKind::Corrupt);
        assert_eq!(coordinator.counter("count").add(1).await.unwrap_err().kind(), ErrorKind::Corrupt);
    }
    replication.subscriber.run(REMEDY).await;
    assert!(soon(mutex.lock()).await.unwrap().fencing_token() > old_token);
}
