//! Reconnecting to a server that enforces SASL, which takes a new client if there are watches.

use std::sync::Arc;

use leasehold_core::backend::{BackendError, KeyKind, KeyPath, LossReason, RegisterWriteOutcome, Session};
use leasehold_core::config::Namespace;
use leasehold_core::{Coordinator, LossCause};
use leasehold_fixtures::servers::ZooKeeperServer;
use leasehold_fixtures::{long_timeout_builder, spawn_lock, until};
use leasehold_testkit::proxy::Proxy;
use tempfile::NamedTempFile;
use tokio::task::JoinHandle;

use crate::fixture::*;
use crate::registers::write;
use crate::request_log::{Request, RequestLog};
use crate::sasl_fixture::{ENFORCE_SASL, open_session, sasl_backend, sasl_options, set_password};

/// The request that restores one-shot watches.
const SET_WATCHES: Request = Request::Other(101);

/// Starts a server that only admits the SASL user `app`, and returns it with its JAAS file.
async fn enforcing_server() -> (ZooKeeperServer, NamedTempFile) {
    let (options, jaas) = sasl_options();
    (ZooKeeperServer::start(options.arg(ENFORCE_SASL)).await, jaas)
}

async fn connect(endpoint: &str, namespace: &Namespace) -> Coordinator {
    let builder = long_timeout_builder(sasl_backend(endpoint)).namespace(namespace.clone());
    builder.ttl(2 * TTL).connect().await.unwrap()
}

/// Makes `session` wait for a change to an existing register. Returns once its client has the
/// watch, which must be the server's only one.
async fn spawn_register_watch(
    server: &ZooKeeperServer,
    session: &Arc<dyn Session>,
    register: &KeyPath,
    seen: u64,
) -> JoinHandle<Result<(), BackendError>> {
    let watcher = session.clone();
    let path = register.clone();
    let changed = tokio::spawn(async move { watcher.register_changed(&path, seen).await });

    // Replies arrive in order, so the client knows about its watch once this request returns.
    until(async || watches(server).await == 1).await;
    soon(retry_transient(|| session.own_entries())).await;
    changed
}

#[tokio::test]
async fn holders_waiters_and_watchers_survive_repeated_reconnections() {
    let (server, _jaas) = enforcing_server().await;
    let link = Proxy::start(&server.endpoint()).await;
    let ns = namespace();
    let ours = connect(&link.endpoint(), &ns).await;
    let theirs = connect(&link.endpoint(), &ns).await;
    let sessions = || [&ours, &theirs].map(|coordinator| coordinator.status().borrow().session.clone());
    let first_sessions = sessions();

    for name in ["first", "second"] {
        let guard = soon(ours.mutex(name).lock()).await.unwrap();
        let waiting = spawn_lock(theirs.mutex(name));
        let member = soon(ours.group(name).join("old")).await.unwrap();
        let mut members = theirs.group(name).watch().unwrap();
        let mut until_value = async |value: &str| {
            while !members.next().await.unwrap().iter().any(|member| member.value() == value) {}
        };
        soon(until_value("old")).await;
        until(async || watches(&server).await >= 2).await;
        for coordinator in [&ours, &theirs] {
            soon(coordinator.register(name).read()).await.unwrap();
        }

        link.reset();
        link.heal();

        // The service only accepts this write while the holder's node exists.
        until(async || ours.register(name).write_held(&guard, "v").await.is_ok()).await;
        soon(theirs.register(name).read()).await.unwrap();
        assert!(guard.is_held() && !waiting.is_finished());

        soon(member.set_value("new")).await.unwrap();
        soon(until_value("new")).await;
        soon(guard.release()).await.unwrap();
        soon(soon(waiting).await.unwrap().unwrap().release()).await.unwrap();
        assert_eq!(sessions(), first_sessions);
    }
}

#[tokio::test]
async fn a_new_client_brings_its_server_up_to_date_before_it_reads() {
    let (server, _jaas) = enforcing_server().await;
    let log = RequestLog::start(server.endpoint()).await;
    let link = Proxy::start(&log.endpoint).await;
    let ns = namespace();
    let session = open_session(&link.endpoint(), &ns).await;
    let other = open_session(&server.endpoint(), &ns).await;
    let register = KeyPath::new(&ns, KeyKind::Register, "r").unwrap();
    let seen = written(other.write(&register, write("old", None)).await);
    let changed = spawn_register_watch(&server, &session, &register, seen).await;

    link.cut();
    written(other.write(&register, write("new", None)).await);
    link.heal();
    soon(changed).await.unwrap().unwrap();

    let requests = log.take();
    let after_refusal = requests.iter().skip_while(|request| **request != SET_WATCHES);
    let mut before_read = after_refusal.take_while(|request| **request != Request::GetData);
    assert!(before_read.any(|request| *request == Request::Check), "{requests:?}");
}

/// After a restore, another write gets the marker and the data version of a forgotten write.
#[tokio::test]
async fn a_new_client_rejects_a_version_rolled_back_by_a_restore() {
    let (server, _jaas) = enforcing_server().await;
    let link = Proxy::start(&server.endpoint()).await;
    let ns = namespace();
    let session = open_session(&link.endpoint(), &ns).await;
    let other = open_session(&server.endpoint(), &ns).await;
    let register = KeyPath::new(&ns, KeyKind::Register, "r").unwrap();

    let seen = written(other.write(&register, write("first", None)).await);
    let changed = spawn_register_watch(&server, &session, &register, seen).await;
    link.cut();
    let saved = written(other.write(&register, write("saved", None)).await);
    link.heal();
    soon(changed).await.unwrap().unwrap();

    server.back_up().await;
    let forgotten = soon(retry_transient(|| session.write(&register, write("forgotten", Some(saved))))).await;
    let forgotten = written(Ok(forgotten));
    server.restore().await;
    server.restart().await;
    // The new session raises the zxid, so the server accepts the first session again.
    let newest = open_session(&server.endpoint(), &ns).await;
    written(newest.write(&register, write("new", Some(saved))).await);

    let late = soon(retry_transient(|| session.write(&register, write("late", Some(forgotten))))).await;
    assert_eq!(late, RegisterWriteOutcome::VersionDiffers);
}

#[tokio::test]
async fn a_changed_password_ends_the_session() {
    let (server, jaas) = enforcing_server().await;
    let coordinator = connect(&server.endpoint(), &namespace()).await;
    let guard = soon(coordinator.mutex("a").lock()).await.unwrap();
    until(async || watches(&server).await == 1).await;

    set_password(&jaas, "changed");
    server.kill().await;
    server.restart().await;

    let loss = soon(guard.lost()).await;
    assert_eq!(loss.reason(), LossReason::SessionEnded, "{loss}");
    assert_eq!(loss.cause(), Some(LossCause::LoginRefused), "{loss}");
}
