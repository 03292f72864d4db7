//! The delay that follows the promotion of a standby, and the tokens after it.
//!
//! With [`LONG_TTL`], a delay outlasts the test, so a grant shows that there is none.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use leasehold_core::{Coordinator, ErrorKind, FencingToken};
use leasehold_fixtures::servers::{PgBouncerServer, PoolMode, PostgresServer};
use leasehold_fixtures::{spawn_lock, until, until_queued};
use leasehold_postgres::PostgresConfig;
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::soon;

use crate::fixture::{
    Admin, LONG_TTL, SHORT_TTL, builder, config, cycle, new_coordinator, next_token, server_with,
    synchronous_pair,
};
use crate::service::command_pooler;

/// A primary, and an asynchronous standby that can be cut off. Both have the role `app`.
struct Pair {
    primary: PostgresServer,
    standby: PostgresServer,
    replication: Proxy,
}

impl Pair {
    async fn start() -> Self {
        let (primary, standby) = tokio::join!(server_with(&[]), server_with(&[]));
        Admin::of(&primary).await.create_role("app").await;
        let replication = Proxy::start(&primary.endpoint()).await;
        standby.follow(&replication.endpoint()).await;
        Self { primary, standby, replication }
    }

    fn config(&self) -> PostgresConfig {
        config(&[self.primary.endpoint(), self.standby.endpoint()]).user("app", "")
    }

    /// Lets the standby catch up, and then makes it miss everything that follows.
    async fn cut_replication(&self) {
        catch_up(&self.primary, &self.standby).await;
        self.replication.cut();
    }

    /// Returns a token that the standby has missed. The server logs a sequence 32 numbers ahead.
    async fn unreplicated_token(&self, coordinator: &Coordinator) -> FencingToken {
        self.cut_replication().await;
        soon(cycle(&coordinator.mutex("tokens"), 40)).await;
        next_token(coordinator).await
    }

    async fn fail_over(&self) {
        fail_over(&self.primary, &self.standby).await;
    }
}

async fn catch_up(primary: &PostgresServer, standby: &PostgresServer) {
    let end = Admin::of(primary).await.text("SELECT pg_logical_emit_message(true, 'test', '')").await;
    let replayed = format!("(SELECT) AS one WHERE pg_last_wal_replay_lsn() >= '{end}'");
    Admin::of(standby).await.until_count(&replayed, 1).await;
}

async fn fail_over(primary: &PostgresServer, standby: &PostgresServer) {
    primary.kill().await;
    Admin::of(standby).await.run("SELECT pg_promote()").await;
}

async fn connect(config: PostgresConfig) -> Coordinator {
    builder(config).ttl(LONG_TTL).connect().await.unwrap()
}

/// Waits until an attempt has got far enough to be refused because of the promotion.
async fn assert_grants_are_delayed(coordinator: &Coordinator) {
    until(async || {
        let refused = coordinator.mutex("free").try_lock_for(Duration::from_secs(1)).await.unwrap_err();
        refused.kind() == ErrorKind::Unavailable && refused.to_string().contains("was promoted recently")
    })
    .await;
}

#[tokio::test]
async fn a_forgotten_lock_is_granted_a_ttl_after_the_promotion() {
    let pair = Pair::start().await;
    let connect = async |config| builder(config).ttl(SHORT_TTL).connect().await.unwrap();
    let holder = connect(config(&[pair.primary.endpoint()])).await;
    let old_token = pair.unreplicated_token(&holder).await;
    let forgotten = holder.mutex("job").lock().await.unwrap();

    let before_promotion = Instant::now();
    pair.fail_over().await;
    let rival = connect(pair.config()).await;
    let guard = soon(rival.mutex("job").lock()).await.unwrap();

    assert!(!forgotten.is_held(), "the lock has two holders");
    assert!(before_promotion.elapsed() >= SHORT_TTL);
    assert!(guard.fencing_token() > old_token);
}

/// The connection for renewals usually takes the only slot, and that one can't read the queue.
#[tokio::test]
async fn a_forgotten_holder_with_a_single_connection_loses_its_lock() {
    let pair = Pair::start().await;
    let connect = async |config| builder(config).ttl(SHORT_TTL).connect().await.unwrap();
    let holder = connect(pair.config()).await;
    Admin::of(&pair.primary).await.run("ALTER ROLE app CONNECTION LIMIT 1").await;
    pair.cut_replication().await;
    let forgotten = holder.mutex("job").lock().await.unwrap();

    pair.fail_over().await;
    let rival = connect(config(&[pair.standby.endpoint()])).await;
    let _guard = soon(rival.mutex("job").lock()).await.unwrap();

    assert!(!forgotten.is_held(), "the lock has two holders");
}

#[tokio::test]
async fn a_holder_can_reconnect_while_the_registers_are_locked() {
    let server = server_with(&[]).await;
    let proxy = Proxy::start(&server.endpoint()).await;
    let coordinator = new_coordinator(proxy.endpoint(), LONG_TTL).await;
    let guard = coordinator.mutex("job").lock().await.unwrap();
    let admin = Admin::of(&server).await;
    admin.run("BEGIN; LOCK TABLE leasehold.registers").await;

    proxy.reset();
    until(async || proxy.connections() == 0).await;
    proxy.heal();
    drop(guard);

    admin.until_count("leasehold.entries", 0).await;
}

#[tokio::test]
async fn everything_but_grants_goes_on_after_a_promotion() {
    let pair = Pair::start().await;
    let coordinator = connect(pair.config()).await;
    let kept = coordinator.mutex("kept").lock().await.unwrap();
    let waiter = spawn_lock(coordinator.mutex("kept"));
    until_queued(&coordinator, "kept", 2).await;
    pair.cut_replication().await;

    pair.fail_over().await;

    assert_grants_are_delayed(&coordinator).await;
    coordinator.register("state").write_held(&kept, "value").await.unwrap();
    let _member = soon(coordinator.group("workers").join("me")).await.unwrap();
    kept.release().await.unwrap();
    assert_grants_are_delayed(&connect(pair.config()).await).await;
    assert!(!waiter.is_finished(), "a handoff is a grant too");

    pair.standby.restart().await;
    assert_grants_are_delayed(&connect(pair.config()).await).await;
}

#[tokio::test]
async fn accepting_data_loss_skips_the_delay_but_not_the_advance() {
    let pair = Pair::start().await;
    let coordinator = connect(pair.config().accept_data_loss(true)).await;
    let old_token = pair.unreplicated_token(&coordinator).await;

    pair.fail_over().await;

    assert!(next_token(&coordinator).await > old_token);
    let url = pair.standby.url("leasehold") + "&accept_data_loss=true&ttl=1h&connect_timeout=120";
    next_token(&leasehold::connect(url).await.unwrap()).await;
    assert_grants_are_delayed(&connect(pair.config()).await).await;
}

#[tokio::test]
async fn a_promotion_is_noticed_behind_a_pooler() {
    let pair = Pair::start().await;
    let pooler = PgBouncerServer::in_front_of(&pair.primary.endpoint(), PoolMode::Transaction, 5).await;
    let waiting = connect(config(&[pooler.endpoint()])).await;
    let accepting = connect(config(&[pooler.endpoint()]).accept_data_loss(true)).await;
    let old_token = pair.unreplicated_token(&accepting).await;

    // A paused pooler lets go of its server, and keeps its clients.
    command_pooler(&pooler, "PAUSE").await;
    pair.fail_over().await;
    pooler.point_at(&pair.standby.endpoint());
    command_pooler(&pooler, "RELOAD").await;
    command_pooler(&pooler, "RESUME").await;

    assert!(next_token(&accepting).await > old_token);
    assert_grants_are_delayed(&waiting).await;
}

/// A client can't tell whether the promoted standby is the one that confirmed its commits.
#[tokio::test]
async fn only_accepting_data_loss_skips_the_delay_after_a_synchronous_failover() {
    let (primary, standby) = synchronous_pair().await;
    let hosts = [primary.endpoint(), standby.endpoint()];
    let options = [(false, false), (true, false), (false, true), (true, true)];
    let connect_with = async |(is_promised, accepts_data_loss)| {
        connect(config(&hosts).synchronous_replicas(is_promised).accept_data_loss(accepts_data_loss)).await
    };
    let survivors = join_all(options.map(connect_with)).await;
    let old_token = next_token(&survivors[0]).await;

    fail_over(&primary, &standby).await;

    for ((_, accepts_data_loss), coordinator) in options.into_iter().zip(&survivors) {
        if accepts_data_loss {
            assert!(next_token(coordinator).await > old_token);
        } else {
            assert_grants_are_delayed(coordinator).await;
        }
    }
    assert_grants_are_delayed(&connect(config(&hosts)).await).await;
}

/// Version 0.6 stores `synchronous=t`, and only waits after a promotion if it finds `f`.
#[tokio::test]
async fn a_row_that_mentions_a_synchronous_standby_does_not_skip_the_delay() {
    const ROW: &str = "starts_with(path, '!server/')";
    let (primary, standby) = synchronous_pair().await;
    drop(connect(config(&[primary.endpoint()])).await);
    let admin = Admin::of(&primary).await;
    let stored =
        admin.text(&format!("SELECT encode(value, 'escape') FROM leasehold.registers WHERE {ROW}")).await;
    assert_eq!(stored, "timeline=00000001 synchronous=f advanced=t promoted_by=0");
    let older = stored.replace("synchronous=f", "synchronous=t");
    admin.run(&format!("UPDATE leasehold.registers SET value = '{older}' WHERE {ROW}")).await;

    fail_over(&primary, &standby).await;

    assert_grants_are_delayed(&connect(config(&[standby.endpoint()])).await).await;
}

#[tokio::test]
async fn a_server_that_cannot_report_its_timeline_causes_a_warning() {
    let server = server_with(&[]).await;
    let unsupported = "CREATE FUNCTION pg_catalog.pg_walfile_name(lsn pg_lsn) RETURNS text
        LANGUAGE plpgsql AS 'BEGIN RAISE feature_not_supported; END'";
    // A call to a built-in function doesn't look at its definition, so the original has to go.
    let admin = Admin::of(&server).await;
    admin.run("ALTER FUNCTION pg_catalog.pg_walfile_name RENAME TO original_walfile_name").await;
    admin.run(unsupported).await;

    let coordinator = connect(config(&[server.endpoint()])).await;

    let warnings = format!("{:?}", coordinator.status().borrow().warnings);
    assert!(warnings.contains("can't recognise a promoted standby"), "{warnings}");
    next_token(&coordinator).await;
}

#[tokio::test]
async fn a_limited_role_is_warned_and_leaves_the_checks_to_other_roles() {
    let pair = Pair::start().await;
    let admin = Admin::of(&pair.primary).await;
    admin.create_role_without_advance("limited").await;
    admin
        .run(
            "REVOKE EXECUTE ON FUNCTION pg_walfile_name, pg_current_wal_lsn, pg_control_checkpoint,
                pg_relation_filepath FROM PUBLIC;
            GRANT EXECUTE ON FUNCTION pg_walfile_name, pg_current_wal_lsn TO app",
        )
        .await;
    let old_token = pair.unreplicated_token(&connect(config(&[pair.primary.endpoint()])).await).await;
    pair.fail_over().await;

    let limited = connect(pair.config().user("limited", "")).await;
    let warnings = format!("{:?}", limited.status().borrow().warnings);
    assert!(warnings.contains("schema --grant") && warnings.contains("pg_walfile_name"), "{warnings}");

    let coordinator = connect(pair.config()).await;
    assert!(coordinator.status().borrow().warnings.is_empty());
    assert_grants_are_delayed(&coordinator).await;
    assert!(next_token(&limited).await > old_token);
}

/// A real full disk needs a mount, so a trigger raises its error.
#[tokio::test]
async fn a_full_disk_prevents_neither_connecting_nor_the_checks() {
    let pair = Pair::start().await;
    let coordinator = connect(pair.config().accept_data_loss(true)).await;
    let fill_disk =
        "CREATE FUNCTION no_space() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
        CREATE TRIGGER no_space BEFORE INSERT ON leasehold.registers EXECUTE FUNCTION no_space()";
    Admin::of(&pair.primary).await.run(fill_disk).await;
    let old_token = pair.unreplicated_token(&coordinator).await;

    pair.fail_over().await;

    assert!(next_token(&coordinator).await > old_token);
    assert_grants_are_delayed(&connect(pair.config()).await).await;
}

#[tokio::test]
async fn the_stored_format_of_an_incarnation_is_pinned() {
    const ROWS: &str = "leasehold.registers WHERE starts_with(path, '!')";
    let server = server_with(&[]).await;
    let admin = Admin::of(&server).await;
    let stored = async || {
        let row =
            "concat_ws(' | ', regexp_replace(path, '[0-9]+', 'N', 'g'), version, encode(value, 'escape'))";
        admin.text(&format!("SELECT string_agg({row}, ', ') FROM {ROWS}")).await
    };

    drop(connect(config(&[server.endpoint()])).await);
    assert_eq!(
        stored().await,
        "!server/N/N/N/N | 0 | timeline=00000001 synchronous=f advanced=t promoted_by=0"
    );

    let earlier = "timeline=00000001 synchronous=t advanced=t promoted_by=4000000000000000";
    admin.run(&format!("DELETE FROM {ROWS}")).await;
    admin
        .run(&format!("INSERT INTO leasehold.registers VALUES ('!server/1/2/3/4', 0, '{earlier}', '')"))
        .await;
    assert_grants_are_delayed(&connect(config(&[server.endpoint()])).await).await;
    assert!(stored().await.ends_with("synchronous=f advanced=t promoted_by=4000000000000000"));
}
