//! A shared cluster that someone else runs: a restricted user, a fixed prefix, metrics and a proxy.
//!
//! The versions of etcd differ here, so `ci/steps/versions.sh` runs these tests on each version.

use std::time::Duration;

use etcd_client::{
    Client, ConnectOptions, GetOptions, LeaseGrantOptions, LockOptions, Permission, PutOptions,
};
use futures::future::{join, join_all};
use leasehold::admin::{Recipe, Released};
use leasehold::backend::Severity;
use leasehold::interop::ClientLayout;
use leasehold::{CoordinatorBuilder, ErrorKind};
use leasehold_core::backend::{AttemptIds, KeyKind, LockBackend, OwnEntry, WithdrawOutcome};
use leasehold_fixtures::servers::{EtcdCluster, EtcdServer, ServerOptions};
use leasehold_fixtures::{spawn_lock, until, until_listed};
use leasehold_testkit::proxy::Proxy;
use leasehold_testkit::{TEST_TIMEOUT, soon};

use crate::fixture::*;

fn server_options() -> ServerOptions {
    ServerOptions::default().arg("--bcrypt-cost=4")
}

/// Starts a server on which the `app` user can only access keys under `/prod/`.
async fn restricted_server() -> EtcdServer {
    let server = EtcdServer::start(server_options()).await;
    server.require_users("/prod/", "pw").await;
    server
}

fn builder(user: &str, hosts: &str, rest: &str) -> CoordinatorBuilder {
    let builder = leasehold::builder(format!("etcd://{user}{hosts}{rest}")).unwrap();
    builder.connect_timeout(TEST_TIMEOUT).request_timeout(TEST_TIMEOUT)
}

fn app(hosts: &str) -> CoordinatorBuilder {
    builder("app:pw@", hosts, "/prod?root=/")
}

#[tokio::test]
async fn the_root_is_prepended_verbatim_to_every_key() {
    let server = restricted_server().await;
    let at = |rest| builder("app:pw@", &server.endpoint(), rest);
    for (rest, keys) in [("/prod", "with prod/;"), ("/a?root=/prod", "with /proda/;")] {
        for is_read_only in [false, true] {
            let error = at(rest).read_only(is_read_only).connect().await.unwrap_err();
            assert!(
                error.kind() == ErrorKind::PermissionDenied && error.to_string().contains(keys),
                "{error}"
            );
        }
    }

    let first = at("/a?root=/prod/").connect().await.unwrap();
    let second = at("/prod/a?root=/").connect().await.unwrap();
    let foreign = |coordinator: &leasehold::Coordinator, path| {
        coordinator.at(ClientLayout::EtcdV3, path).mutex().unwrap()
    };
    for (admin, held, awaited) in [
        (first.admin(), first.mutex("x"), second.mutex("x")),
        (first.admin().layout(ClientLayout::EtcdV3), foreign(&first, "x"), foreign(&second, "prod/x")),
    ] {
        let guard = held.lock().await.unwrap();
        let waiting = spawn_lock(awaited);
        until_listed(admin, "x", 2).await;
        first.register("r").write_held(&guard, "v").await.unwrap();
        guard.release().await.unwrap();
        soon(waiting).await.unwrap().unwrap().release().await.unwrap();
    }

    let mut client = Client::connect([server.endpoint()], Some(ConnectOptions::new().with_user("app", "pw")))
        .await
        .unwrap();
    assert_eq!(
        client.get("/prod/a/registers/", Some(GetOptions::new().with_prefix())).await.unwrap().count(),
        1
    );
}

#[tokio::test]
async fn listing_a_path_with_a_final_slash_needs_no_access_beyond_its_queue() {
    let server = EtcdServer::start(server_options()).await;
    let mut admin = admin(&server).await;
    for user in ["app", "root"] {
        admin.role_add(user).await.unwrap();
        admin.user_add(user, "pw", None).await.unwrap();
        admin.user_grant_role(user, user).await.unwrap();
    }
    for prefix in ["/prod/", "/jobs//"] {
        admin.role_grant_permission("app", Permission::read_write(prefix).with_prefix()).await.unwrap();
    }
    admin.auth_enable().await.unwrap();

    for is_read_only in [false, true] {
        let coordinator = app(&server.endpoint()).read_only(is_read_only).connect().await.unwrap();
        let operator = coordinator.admin().layout(ClientLayout::EtcdV3);

        assert!(operator.contenders(Recipe::Mutex, "jobs/").await.unwrap().is_empty());
    }
}

#[tokio::test]
async fn force_release_on_a_shared_path_removes_holders_but_not_data() {
    let server = EtcdServer::start(server_options()).await;
    let mut client = admin(&server).await;
    let lease = client.lease_grant(600, None).await.unwrap().id();
    client.lock("/app", Some(LockOptions::new().with_lease(lease))).await.unwrap();
    let data = ["/app/z", "/app/a", "/app/config/database", "/app/d", "/app/e"];
    for key in data {
        client.put(key, "data", None).await.unwrap();
    }
    let coordinator = builder("", &server.endpoint(), "").connect().await.unwrap();
    let operator = coordinator.admin().layout(ClientLayout::EtcdV3);

    assert_eq!(operator.force_release(Recipe::Mutex, "/app", "ops").await.unwrap(), Released::ByForce);

    let error = operator.force_release(Recipe::Mutex, "/app", "ops").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Corrupt);
    assert!(
        error.to_string().contains(r#""/app/z", "/app/a", "/app/config/database" and 2 more"#),
        "{error}"
    );

    let contenders = operator.contenders(Recipe::Mutex, "/app").await.unwrap();
    for (contender, key) in contenders.iter().zip(data) {
        let released = operator.force_release_entry(Recipe::Mutex, "/app", contender.entry, "ops").await;
        let error = released.unwrap_err();
        assert!(error.to_string().contains(key), "{error}");
    }

    let left = client.get("/app/", Some(GetOptions::new().with_prefix())).await.unwrap();
    assert_eq!(left.kvs().len(), data.len());
}

#[tokio::test]
async fn force_release_on_a_shared_path_leaves_leased_data_alone() {
    let server = EtcdServer::start(server_options()).await;
    let mut client = admin(&server).await;
    let lease = client.lease_grant(600, None).await.unwrap().id();
    let coordinator = builder("", &server.endpoint(), "").connect().await.unwrap();
    let operator = coordinator.admin().layout(ClientLayout::EtcdV3);

    for name in [
        "10.0.0.7:80".to_owned(),
        format!("api/{lease:x}"),
        format!("{lease:x}/address"),
        format!("{lease:x}-api"),
        format!("{:x}", lease + 1),
        lease.to_string(),
    ] {
        let key = format!("/services/{name}");
        client.put(&*key, "up", Some(PutOptions::new().with_lease(lease))).await.unwrap();

        let error = operator.force_release(Recipe::Mutex, "/services", "ops").await.unwrap_err();

        assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");
        assert!(error.to_string().contains(&key), "{error}");
        assert_eq!(client.delete(key, None).await.unwrap().deleted(), 1, "{name}");
    }
}

#[tokio::test]
async fn force_release_on_a_shared_path_removes_the_holders_of_every_client() {
    let server = EtcdServer::start(server_options()).await;
    let mut client = admin(&server).await;
    let holder = builder("", &server.endpoint(), "").connect().await.unwrap();
    let coordinator = builder("", &server.endpoint(), "").connect().await.unwrap();
    let operator = coordinator.admin().layout(ClientLayout::EtcdV3);
    let release = async |path| operator.force_release(Recipe::Mutex, path, "ops").await.unwrap();

    // With an ID of 0, the server chooses one.
    for id in [0, 0xa, -0x1f] {
        let options = LeaseGrantOptions::new().with_id(id);
        let lease = client.lease_grant(600, Some(options)).await.unwrap().id();
        client.lock("/lock/", Some(LockOptions::new().with_lease(lease))).await.unwrap();
        client.campaign("/election", "a value", lease).await.unwrap();

        assert_eq!(release("/lock/").await, Released::ByForce, "{id}");
        assert_eq!(release("/election").await, Released::ByForce, "{id}");
    }

    let _guard = holder.at(ClientLayout::EtcdV3, "/ours").mutex().unwrap().lock().await.unwrap();
    assert_eq!(release("/ours").await, Released::ByForce);
}

#[tokio::test]
async fn listing_own_entries_works_with_a_root_prefix() {
    let server = EtcdServer::start(server_options()).await;
    let session = backend(&server.endpoint()).root("/größe-").open_session(options(TTL)).await.unwrap();
    let attempt = enqueue(&*session.queue(&lock("a")), &AttemptIds::new().unwrap()).await;
    // The second listing relies on the first.
    for _ in 0..2 {
        assert_eq!(session.own_entries().await.unwrap(), [OwnEntry { queue: lock("a"), attempt }]);
    }
    assert_eq!(session.queues(KeyKind::Mutex, "").await.unwrap(), [lock("a")]);
}

/// Returns the numbers of failed requests and of completed renewals in the whole cluster.
async fn failures_and_renewals(cluster: &EtcdCluster) -> (u64, u64) {
    const HANDLED: &str = "grpc_server_handled_total";
    let all = join_all(cluster.nodes().iter().map(EtcdServer::metrics)).await;
    let sum =
        |labels: &[(&str, &str)]| all.iter().map(|metrics| metrics.with(HANDLED, labels) as u64).sum::<u64>();
    (sum(&[]) - sum(&[("grpc_code", "OK")]), sum(&[("grpc_method", "LeaseKeepAlive")]))
}

#[tokio::test]
async fn a_healthy_client_adds_no_failures_to_server_metrics() {
    for user in ["", "app:pw@"] {
        let cluster = EtcdCluster::start(server_options()).await;
        if !user.is_empty() {
            cluster.node(0).require_users("/prod/", "pw").await;
        }

        // Keep every watch stream open, because etcd counts closing one as a failure, whichever
        // client does it.
        let mut coordinators = Vec::new();
        // A slow reply triggers probes, so a busy machine needs extra rounds.
        until(async || {
            let (failures, renewals) = failures_and_renewals(&cluster).await;
            let coordinator =
                builder(user, &cluster.endpoints().join(","), "/prod?root=/&ttl=6s").connect().await.unwrap();
            let guard = coordinator.mutex("a").lock().await;
            let waiting = spawn_lock(coordinator.mutex("a"));
            until(async || failures_and_renewals(&cluster).await.1 >= renewals + 2).await;

            drop(guard);
            drop(waiting.await);
            coordinators.push(coordinator);
            failures_and_renewals(&cluster).await.0 == failures
        })
        .await;
    }
}

#[tokio::test]
async fn endpoints_from_two_clusters_are_detected_even_for_a_restricted_user() {
    let (first, second) = tokio::join!(restricted_server(), restricted_server());
    let both = format!("{},{}", first.endpoint(), second.endpoint());
    for (hosts, expected) in [(&first.endpoint(), 0), (&both, 2)] {
        let reports = app(hosts).server_reports().await.unwrap();
        let problems = reports
            .iter()
            .flat_map(|report| &report.findings)
            .filter(|found| found.severity == Severity::Problem);
        assert_eq!(problems.count(), expected, "{reports:?}");
    }
    // A server that takes more than a second is skipped.
    until(async || app(&both).connect().await.is_err_and(|error| error.kind() == ErrorKind::InvalidConfig))
        .await;
}

/// Newer versions deny the proxy's renewals, and the proxy then replies with the remaining time.
#[tokio::test]
async fn a_guard_behind_the_grpc_proxy_never_outlives_its_lease() {
    const TTL: Duration = Duration::from_secs(12);
    let server = restricted_server().await;
    let proxy = GrpcProxy::start(&server).await;
    let link = Proxy::start(&proxy.endpoint).await;
    let holder = app(&link.endpoint()).ttl(TTL).connect().await.unwrap();
    let rival = app(&server.endpoint()).connect().await.unwrap();
    let guard = holder.mutex("a").lock().await.unwrap();
    tokio::time::sleep(TTL * 5 / 6).await;
    // From here on, only the local deadline can tell the holder that it has lost the lock.
    link.cut();
    let _next = soon(rival.mutex("a").lock()).await.unwrap();
    assert!(!guard.is_held(), "two holders");
}

/// The proxy passes on the rejection with another status code.
#[tokio::test]
async fn listings_work_with_a_low_limit_on_transactions() {
    const LOCKS: usize = 50;
    let server = EtcdServer::start(ServerOptions::default().arg("--max-txn-ops=16")).await;
    let proxy = GrpcProxy::start(&server).await;
    let holder = coordinator(&server.endpoint()).await;
    let mut guards = Vec::new();
    for number in 0..LOCKS {
        guards.push(holder.mutex(number.to_string()).lock().await.unwrap());
    }

    for endpoint in [&server.endpoint(), &proxy.endpoint] {
        let queues = coordinator(endpoint).await.admin().queues(Recipe::Mutex, "").await.unwrap();

        let holders = queues.into_iter().flat_map(|queue| queue.contenders.unwrap());
        assert_eq!(holders.count(), LOCKS, "{endpoint}");
    }
}

/// Since 3.5.33, 3.6.14 and 3.7.1, a full etcd rejects any batch that contains an enqueue.
#[tokio::test]
async fn rejected_enqueues_do_not_fail_concurrent_releases() {
    let server = EtcdServer::start(server_options().arg("--quota-backend-bytes=8388608")).await;
    let session = open_with_long_timeouts(backend(&server.endpoint())).await;
    let ids = AttemptIds::new().unwrap();
    let mut held = Vec::new();
    for number in 0..100 {
        let queue = session.queue(&lock(&format!("held/{number}")));
        let attempt = enqueue(&*queue, &ids).await;
        held.push((queue, attempt));
    }

    let mut admin = admin(&server).await;
    while admin.put("elsewhere", vec![b'x'; 1_000_000], None).await.is_ok() {}

    let pairs = held.iter().enumerate().map(async |(number, (queue, attempt))| {
        let wanted = session.queue(&lock(&format!("new/{number}")));
        join(try_enqueue(&*wanted, ids.next()), withdraw(&**queue, *attempt)).await
    });
    let (enqueues, releases): (Vec<_>, Vec<_>) = join_all(pairs).await.into_iter().unzip();

    let mut rejections = enqueues.into_iter().filter_map(Result::err);
    assert!(rejections.any(|error| error.to_string().contains("space exceeded")));
    assert!(releases.iter().all(|release| *release == WithdrawOutcome::Removed), "{releases:?}");
}
