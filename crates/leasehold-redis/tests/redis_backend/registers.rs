//! Listing and deletion of registers.

use leasehold_core::backend::{BackendErrorKind, DeleteOutcome, KeyKind};

use crate::access::PERMISSIONS;
use crate::fixture::*;

#[tokio::test]
async fn registers_can_be_listed_and_deleted_on_a_full_server() {
    let server = server().await;
    let session = open(&server.endpoint(), LONG_TTL).await;
    let version = written(session.write(&register("r"), write("v")).await);
    server.command(&["ZADD", &key("registers"), "0", "registers/evicted"]).await;
    server.command(&["CONFIG", "SET", "maxmemory", "1"]).await;
    assert_eq!(kind(session.write(&register("new"), write("v")).await), BackendErrorKind::Unavailable);
    assert_eq!(session.registers(KeyKind::Register, "", "", 10).await.unwrap(), [register("r")]);
    assert_eq!(session.delete(&register("r"), version).await.unwrap(), DeleteOutcome::Deleted);
    assert_eq!(server.keys("*:register*").await, [key("register:!format")]);
}

#[tokio::test]
async fn listing_prunes_manually_deleted_registers() {
    let server = server().await;
    let session = open(&server.endpoint(), LONG_TTL).await;
    for number in 100..200 {
        session.write(&register(&number.to_string()), write("v")).await.unwrap();
        if number % 40 != 0 {
            server.command(&["DEL", &key(&format!("register:registers/{number}"))]).await;
        }
    }
    assert_eq!(
        session.registers(KeyKind::Register, "", "", 3).await.unwrap(),
        [register("120"), register("160")]
    );
    assert_eq!(server.command(&["ZCARD", &key("registers")]).await.text(), "2");
}

#[tokio::test]
async fn a_write_reindexes_a_register_after_the_index_is_lost() {
    let server = server().await;
    let session = open(&server.endpoint(), LONG_TTL).await;
    let index = key("registers");
    let version = written(session.write(&register("r"), write("v")).await);
    server.command(&["SET", &index, "foreign"]).await;
    assert_fails(session.registers(KeyKind::Register, "", "", 1).await, BackendErrorKind::Corrupt, &index);
    assert_fails(session.write(&register("r"), write("w")).await, BackendErrorKind::Corrupt, &index);
    assert_fails(session.delete(&register("r"), version).await, BackendErrorKind::Corrupt, &index);
    assert_eq!(session.read(&register("r")).await.unwrap().unwrap().version, version);
    server.command(&["DEL", &index]).await;
    assert_eq!(session.registers(KeyKind::Register, "", "", 1).await.unwrap(), []);
    session.write(&register("r"), write("w")).await.unwrap();
    assert_eq!(session.registers(KeyKind::Register, "", "", 1).await.unwrap(), [register("r")]);
}

#[tokio::test]
async fn the_documented_permissions_allow_listing_and_deletion() {
    let server = server().await;
    server.command(&[&["ACL", "SETUSER", "app", "on", ">pw"], &PERMISSIONS[..]].concat()).await;
    let config = leasehold_redis::RedisConfig::new(server.endpoint()).user("app", "pw");
    let session = open_over(config, LONG_TTL).await;
    let version = written(session.write(&register("r"), write("v")).await);
    assert_eq!(session.registers(KeyKind::Register, "", "", 1).await.unwrap(), [register("r")]);
    assert_eq!(session.delete(&register("r"), version).await.unwrap(), DeleteOutcome::Deleted);
    // A deletion without a message would leave the waiters asleep.
    let version = written(session.write(&register("r"), write("v")).await);
    server.command(&["ACL", "SETUSER", "app", "resetchannels"]).await;
    assert_eq!(kind(session.delete(&register("r"), version).await), BackendErrorKind::PermissionDenied);
    assert_eq!(session.registers(KeyKind::Register, "", "", 1).await.unwrap(), [register("r")]);
}
