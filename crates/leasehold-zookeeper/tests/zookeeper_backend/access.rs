//! Permissions, and failures to open a session.

use std::time::{Duration, Instant};

use leasehold_core::backend::{
    AttemptIds, BackendErrorKind, DeleteOutcome, KeyKind, KeyPath, LockBackend, SessionOptions,
};
use leasehold_core::config::Secret;
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperCluster};
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
use zookeeper_client::{Acls, CreateMode};

use crate::fixture::*;
use leasehold_testkit::conformance::record_behaviours;

#[tokio::test]
async fn refused_connection_is_reported() {
    let backend = ZooKeeperBackend::new(ZooKeeperConfig::new(["127.0.0.1:1", "127.0.0.1:2"])).unwrap();
    let started = Instant::now();
    let options = options(&namespace());
    let error = backend.open_session(options.clone()).await.map(|_| ()).unwrap_err();
    assert_eq!(error.kind(), BackendErrorKind::Unavailable);
    assert!(error.to_string().contains("127.0.0.1:1,127.0.0.1:2: the server did not respond"), "{error}");
    assert!(started.elapsed() < options.connect_timeout, "fails before the timeout");
}

#[tokio::test]
async fn a_missing_root_or_unusable_ttl_returns_invalid_config() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let open =
        async |config, options| kind(ZooKeeperBackend::new(config).unwrap().open_session(options).await);
    let missing = ZooKeeperConfig::new([&endpoint]).root("/no/such/node");
    assert_eq!(open(missing, options(&ns)).await, BackendErrorKind::InvalidConfig);
    let here = ZooKeeperConfig::new([&endpoint]);
    let endless = SessionOptions { ttl: Duration::MAX, ..options(&ns) };
    assert_eq!(open(here, endless).await, BackendErrorKind::InvalidConfig);
    let slow = ZooKeeperConfig::new([&endpoint]).tick(TTL);
    assert_eq!(open(slow, options(&ns)).await, BackendErrorKind::InvalidConfig);
}

#[tokio::test]
async fn servers_with_local_sessions_are_rejected_with_a_hint() {
    let options = ["localSessionsEnabled=true", "localSessionsUpgradingEnabled=false"];
    let options = options.into_iter().fold(ServerOptions::default(), ServerOptions::config_line);
    let cluster = ZooKeeperCluster::start(options).await;
    for endpoint in cluster.endpoints() {
        let opened = backend(&endpoint).open_session(self::options(&namespace())).await;
        assert_fails(opened, BackendErrorKind::InvalidConfig, "localSessionsUpgradingEnabled=true");
    }
}

#[tokio::test]
async fn other_users_can_read_but_not_change_the_format_version() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let alice = ZooKeeperBackend::new(ZooKeeperConfig::new([&endpoint]).digest("alice", "a")).unwrap();
    alice.open_session(options(&ns)).await.unwrap();
    let other = raw_client(&endpoint).await;
    let path = format!("/{}/!format", ns.as_str());
    assert!(other.get_data(&path).await.unwrap().0.starts_with(b"2 "));
    assert_eq!(other.set_data(&path, b"2", None).await, Err(zookeeper_client::Error::NoAuth));
}

#[tokio::test]
async fn a_namespace_with_format_version_1_is_rejected() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let client = raw_client(&endpoint).await;
    let path = format!("/{}/!format", ns.as_str());
    client.mkdir(&path, &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.unwrap();
    client.set_data(&path, b"1 leasehold 0.0.1", None).await.unwrap();
    let opened = backend(&endpoint).open_session(options(&ns)).await;
    assert_fails(opened, BackendErrorKind::Unsupported, "has format 1");
}

#[tokio::test]
async fn share_with_lets_another_user_write_and_delete_registers() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let user = async |name: &str| {
        let config = ZooKeeperConfig::new([&endpoint]).digest(name, "secret").share_with("ip", "127.0.0.0/8");
        ZooKeeperBackend::new(config.tick(TICK)).unwrap().open_session(options(&ns)).await.unwrap()
    };
    let alice = user("alice").await;
    let bob = user("bob").await;
    let record = KeyPath::new(&ns, KeyKind::Once, "r").unwrap();
    let version = written(alice.write(&record, write("v")).await);
    let version = written(bob.write(&record, crate::registers::write("w", Some(version))).await);
    assert_eq!(bob.delete(&record, version).await.unwrap(), DeleteOutcome::Deleted);
}

#[tokio::test]
async fn entries_and_registers_are_stored_under_the_chroot() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let outside = raw_client(&endpoint).await;
    let open_to_all = CreateMode::Persistent.with_acls(Acls::anyone_all());
    outside.mkdir("/apps/ours", &open_to_all).await.unwrap();

    let config = ZooKeeperConfig::new([&endpoint]).root("/apps/ours").tick(TICK);
    let session = ZooKeeperBackend::new(config).unwrap().open_session(options(&ns)).await.unwrap();

    let path = lock(&ns, "a");
    let queue = session.queue(&path);
    let x = ids.next();
    enqueue_exclusive(&*queue, x).await;
    assert_eq!(outside.list_children(&format!("/apps/ours/{path}")).await.unwrap().len(), 1);
    withdraw(&*queue, x).await;

    let record = KeyPath::new(&ns, KeyKind::Once, "r").unwrap();
    let version = written(session.write(&record, write("v")).await);
    assert_eq!(outside.get_data(&format!("/apps/ours{}", node_of(&record))).await.unwrap().0, b"v");
    assert_eq!(session.registers(KeyKind::Once, "", "", 8).await.unwrap(), std::slice::from_ref(&record));
    assert_eq!(session.delete(&record, version).await.unwrap(), DeleteOutcome::Deleted);
    session.close().await;
}

#[tokio::test]
async fn nodes_created_with_digest_auth_are_private() {
    let _cited = record_behaviours("zookeeper", &[29]);
    let endpoint = server().await.endpoint();
    let ns = namespace();
    let ids = AttemptIds::new().unwrap();
    let config = ZooKeeperConfig::new([&endpoint]).digest("locks", "secret").tick(TICK);
    let owner = ZooKeeperBackend::new(config).unwrap().open_session(options(&ns)).await.unwrap();
    let path = lock(&ns, "a");
    let queue = owner.queue(&path);
    let x = ids.next();
    enqueue_exclusive(&*queue, x).await;
    // Opening a session already creates nodes in the namespace.
    assert_eq!(kind(backend(&endpoint).open_session(options(&ns)).await), BackendErrorKind::PermissionDenied);
    let owning =
        zookeeper_client::Client::connector().with_auth("digest", b"locks:secret").connect(&endpoint).await;
    let (acls, _) = owning.unwrap().get_acl(&format!("/{}", ns.as_str())).await.unwrap();
    assert!(acls.iter().all(|acl| acl.scheme() == "digest" && acl.id().starts_with("locks:")), "{acls:?}");
    assert_eq!(attempts(&*queue).await, [x], "no entry leaked");
}

#[tokio::test]
async fn a_rotated_digest_password_is_used_only_if_it_grants_access() {
    let server = server().await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let with = |password: Secret| {
        let config = ZooKeeperConfig::new([server.endpoint()]).digest("app", password).tick(TICK);
        ZooKeeperBackend::new(config).unwrap()
    };
    let old_options = options(&namespace());
    let new_options = options(&namespace());
    with("new".into()).open_session(new_options.clone()).await.unwrap();
    std::fs::write(&file, "old").unwrap();
    let backend = with(Secret::from_file(&file).unwrap());
    backend.open_session(old_options.clone()).await.unwrap();
    assert_eq!(kind(backend.open_session(new_options.clone()).await), BackendErrorKind::PermissionDenied);

    std::fs::write(&file, "new").unwrap();
    backend.open_session(old_options).await.expect("the last accepted password");
    backend.open_session(new_options).await.expect("the password in the file");
}
