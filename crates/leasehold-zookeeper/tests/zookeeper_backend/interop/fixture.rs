//! A shared server and test helpers.

use std::time::Duration;

use leasehold::interop::ClientLayout;
use leasehold::zookeeper::ZooKeeperConfig;
use leasehold::{Coordinator, ErrorKind};
use leasehold_core::backend::AttemptIds;
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperServer};
pub(crate) use leasehold_fixtures::until;
use leasehold_fixtures::{long_timeout_builder, until_within};
pub(crate) use leasehold_testkit::soon;
use leasehold_zookeeper::ZooKeeperBackend;
use tokio::sync::OnceCell;
use zookeeper_client::{Acls, Client, CreateMode, Error};

pub(crate) use crate::fixture::TICK;

pub(crate) const TTL: Duration = Duration::from_secs(4);

/// Returns the shared server. Tests must not disrupt it.
pub(crate) async fn server() -> &'static ZooKeeperServer {
    static SERVER: OnceCell<ZooKeeperServer> = OnceCell::const_new();
    SERVER.get_or_init(|| ZooKeeperServer::start(ServerOptions::default())).await
}

/// Returns a coordinator with its own session.
pub(crate) async fn coordinator(endpoint: &str) -> Coordinator {
    let backend = ZooKeeperBackend::new(ZooKeeperConfig::new([endpoint]).tick(TICK)).unwrap();
    long_timeout_builder(backend).ttl(TTL).request_timeout(Duration::from_secs(5)).connect().await.unwrap()
}

/// Returns a unique path.
pub(crate) fn path() -> String {
    format!("/app-{}/lock", AttemptIds::new().unwrap().next())
}

/// Returns a client that bypasses the backend.
pub(crate) async fn raw_client(endpoint: &str) -> Client {
    Client::connect(endpoint).await.unwrap()
}

/// Creates a persistent directory.
pub(crate) async fn directory(outside: &Client, path: &str) {
    outside.mkdir(path, &CreateMode::Persistent.with_acls(Acls::anyone_all())).await.unwrap();
}

/// Creates an ephemeral node with any name, regardless of the layout.
pub(crate) async fn create_foreign_node(outside: &Client, path: &str, name: &str) {
    let options = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
    outside.create(&format!("{path}/{name}"), &[], &options).await.unwrap();
}

/// Lists a directory. Returns no names if the server has deleted the directory.
pub(crate) async fn children(outside: &Client, path: &str) -> Vec<String> {
    match outside.list_children(path).await {
        Err(Error::NoNode) => Vec::new(),
        children => children.unwrap(),
    }
}

/// Waits until a Curator semaphore has `locks` gate lock nodes and `leases` permit nodes.
#[track_caller]
pub(crate) fn wait_for_semaphore_nodes(
    outside: &Client,
    path: &str,
    locks: usize,
    leases: usize,
) -> impl Future<Output = ()> {
    until_within(Duration::from_secs(10), async move || {
        children(outside, &format!("{path}/locks")).await.len() == locks
            && children(outside, &format!("{path}/leases")).await.len() == leases
    })
}

/// Waits until a directory has `count` nodes.
pub(crate) async fn wait_for_children(outside: &Client, path: &str, count: usize) {
    until(async || children(outside, path).await.len() == count).await;
}

/// Asserts that the error has `kind`, names the lock at `path`, and mentions `text`.
#[track_caller]
pub(crate) fn assert_error(error: &leasehold::Error, kind: ErrorKind, path: &str, text: &str) {
    assert_eq!((error.kind(), error.name()), (kind, Some(path)), "{error:?}");
    assert!(error.to_string().contains(text), "{error}");
}

/// Returns `true` if a node's name follows the layout.
pub(crate) fn matches_layout(layout: ClientLayout, name: &str, word: &str) -> bool {
    let hex = |text: &str| text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let parts = match layout {
        ClientLayout::Curator => name.strip_prefix("_c_").and_then(|rest| rest.split_at_checked(36)),
        _ => name.split_at_checked(32),
    };
    let Some((uuid, rest)) = parts else { return false };
    let sequence = rest.strip_prefix(word).unwrap_or_default();
    hex(&uuid.replace('-', "")) && sequence.len() == 10 && sequence.bytes().all(|byte| byte.is_ascii_digit())
}

/// Generates each test for both Curator and kazoo, in separate modules.
macro_rules! test_with_curator_and_kazoo {
    ($($case:ident),+ $(,)?) => {
        leasehold_fixtures::test_module!(curator, leasehold::interop::ClientLayout::Curator,
            $(#[ignore = "needs Curator"] $case)+);
        leasehold_fixtures::test_module!(kazoo, leasehold::interop::ClientLayout::Kazoo,
            $(#[ignore = "needs kazoo"] $case)+);
    };
}
pub(crate) use test_with_curator_and_kazoo;
