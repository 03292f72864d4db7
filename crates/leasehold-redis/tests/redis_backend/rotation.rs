//! Passwords that change while sessions are open, and channels that are refused.

use std::fs;
use std::path::PathBuf;

use leasehold::redis::SingleKeyClient;
use leasehold::{Coordinator, ErrorKind};
use leasehold_fixtures::servers::{RedisClient, RedisServer, Sentinel, Server, ServerOptions};
use leasehold_fixtures::until;

use crate::fixture::*;

/// Gives the user `app` only this password, and writes it into the returned file.
async fn set_password(server: &RedisServer, password: &str) -> PathBuf {
    let rule = format!(">{password}");
    server.command(&["ACL", "SETUSER", "app", "on", "resetpass", &rule, "~*", "&*", "+@all"]).await;
    let file = server.dir().join("password");
    fs::write(&file, format!("{password}\n")).unwrap();
    file
}

async fn url(server: &RedisServer) -> String {
    let file = set_password(server, "old").await;
    format!("redis://app@{}?ttl=10m&password_file={}", server.endpoint(), file.display())
}

/// Closes the connections to the server, and waits until `coordinator` has a new connection.
async fn reconnect(server: &RedisServer, coordinator: &Coordinator) {
    server.command(&["CLIENT", "KILL", "TYPE", "normal"]).await;
    soon(coordinator.mutex("other").lock()).await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn a_single_key_lock_uses_the_new_password() {
    let server = server().await;
    let keys = SingleKeyClient::from_url(&url(&server).await).unwrap().connect().await.unwrap();
    let guard = keys.lock("key").lock().await.unwrap();
    set_password(&server, "new").await;
    server.command(&["CLIENT", "KILL", "USER", "app"]).await;
    soon(guard.release()).await.unwrap();
}

#[tokio::test]
async fn the_sentinel_password_is_reloaded_on_reconnect() {
    let primary = server().await;
    let monitor = format!("sentinel monitor m {} 1", primary.endpoint().replace(':', " "));
    let options = ServerOptions::default().config_line(monitor).config_line("requirepass old");
    let sentinel: Server<Sentinel> = Server::start(options).await;
    let file = sentinel.dir().join("password");
    let url = format!(
        "redis+sentinel://{}/m?ttl=10m&accept_data_loss=true&sentinel_password_file={}",
        sentinel.endpoint(),
        file.display()
    );

    fs::write(&file, "wrong").unwrap();
    assert_eq!(leasehold::connect(&url).await.unwrap_err().kind(), ErrorKind::Unauthenticated);

    fs::write(&file, "old").unwrap();
    let coordinator = leasehold::connect(&url).await.unwrap();
    let guard = coordinator.mutex("a").lock().await.unwrap();

    let mut admin = RedisClient::connect(&sentinel.endpoint()).await.unwrap();
    admin.command(&["AUTH", "old"]).await.unwrap();
    assert_eq!(
        admin.command(&["ACL", "SETUSER", "default", "resetpass", ">new"]).await.unwrap().text(),
        "OK"
    );

    fs::write(&file, "new").unwrap();
    reconnect(&primary, &coordinator).await;
    guard.release().await.unwrap();
}

#[tokio::test]
async fn an_acl_denial_on_one_pubsub_channel_does_not_affect_other_waiters() {
    let server = server().await;
    server.command(&["ACL", "SETUSER", "few", "on", ">pw", "~*", "+@all", "resetchannels", "&*ok*"]).await;
    let admin = new_coordinator(&server.endpoint(), LONG_TTL).await;
    let user = leasehold::connect(&format!("redis://few:pw@{}?ttl=10m", server.endpoint())).await.unwrap();

    let names = ["ok1", "ok2", "secret", "ok3", "ok4"];
    for name in names {
        admin.barrier(name).set().await.unwrap();
    }

    let [first, second, refused, third, fourth] = names.map(|name| {
        let barrier = user.barrier(name);
        tokio::spawn(async move { barrier.wait().await })
    });
    assert_eq!(soon(refused).await.unwrap().unwrap_err().kind(), ErrorKind::PermissionDenied);
    until(async || server.command(&["PUBSUB", "CHANNELS"]).await.texts().len() == 4).await;

    for name in names {
        admin.barrier(name).lift().await.unwrap();
    }
    for wait in [first, second, third, fourth] {
        soon(wait).await.unwrap().unwrap();
    }
}
