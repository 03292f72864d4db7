//! Passwords and certificates as editors, shells and secret stores deliver them.

use std::fs;
use std::path::{Path, PathBuf};

use leasehold_fixtures::certificates::{Authority, LOCAL_HOSTS};
use leasehold_fixtures::servers::{RedisServer, ServerOptions, ServerTls};
use rustix::fs::{CWD, Mode, mkfifoat};
use tokio::net::unix::pipe;
use tokio::time::{sleep, timeout};

use crate::fixture::{TEST_TIMEOUT, check, command, spawn_cli};

/// Returns `text` as Notepad and PowerShell save it.
fn saved_on_windows(text: &str) -> [Vec<u8>; 2] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [text.clone().into_bytes(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()]
}

#[tokio::test]
async fn credentials_work_as_windows_saves_them() {
    let authority = Authority::new("own");
    let own = authority.sign_for(&LOCAL_HOSTS);
    let client = authority.sign_client("app");
    let tls = ServerTls::new(own.certificate, own.key, authority.pem.clone());
    let server = RedisServer::start(ServerOptions::default().tls(tls)).await;
    server.command(&["ACL", "SETUSER", "app", "on", ">hunter2", "~*", "&*", "+@all"]).await;

    let dir = tempfile::tempdir().unwrap();
    let files = [
        ("tls_ca", authority.pem.as_str()),
        ("tls_cert", &client.certificate),
        ("tls_key", &client.key),
        ("password_file", "hunter2\n"),
    ];
    for encoding in 0..2 {
        let mut url = format!("rediss://app@{}?", server.tls_endpoint());
        for (option, text) in files {
            let path = dir.path().join(option);
            fs::write(&path, &saved_on_windows(text)[encoding]).unwrap();
            url += &format!("&{option}={}", path.display());
        }
        check(&format!("{url}\r\n"), "run job -- true", 0).await;
    }

    let url = format!("redis://app@{}?password_env=APP_PASSWORD", server.endpoint());
    let ended = command(&url, &["ls"]).env("APP_PASSWORD", "\u{feff}hunter2\r\n").output().await.unwrap();
    assert!(ended.status.success(), "{ended:?}");
}

/// Creates a named pipe, and returns it with a URL that reads its password from the pipe.
fn password_pipe(dir: &Path) -> (PathBuf, String) {
    let path = dir.join("password");
    mkfifoat(CWD, &path, Mode::RWXU).unwrap();

    let url = format!("redis://app@127.0.0.1:1?password_file={}", path.display());
    (path, url)
}

/// Opens the pipe for writing, which fails until it has a reader.
async fn wait_for_reader(path: &Path) -> pipe::Sender {
    loop {
        match pipe::OpenOptions::new().open_sender(path) {
            Ok(sender) => return sender,
            Err(_) => sleep(std::time::Duration::from_millis(10)).await,
        }
    }
}

#[tokio::test]
async fn wait_applies_to_a_stalled_password_pipe() {
    let dir = tempfile::tempdir().unwrap();
    let (_, url) = password_pipe(dir.path());

    for line in ["run job", "once job", "run --layout redis-py --path job"] {
        let message = check(&url, &format!("{line} --wait 1s -- true"), 69).await;
        assert!(message.contains("file could not be read within 1s"), "{message}");
    }
}

#[tokio::test]
async fn sigterm_interrupts_a_stalled_password_pipe() {
    for line in [
        "run job -- true",
        "run --layout redis-py --path job -- true",
        "once job -- true",
        "elect job --value me",
        "cron job --every 1h -- true",
        "doctor",
        "ls",
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (path, url) = password_pipe(dir.path());
        let mut cli = spawn_cli(&url, &line.split(' ').collect::<Vec<_>>());
        let _silent = timeout(TEST_TIMEOUT, wait_for_reader(&path)).await.expect(line);

        cli.terminate();
        timeout(TEST_TIMEOUT, cli.wait()).await.expect(line);
    }
}
