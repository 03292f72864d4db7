//! Passwords from files and variables, certificates, and their error messages.

use std::process::{Output, Stdio};

use leasehold_fixtures::certificates::{Authority, LOCAL_HOSTS};
use leasehold_fixtures::servers::{EtcdServer, RedisServer, ServerOptions, ServerTls};
use tokio::process::Command;
use tokio::time::timeout;

use crate::fixture::TEST_TIMEOUT;

async fn output(url: &str, arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_leasehold"));
    command
        .args(arguments)
        .env("LEASEHOLD_URL", url)
        .env("APP_PASSWORD", "hunter2-of-the-command")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    timeout(TEST_TIMEOUT, command.output()).await.expect("the process exits").unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[tokio::test]
async fn password_does_not_appear_in_the_process_list() {
    let server = RedisServer::start(ServerOptions::default()).await;
    server
        .command(&["ACL", "SETUSER", "app", "reset", "on", ">hunter2-of-the-command", "~*", "&*", "+@all"])
        .await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("password");
    std::fs::write(&file, "hunter2-of-the-command\n").unwrap();

    // Prints the command lines of all processes, which every user can read.
    let list = "cat /proc/[0-9]*/cmdline | tr '\\0' ' '";
    for option in ["password_env=APP_PASSWORD".to_owned(), format!("password_file={}", file.display())] {
        let url = format!("redis://app@{}?{option}", server.endpoint());
        let ran = output(&url, &["run", "nightly", "--", "sh", "-c", list]).await;
        assert_eq!(ran.status.code(), Some(0), "{}", text(&ran.stderr));
        let seen = text(&ran.stdout);
        assert!(seen.contains("__leash") && !seen.contains("hunter2-of-the-command"), "{seen}");
    }

    for arguments in [&["ls"][..], &["run", "nightly", "--wait", "1h", "--", "true"]] {
        let wrong = output(&format!("redis://app:wrong@{}", server.endpoint()), arguments).await;
        assert_eq!(wrong.status.code(), Some(77), "{}", text(&wrong.stderr));
    }

    let missing = output(&format!("redis://app@{}?password_env=NO_SUCH", server.endpoint()), &["ls"]).await;
    assert_eq!(missing.status.code(), Some(64));
    assert!(text(&missing.stderr).contains("password_env"), "{}", text(&missing.stderr));
}

#[tokio::test]
async fn doctor_reports_an_untrusted_certificate() {
    let own = Authority::new("own");
    let other = Authority::new("other");
    let identity = own.sign_for(&LOCAL_HOSTS);
    let dir = tempfile::tempdir().unwrap();
    let trusted = dir.path().join("ca.pem");
    let stranger = dir.path().join("other.pem");
    std::fs::write(&trusted, &own.pem).unwrap();
    std::fs::write(&stranger, other.pem).unwrap();
    let tls = ServerTls::new(identity.certificate, identity.key, own.pem);
    let server = EtcdServer::start(ServerOptions::default().tls(tls)).await;
    let at = server.tls_endpoint();
    let sound = output(&format!("etcds://{at}?tls_ca={}", trusted.display()), &["doctor"]).await;
    assert_eq!(sound.status.code(), Some(0), "{}{}", text(&sound.stdout), text(&sound.stderr));
    let wrong = output(&format!("etcds://{at}?tls_ca={}", stranger.display()), &["doctor"]).await;
    assert_eq!(wrong.status.code(), Some(76), "{}{}", text(&wrong.stdout), text(&wrong.stderr));
    let message = text(&wrong.stdout);
    assert!(message.contains("not trusted") && message.contains("tls_ca"), "{message}");
}
