//! Kubeconfigs, and the files that they name, as people save and mistype them.

use std::fs;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use leasehold::ErrorKind;
use leasehold_fixtures::certificates::Authority;
use leasehold_fixtures::servers::KubernetesServer;

use crate::fixture::*;

/// Returns a kubeconfig with the given lines for its cluster and its user.
fn yaml(server: &str, cluster: &str, user: &str) -> String {
    let indent = |lines: &str| lines.replace('\n', "\n    ");
    let cluster = indent(cluster);
    let user = indent(user);

    format!(
        "current-context: a
contexts:
- name: a
  context: {{cluster: a, user: a}}
clusters:
- name: a
  cluster:
    server: https://{server}
    {cluster}
users:
- name: a
  user:
    {user}
"
    )
}

fn with_crlf(text: &str) -> Vec<u8> {
    text.replace('\n', "\r\n").into()
}

fn with_mark(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").into()
}

fn in_utf16_le(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").replace('\n', "\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn in_utf16_be(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect()
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn files_work_in_each_encoding_and_with_line_ends_after_values() {
    let fixture = Fixture::new().await;
    let dir = fixture.api().dir().join(&fixture.namespace);
    fs::create_dir(&dir).unwrap();

    let stranger = Authority::new("stranger");
    let identity = stranger.sign_client("app");
    let ours = fs::read_to_string(fixture.api().dir().join("ca.crt")).unwrap();
    let bundle = format!("{}\u{feff}{ours}", stranger.pem);
    let data = BASE64_STANDARD.encode(&ours);
    let wrapped = format!("certificate-authority-data: |\n  {}\n  {}", &data[..76], &data[76..]);

    for save in [with_crlf, with_mark, in_utf16_le, in_utf16_be] {
        for (cluster, user) in [
            ("certificate-authority: ca", "tokenFile: token\nclient-certificate: cert\nclient-key: key"),
            (&wrapped, "token: |\n  app"),
            (&wrapped, r#"auth-provider: {name: oidc, config: {id-token: "app\r\n"}}"#),
        ] {
            for (name, text) in [
                ("config", yaml(&fixture.api().endpoint(), cluster, user).as_str()),
                ("token", "app\n"),
                ("ca", &bundle),
                ("cert", &identity.certificate),
                ("key", &identity.key),
            ] {
                fs::write(dir.join(name), save(text)).unwrap();
            }

            let connected = fixture.try_connect(dir.join("config"), HOUR).await;

            let coordinator = connected.unwrap_or_else(|error| panic!("{user}: {error}"));
            coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();
        }
    }
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn empty_fields_are_unset() {
    let fixture = Fixture::new().await;
    let dir = fixture.api().dir().join(&fixture.namespace);
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("token"), "app").unwrap();

    let empty = |names: &str| names.split(' ').map(|name| format!("{name}: ''\n")).collect::<String>();
    let first = "current-context: ''\nkind: ''\ncontexts: [{name: b, context: {cluster: '', user: ''}}]";
    let cluster =
        empty("tls-server-name proxy-url certificate-authority-data") + "certificate-authority: ../ca.crt";
    let unset = empty("token username password as as-uid client-certificate client-key-data");

    // The plugin only prints a token if it gets its empty argument and variable.
    let plugin = r#"tokenFile: ''
exec:
  command: sh
  interactiveMode: ''
  env: [{name: EMPTY, value: ''}]
  args:
  - -c
  - 'test $#${EMPTY-x} = 1 && echo "status: {token: app, clientCertificateData: \"\", clientKeyData: \"\"}"'
  - sh
  - ''
"#;

    let with_nulls = plugin.replace("value: ''", "value: null").replace("  - ''", "  -");

    for user in ["tokenFile: token", plugin, &with_nulls] {
        let second = yaml(&fixture.api().endpoint(), &cluster, &format!("{unset}{user}"));
        fs::write(dir.join("config"), format!("{first}\n---\nkind: Config\n{second}")).unwrap();

        let connected = fixture.try_connect(dir.join("config"), HOUR).await;

        let coordinator = connected.unwrap_or_else(|error| panic!("{user}: {error}"));
        coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();
    }
}

async fn assert_explained(path: &Path, content: &[u8], cause: &str) {
    fs::write(path, content).unwrap();

    let error = leasehold::connect(&KubernetesServer::url("locks", path)).await.unwrap_err();

    assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{error}");
    assert!(error.to_string().contains(cause), "{cause}: {error}");
    let decimal_bytes = format!("{:?}", b"hunter2");
    for secret in ["hunter2", decimal_bytes.trim_matches(['[', ']'])] {
        assert!(!format!("{error} {error:?}").contains(secret), "{error:?}");
    }
}

#[tokio::test]
async fn an_unusable_kubeconfig_is_explained_without_its_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("config");
    // Each case fails before it connects.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let server = listener.local_addr().unwrap().to_string();

    let authority = Authority::new("ca");
    let block = |label: &str| format!("-----BEGIN {label}-----\nhunter2=\n-----END {label}-----\n");
    for (name, text) in [
        ("cert", authority.sign_client("app").certificate),
        ("one-line", block("PRIVATE KEY").replace('\n', " ")),
        ("encrypted", block("ENCRYPTED PRIVATE KEY")),
        ("mismatched", block("CERTIFICATE").replace("END CERTIFICATE", "END hunter2")),
        ("trusted", authority.pem.clone() + &block("TRUSTED CERTIFICATE")),
        ("text", "hunter2".into()),
    ] {
        fs::write(dir.path().join(name), text).unwrap();
    }

    let insecure = "insecure-skip-tls-verify: true";
    for (cluster, user, cause) in [
        (insecure, "token: |\n  hunter2\n  hunter2", "line break"),
        (insecure, "token: hunter2: x", "at line 13"),
        (insecure, "token: *hunter2", "at line 13"),
        (insecure, "exec: hunter2", "at line 13"),
        (insecure, "client-key-data: hunter2!", "client-key-data is not valid base64"),
        (insecure, "client-key: hunter2", "the client-key file cannot be read"),
        (insecure, "tokenFile: Ab+hunter2", "cannot be read"),
        (insecure, "client-certificate: cert\nclient-key: one-line", "not valid PEM"),
        (insecure, "client-certificate: cert\nclient-key: encrypted", "passphrase"),
        ("certificate-authority: text", "token: hunter2", "certificate-authority is not in PEM format"),
        ("certificate-authority: mismatched", "token: hunter2", "certificate-authority is not valid PEM"),
        ("certificate-authority: trusted", "token: hunter2", "block 2 (TRUSTED CERTIFICATE)"),
        (insecure, "client-certificate: trusted", "block 2 (TRUSTED CERTIFICATE)"),
        (&format!("proxy-url: ftp://me:hunter2@{server}"), "token: hunter2", "proxy"),
    ] {
        assert_explained(&path, yaml(&server, cluster, user).as_bytes(), cause).await;
    }

    let utf16 = in_utf16_le(&yaml(&server, insecure, "token: hunter2"));
    assert_explained(&path, &[&utf16[..], b"\n"].concat(), "UTF-16").await;
    assert_explained(&path, &utf16[2..], "byte order mark").await;
    assert_explained(&path, b"", "no current-context").await;

    // The error shows that the second document's context and the token file were chosen.
    let second = yaml(&server, insecure, "token: ''\ntokenFile: missing");
    let documents = format!("current-context: ''\n---\n{second}");
    assert_explained(&path, documents.as_bytes(), "the token file cannot be read").await;
}

#[tokio::test]
#[ignore = "needs kube-apiserver"]
async fn comments_in_a_certificate_file_are_ignored() {
    let fixture = Fixture::new().await;
    let dir = fixture.api().dir().join(&fixture.namespace);
    fs::create_dir(&dir).unwrap();

    let ours = fs::read(fixture.api().dir().join("ca.crt")).unwrap();
    let config = yaml(&fixture.api().endpoint(), "certificate-authority: ca", "token: app");
    fs::write(dir.join("config"), config).unwrap();

    for comment in [&b"# Z\xfcrich, in Latin-1\n"[..], b"# FOR ENCRYPTED TRAFFIC\n"] {
        fs::write(dir.join("ca"), [comment, &ours].concat()).unwrap();

        let coordinator = fixture.try_connect(dir.join("config"), HOUR).await.unwrap();
        coordinator.mutex("a").lock().await.unwrap().release().await.unwrap();
    }
}
