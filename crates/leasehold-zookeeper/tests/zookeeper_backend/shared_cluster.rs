//! A shared ensemble that someone else runs: chroots, inherited ACLs and mismatched servers.

use std::collections::BTreeSet;
use std::time::Duration;

use leasehold::admin::{Recipe, Released};
use leasehold::interop::ClientLayout;
use leasehold::{Coordinator, Error, ErrorKind, MutexGuard};
use leasehold_core::backend::{Finding, LockBackend, LossReason, SessionOptions, Severity};
use leasehold_fixtures::dns::{HOST, Records};
use leasehold_fixtures::servers::{ServerOptions, ZooKeeperCluster, ZooKeeperServer};
use leasehold_fixtures::zookeeper_wire::digest_id;
use leasehold_fixtures::{long_timeout_builder, until};
use leasehold_testkit::is_busy;
use leasehold_testkit::proxy::Proxy;
use leasehold_zookeeper::{ZooKeeperBackend, ZooKeeperConfig};
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Permission};

use crate::fixture::*;

/// Connects to the shared server. `rest` is the URL's path and query. Pass an empty user to skip
/// authentication.
async fn connect(user: &str, rest: &str) -> Result<Coordinator, Error> {
    let login = if user.is_empty() { String::new() } else { format!("{user}:pw@") };
    let host = server().await.endpoint();
    let separator = if rest.contains('?') { '&' } else { '?' };
    leasehold::connect(&format!("zookeeper://{login}{host}{rest}{separator}ttl=30s&connect_timeout=30s"))
        .await
}

async fn client_of(user: &str) -> Client {
    let connector =
        Client::connector().with_session_timeout(TTL).with_auth("digest", format!("{user}:pw").as_bytes());
    connector.connect(&server().await.endpoint()).await.unwrap()
}

fn user(name: &str, permissions: Permission) -> Acl {
    Acl::new(permissions, AuthId::new("digest", &digest_id(name, "pw")))
}

fn world(permissions: Permission) -> Acl {
    Acl::new(permissions, AuthId::anyone())
}

/// Creates a top-level node as the administrator would, and returns its path.
async fn node_with(acl: &[Acl]) -> String {
    let path = format!("/{}", namespace().as_str());
    let options = CreateMode::Persistent.with_acls(Acls::new(acl));
    client_of("ops").await.create(&path, &[], &options).await.unwrap();
    path
}

/// Asserts that `path` has descendants, and that all but the format version have this ACL.
async fn assert_acl_below(client: &Client, path: &str, expected: &[Acl]) {
    let as_set = |acl: &[Acl]| {
        BTreeSet::from_iter(acl.iter().map(|entry| format!("{} {}", entry.id(), entry.permission())))
    };
    assert_ne!(client.list_children(path).await.unwrap().len(), 0);
    let mut unread = vec![path.to_owned()];
    while let Some(parent) = unread.pop() {
        for child in client.list_children(&parent).await.unwrap().iter().filter(|child| *child != "!format") {
            let node = format!("{parent}/{child}");
            assert_eq!(as_set(&client.get_acl(&node).await.unwrap().0), as_set(expected), "{node}");
            unread.push(node);
        }
    }
}

fn warnings(coordinator: &Coordinator) -> Vec<Finding> {
    coordinator.status().borrow().warnings.clone()
}

#[tokio::test]
async fn the_root_is_prepended_to_the_namespace_and_foreign_paths() {
    let root = node_with(&[world(Permission::ALL)]).await;
    let ops = client_of("ops").await;
    let app = connect("", &format!("/prod?root={root}")).await.unwrap();
    let _own = app.mutex("a").lock().await.unwrap();
    let _foreign = app.at(ClientLayout::Kazoo, "/locks/x").mutex().unwrap().lock().await.unwrap();
    for directory in [lock(&leasehold::config::Namespace::parse("prod").unwrap(), "a").as_str(), "locks/x"] {
        assert_eq!(ops.list_children(&format!("{root}/{directory}")).await.unwrap().len(), 1);
    }
}

#[tokio::test]
async fn foreign_paths_require_an_explicit_root_if_the_url_has_a_path() {
    let path = format!("/{}", namespace().as_str());
    let refused = connect("", &path).await.unwrap().at(ClientLayout::Kazoo, "/locks/x").mutex().unwrap_err();
    let message = refused.to_string();
    assert!(
        message.contains(&format!("?root={path}")) && message.contains(&format!("{path}?root=/")),
        "{message}"
    );
    connect("", &format!("{path}?root=/"))
        .await
        .unwrap()
        .at(ClientLayout::Kazoo, "/locks/x")
        .mutex()
        .unwrap();
}

#[tokio::test]
async fn a_missing_or_forbidden_root_is_reported_without_creating_nodes() {
    let closed = node_with(&[user("ops", Permission::ALL)]).await;
    let ops = client_of("ops").await;
    let missing = format!("{closed}/missing");
    for (root, kind) in [(&closed, ErrorKind::PermissionDenied), (&missing, ErrorKind::InvalidConfig)] {
        for is_read_only in [false, true] {
            let refused =
                connect("app", &format!("/prod?root={root}&read_only={is_read_only}")).await.unwrap_err();
            assert!(refused.kind() == kind && refused.to_string().contains(root), "{refused}");
        }
    }
    assert_eq!(ops.list_children(&closed).await.unwrap().len(), 0);
}

#[tokio::test]
async fn new_nodes_grant_access_to_inherited_users_and_their_creator() {
    let named =
        [user("ops", Permission::ALL), user("viewer", Permission::READ), user("app", Permission::ALL)];
    let with_world = [named[0].clone(), named[1].clone(), world(Permission::ALL)];
    for (acl, below) in [(&named, ""), (&named, "/a/b"), (&with_world, "")] {
        let path = node_with(acl).await;
        let app = connect("app", &format!("{path}{below}")).await.unwrap();
        let _guard = app.mutex("a").lock().await.unwrap();
        app.register("a").write("value").await.unwrap();
        assert_acl_below(&client_of("ops").await, &path, &named).await;
        let ops = connect("ops", &format!("{path}{below}")).await.unwrap();
        assert!(is_busy(ops.mutex("a").try_lock().await));
        assert_eq!(warnings(&app), []);
    }
}

/// Since 3.8.4 and 3.9.2, the server doesn't even say whether such a directory is empty.
#[tokio::test]
async fn another_users_locks_do_not_fail_a_scan_of_the_namespace() {
    let path = node_with(&[world(Permission::ALL)]).await;
    let anonymous = connect("", &path).await.unwrap();
    let team = connect("team", &path).await.unwrap();
    let _open = anonymous.mutex("open").lock().await.unwrap();
    let _private = team.mutex("private").lock().await.unwrap();
    let _permit = team.semaphore("private", 2).acquire().await.unwrap();
    team.mutex("released").lock().await.unwrap().release().await.unwrap();

    let admin = anonymous.admin();
    let names = admin.names(Recipe::Mutex, "").await.unwrap();
    assert_eq!(names[..2], ["open", "private"]);

    assert_eq!(admin.why(Recipe::Mutex, "open").await.unwrap().links.len(), 1);
    let error = admin.why(Recipe::Mutex, "private").await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
}

#[tokio::test]
async fn a_configured_acl_replaces_the_inherited_acl() {
    let path = node_with(&[user("app", Permission::ALL), user("ops", Permission::ALL)]).await;
    let _app = connect("app", &format!("{path}?share=everybody")).await.unwrap();
    assert_acl_below(&client_of("app").await, &path, &[world(Permission::ALL)]).await;
}

#[tokio::test]
async fn creating_a_parent_node_grants_no_access_to_sibling_namespaces() {
    let team = format!("/{}", namespace().as_str());
    let _first = connect("first", &format!("{team}/a")).await.unwrap();
    let second = connect("second", &format!("{team}/b")).await.unwrap();
    assert_acl_below(&client_of("second").await, &format!("{team}/b"), &[user("second", Permission::ALL)])
        .await;
    assert_eq!(warnings(&second), []);
}

#[tokio::test]
async fn nodes_in_a_foreign_directory_inherit_its_full_acl() {
    let app = connect("app", &format!("/{}?root=/", namespace().as_str())).await.unwrap();
    for acl in [&[world(Permission::ALL)][..], &[user("app", Permission::ALL), world(Permission::READ)]] {
        for below in ["", "/not/yet"] {
            let path = node_with(acl).await;
            let mutex = app.at(ClientLayout::Kazoo, format!("{path}{below}")).mutex().unwrap();
            let _guard = mutex.lock().await.unwrap();
            assert_acl_below(&client_of("app").await, &path, acl).await;
        }
    }
}

#[tokio::test]
async fn force_release_on_a_shared_path_removes_holders_but_not_data() {
    let app = connect("", &format!("/{}?root=/", namespace().as_str())).await.unwrap();
    let ops = client_of("ops").await;
    let persistent = CreateMode::Persistent.with_acls(Acls::anyone_all());
    for layout in [ClientLayout::Curator, ClientLayout::Kazoo] {
        let path = node_with(&[world(Permission::ALL)]).await;
        let _guard = app.at(layout, &path).mutex().unwrap().lock().await.unwrap();
        let data = ["config", "lock-0000000001", "order-0000000002"];
        for name in data {
            ops.create(&format!("{path}/{name}"), b"data", &persistent).await.unwrap();
        }

        // Service registrations are ephemeral, just like entries.
        let ephemeral = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
        let registrations = [
            "0f8fad5bd9cb469fa16570867728950e__party__",
            "_c_0f8fad5b-d9cb-469f-a165-70867728950e-member-0000000003",
        ];
        for name in registrations {
            ops.create(&format!("{path}/{name}"), b"10.0.0.7:80", &ephemeral).await.unwrap();
        }

        let operator = app.admin().layout(layout);
        assert_eq!(operator.force_release(Recipe::Mutex, &path, "ops").await.unwrap(), Released::ByForce);
        // Any of the remaining nodes could be another recipe's holder.
        let error = operator.force_release(Recipe::Mutex, &path, "ops").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Corrupt, "{error}");

        let mut left = ops.list_children(&path).await.unwrap();
        left.sort();
        assert_eq!(left, [&registrations[..], &data].concat());
    }
}

#[tokio::test]
async fn a_masked_acl_is_not_copied_and_causes_a_warning() {
    let no_admin = Permission::CREATE | Permission::DELETE | Permission::READ | Permission::WRITE;
    for is_foreign in [false, true] {
        let path = node_with(&[user("app", no_admin), user("ops", Permission::ALL)]).await;
        let own = if is_foreign { format!("{path}-own?root=/") } else { path.clone() };
        let app = connect("app", &own).await.unwrap();
        let mutex =
            if is_foreign { app.at(ClientLayout::Kazoo, &path).mutex().unwrap() } else { app.mutex("a") };
        let _guard = mutex.lock().await.unwrap();
        assert_acl_below(&client_of("app").await, &path, &[user("app", Permission::ALL)]).await;
        until(async || !warnings(&app).is_empty()).await;
        let [warning] = &warnings(&app)[..] else { panic!("expected a single warning") };
        assert!(warning.description.contains(&path) && warning.remedy.contains("share"), "{warning:?}");
    }
}

/// Takes a lock below `path` without authentication, either in a namespace or in kazoo's layout.
async fn lock_anonymously(path: &str, is_foreign: bool, options: &str) -> Result<MutexGuard, Error> {
    if is_foreign {
        let app = connect("", &format!("/{}?root=/{options}", namespace().as_str())).await?;
        app.at(ClientLayout::Kazoo, path).mutex()?.lock().await
    } else {
        connect("", &format!("{path}?root=/{options}")).await?.mutex("a").lock().await
    }
}

#[tokio::test]
async fn an_anonymous_session_refuses_to_replace_a_hidden_acl_with_an_open_one() {
    let no_admin = Permission::CREATE | Permission::DELETE | Permission::READ | Permission::WRITE;
    let local = Acl::new(no_admin, AuthId::new("ip", "127.0.0.1"));
    let ops = client_of("ops").await;
    for entry in [local, world(Permission::CREATE), world(Permission::CREATE | Permission::READ)] {
        let path = node_with(&[entry, user("ops", Permission::ALL)]).await;
        for is_foreign in [false, true] {
            for (below, options) in [("", ""), ("/not/yet", ""), ("", "&share=sasl:other")] {
                let error =
                    lock_anonymously(&format!("{path}{below}"), is_foreign, options).await.unwrap_err();

                let message = error.to_string();
                assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{message}");
                assert!(message.contains(&path) && message.contains("share"), "{message}");
            }
        }
        assert_eq!(ops.list_children(&path).await.unwrap().len(), 0);
    }
}

#[tokio::test]
async fn an_anonymous_session_accepts_a_hidden_acl_that_is_open_or_overridden() {
    let no_admin = Permission::CREATE | Permission::DELETE | Permission::READ | Permission::WRITE;
    let local = |permissions| Acl::new(permissions, AuthId::new("ip", "127.0.0.1"));
    let ops = client_of("ops").await;
    for (entry, options, expected) in [
        (world(no_admin), "", world(no_admin)),
        (local(no_admin), "&share=ip:127.0.0.1", local(Permission::ALL)),
        (local(no_admin), "&share=everybody", world(Permission::ALL)),
    ] {
        for is_foreign in [false, true] {
            let path = node_with(&[entry.clone(), user("ops", Permission::ALL)]).await;

            let _guard = lock_anonymously(&path, is_foreign, options).await.unwrap();

            assert_acl_below(&ops, &path, std::slice::from_ref(&expected)).await;
        }
    }
}

#[tokio::test]
async fn new_kazoo_directories_are_public_only_if_their_parent_is() {
    let no_admin = Permission::CREATE | Permission::DELETE | Permission::READ | Permission::WRITE;
    let ops = user("ops", Permission::ALL);
    let stranger = raw_client(&server().await.endpoint()).await;
    let lock_at = async |user, options: &str, path: &str| {
        let coordinator = connect(user, &format!("/{}?root=/{options}", namespace().as_str())).await.unwrap();
        coordinator
            .at(ClientLayout::Kazoo, path)
            .mutex()
            .unwrap()
            .lock()
            .await
            .unwrap()
            .release()
            .await
            .unwrap();
    };

    for (entry, options, is_open) in [
        (world(no_admin), "", true),
        (world(Permission::ALL), "&share=ip:10.0.0.1", true),
        (user("app", no_admin), "", false),
        (user("app", Permission::ALL), "&share=ip:10.0.0.1", false),
    ] {
        let path = node_with(&[ops.clone(), entry]).await;
        lock_at("app", options, &format!("{path}/locks/x")).await;

        let next = format!("{path}/locks/y");
        if is_open {
            lock_at("second", "", &next).await;
            lock_at("", "", &next).await;
        } else {
            let created =
                stranger.create(&next, &[], &CreateMode::Persistent.with_acls(Acls::anyone_all())).await;
            assert_eq!(created.unwrap_err(), zookeeper_client::Error::NoAuth);
        }
    }
}

#[tokio::test]
async fn an_anonymous_session_can_grant_access_by_ip_address() {
    let path = node_with(&[world(Permission::ALL)]).await;
    let _app = connect("", &format!("{path}?share=ip:127.0.0.1")).await.unwrap();
    let local = Acl::new(Permission::ALL, AuthId::new("ip", "127.0.0.1"));
    assert_acl_below(&client_of("app").await, &path, &[local]).await;
}

/// A server before 3.7 closes the connection after a request for the client's identity.
#[tokio::test]
async fn sessions_open_without_retries() {
    let endpoint = server().await.endpoint();
    let ns = namespace();
    for _ in 0..20 {
        backend(&endpoint).open_session(options(&ns)).await.unwrap().close().await;
    }
}

#[tokio::test]
async fn from_client_detects_whether_the_client_is_authenticated() {
    let anonymous = raw_client(&server().await.endpoint()).await;
    for (client, acl) in
        [(client_of("app").await, user("app", Permission::ALL)), (anonymous, world(Permission::ALL))]
    {
        let ns = namespace();
        ZooKeeperBackend::from_client(client.clone()).tick(TICK).open_session(options(&ns)).await.unwrap();
        assert_eq!(client.get_acl(&format!("/{}", ns.as_str())).await.unwrap().0, [acl]);
    }
}

#[tokio::test]
async fn a_host_name_that_resolves_to_several_servers_causes_a_warning() {
    let endpoint = server().await.endpoint();
    let proxy = Proxy::start(&endpoint).await;
    let endpoints = [endpoint, proxy.endpoint()];
    for count in [1, 2] {
        let config = ZooKeeperConfig::new([HOST]).resolver(Records::new(&endpoints[..count]).resolver());
        let builder = long_timeout_builder(ZooKeeperBackend::new(config).unwrap()).namespace(namespace());
        let found = warnings(&builder.connect().await.unwrap());
        assert_eq!(found.len(), count - 1);
        assert!(found.iter().all(|warning| warning.remedy.contains("zookeeper://zk-0.")), "{found:?}");
    }
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn every_session_detects_mismatched_ttls_and_mixed_ensembles() {
    let cluster = ZooKeeperCluster::start(ServerOptions::default()).await;
    cluster.node((cluster.leader().await + 1) % 3).restart_with("maxSessionTimeout=10000").await;
    let mixed = [cluster.endpoints(), vec![server().await.endpoint()]].concat();
    for endpoint in &mixed {
        open(endpoint, &namespace()).await;
    }

    let builder =
        |hosts| long_timeout_builder(ZooKeeperBackend::new(ZooKeeperConfig::new(hosts)).unwrap()).ttl(TTL);
    // Each client picks a server at random.
    for _ in 0..10 {
        let status = builder(cluster.endpoints()).connect().await.unwrap().status().borrow();
        assert_eq!(status.ttl, Some(Duration::from_secs(10)));
        assert!(status.warnings[0].remedy.contains("maxSessionTimeout"));
        let refused = builder(mixed.clone()).connect().await.unwrap_err();
        assert!(refused.to_string().contains("different ensembles"), "{refused}");
    }

    let reports = builder(mixed).server_reports().await.unwrap();
    assert_eq!(reports[3].findings[0].severity, Severity::Problem);
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn a_session_expires_locally_after_a_restart_with_a_lower_max_ttl() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let ns = namespace();
    let session = open_with(&server.endpoint(), SessionOptions { ttl: TTL * 2, ..options(&ns) }).await;
    server.restart_with("maxSessionTimeout=6000").await;
    let lost = tokio::time::timeout(TTL, session.liveness().lost()).await;
    assert_eq!(lost, Ok(LossReason::DeadlinePassed));
    assert_eq!(open(&server.endpoint(), &ns).await.ttl(), SHORT_TTL);
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn the_ttl_check_is_retried_if_the_server_is_at_its_connection_limit() {
    let server = ZooKeeperServer::start(ServerOptions::default()).await;
    let ns = namespace();
    let link = Proxy::start(&server.endpoint()).await;
    let session = open_with(&link.endpoint(), SessionOptions { ttl: TTL * 2, ..options(&ns) }).await;
    link.cut();
    server.restart_with("maxSessionTimeout=20000\nmaxClientCnxns=2").await;
    let neighbour = raw_client(&server.endpoint()).await;
    link.heal();
    until(async || session.own_entries().await.is_ok()).await;
    let before = link.counts().accepted;
    until(async || link.counts().accepted > before + 1).await;
    drop(neighbour);
    let lost = tokio::time::timeout(TTL * 3 / 2, session.liveness().lost()).await;
    assert_eq!(lost, Ok(LossReason::DeadlinePassed));
}

#[tokio::test]
#[ignore = "needs an idle machine"]
async fn mixed_ensembles_are_rejected_even_over_a_slow_link() {
    let second = ZooKeeperServer::start(ServerOptions::default()).await;
    let links = [Proxy::start(&server().await.endpoint()).await, Proxy::start(&second.endpoint()).await];
    links.iter().for_each(|link| link.delay(Duration::from_millis(400)));
    let config = ZooKeeperConfig::new(links.iter().map(Proxy::endpoint)).digest("app", "pw");
    let builder = long_timeout_builder(ZooKeeperBackend::new(config).unwrap()).namespace(namespace());
    let refused = builder.connect().await.unwrap_err();
    assert!(refused.to_string().contains("different ensembles"), "{refused}");
}
