//! PostgreSQL's URLs and variables, compared with `psql`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Output;
use std::sync::atomic::{AtomicU32, Ordering};

use leasehold::postgres::{PostgresBackend, PostgresConfig};
use leasehold::tls::Tls;
use leasehold::{Coordinator, ErrorKind};
use leasehold_fixtures::certificates::{Authority, Flaw, Identity};
use leasehold_fixtures::long_timeout_builder;
use leasehold_fixtures::servers::{PostgresServer, ServerOptions};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::doctor_smoke_test::query;
use crate::fixture::{BINARY, output, spawn_holder, status, text};

const CLIENT_AUTHENTICATION: &str = "
    local all all trust
    hostssl all certified all cert
    hostssl all encrypted all trust
    hostnossl all plain all trust
    host all certified,encrypted,plain all reject
    host all cleartext,mistyped all password
    host all scram all scram-sha-256
    host all all all trust";

/// Describes the connections of the application `$PGAPPNAME`.
const CONNECTIONS: &str = "SELECT DISTINCT concat_ws(' ', usename, datname, current_setting('cluster_name'),
    CASE WHEN client_addr IS NULL THEN 'socket' WHEN ssl THEN 'tls' ELSE 'tcp' END)
    FROM pg_stat_activity JOIN pg_stat_ssl USING (pid) WHERE application_name = '$PGAPPNAME'";

/// Servers named `a`, `b`, …, with a directory for their sockets and files.
struct Fixture {
    servers: Vec<PostgresServer>,
    dir: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let fixture = Self { servers: Vec::new(), dir: TempDir::new().unwrap() };
        fs::set_permissions(fixture.dir.path(), Permissions::from_mode(0o777)).unwrap();
        fixture.write("hba", CLIENT_AUTHENTICATION);
        fixture
    }

    fn write(&self, name: &str, content: &str) {
        let path = self.dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, content).unwrap();
        fs::set_permissions(path, Permissions::from_mode(if name.ends_with("key") { 0o600 } else { 0o644 }))
            .unwrap();
    }

    fn write_identity(&self, name: &str, identity: &Identity) {
        self.write(&format!("{name}.crt"), &identity.certificate);
        self.write(&format!("{name}.key"), &identity.key);
    }

    async fn shell(&self, script: &str) -> String {
        let ended = Command::new("sh").args(["-ec", script]).current_dir(&self.dir).output().await.unwrap();
        assert!(ended.status.success(), "{script}: {ended:?}");
        text(&ended.stdout).trim().to_owned()
    }

    /// Starts the next server. With a file `<name>.crt`, the server has TLS.
    async fn start(&mut self) {
        let name = char::from(b'a' + self.servers.len() as u8);
        let dir = self.dir.path().display();
        let mut settings = format!("cluster_name={name} unix_socket_directories={dir} hba_file={dir}/hba");
        if self.dir.path().join(format!("{name}.crt")).exists() {
            self.shell(&format!("[ $(id -u) != 0 ] || chown postgres {name}.key")).await;
            settings += &format!(" ssl=on ssl_cert_file={dir}/{name}.crt ssl_key_file={dir}/{name}.key");
            settings += &format!(" ssl_ca_file={dir}/ca.crt");
        }
        let options =
            settings.split(' ').fold(ServerOptions::default(), |all, next| all.arg(format!("--{next}")));
        let server = PostgresServer::start(options).await;
        let roles = ["shop", "certified", "encrypted", "plain", "cleartext", "scram"];
        let roles = roles.map(|role| format!("CREATE ROLE {role} LOGIN SUPERUSER PASSWORD 'p@ss';"));
        query(&server, &roles.concat()).await;
        query(&server, "CREATE DATABASE shop").await;
        self.servers.push(server);
    }

    /// Replaces `$DIR`, `$ENCODED_DIR`, and `$A`, `$B`, … for the ports.
    fn expand(&self, template: &str) -> String {
        let dir = self.dir.path().to_str().unwrap();
        let text = template.replace("$DIR", dir).replace("$ENCODED_DIR", &dir.replace('/', "%2F"));
        self.servers.iter().zip(["$A", "$B", "$C", "$D"]).fold(text, |text, (server, name)| {
            text.replace(name, server.endpoint().rsplit_once(':').unwrap().1)
        })
    }

    /// Runs `program` with only the variables of `case`, which has the form `NAME=VALUE… URL`.
    async fn run(&self, case: &str, program: &str, arguments: &[&str]) -> Output {
        static RUNS: AtomicU32 = AtomicU32::new(0);
        let case = self.expand(case);
        let (variables, url) = case.rsplit_once(' ').unwrap_or(("", &case));
        let mut command = Command::new(program);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", self.dir.path());
        command.env("PGAPPNAME", format!("run{}", RUNS.fetch_add(1, Ordering::Relaxed)));
        command.envs(variables.split(' ').filter_map(|variable| variable.split_once('=')));
        command.arg(if program == BINARY { "--url" } else { "-Xwd" }).arg(url).args(arguments);
        command.current_dir(&self.dir).output().await.unwrap()
    }

    /// Asserts that both programs make the `expected` connection, or that both fail. After a `!`,
    /// `expected` has words of leasehold's error.
    async fn assert_like_psql(&self, cases: &[(&str, &str)]) {
        let ask = |server: &PostgresServer| {
            let url = format!("postgres://leasehold@{}/postgres", server.endpoint());
            format!("env -i PATH=\"$PATH\" psql -XAt -c \"{CONNECTIONS}\" {url}\n")
        };
        self.write("observe", &self.servers.iter().map(ask).collect::<String>());
        for (case, expected) in cases {
            let theirs = self.run(case, "psql", &["-c", "\\! sh observe"]).await;
            let ours = self.run(case, BINARY, &["run", "x", "--", "sh", "observe"]).await;
            if let Some(words) = expected.strip_prefix('!') {
                assert!(!theirs.status.success(), "{case}: {theirs:?}");
                assert!(!ours.status.success() && text(&ours.stderr).contains(words), "{case}: {ours:?}");
            } else {
                assert_eq!(text(&theirs.stdout).trim(), *expected, "{case}: {theirs:?}");
                assert_eq!(text(&ours.stdout).trim(), *expected, "{case}: {ours:?}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_users_of_a_database_share_its_locks() {
    let mut fixture = Fixture::new();
    fixture.start().await;
    let url = |user: &str, path: &str| fixture.expand(&format!("postgres://{user}@127.0.0.1:$A/{path}"));
    let (_holder, _) = spawn_holder(&url("shop", "shop"), "x", &[]).await;
    let try_lock = ["run", "x", "--no-wait", "--", "true"];
    let second = output(&url("leasehold", "shop"), &try_lock).await;
    assert!(text(&second.stderr).contains("is taken"), "{second:?}");
    assert_eq!(status(&url("leasehold", "shop/team"), &try_lock).await, Some(0), "another namespace");
    let schemas = "SELECT FROM pg_namespace WHERE nspname = 'leasehold'";
    assert_eq!(query(&fixture.servers[0], &format!("SELECT EXISTS ({schemas})")).await, ["f"]);

    let names = "SELECT DISTINCT application_name FROM pg_stat_activity WHERE usename = 'shop' ORDER BY 1";
    let (_named, _) = spawn_holder(&url("shop", "shop?application_name=cron"), "y", &[]).await;
    assert_eq!(query(&fixture.servers[0], names).await, ["cron", "leasehold"]);
}

/// Forwards connections to `server`, and reports whether each one starts by asking for TLS.
async fn relay_to(server: String, listener: TcpListener, asks_for_tls: UnboundedSender<bool>) {
    const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

    while let Ok((mut client, _)) = listener.accept().await {
        let mut start = [0; SSL_REQUEST.len()];
        let Ok(_) = client.read_exact(&mut start).await else { continue };
        asks_for_tls.send(start == SSL_REQUEST).unwrap();

        let mut upstream = TcpStream::connect(&server).await.unwrap();
        upstream.write_all(&start).await.unwrap();
        tokio::spawn(async move { copy_bidirectional(&mut client, &mut upstream).await });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_is_only_given_up_if_pg_hba_conf_refuses_it() {
    let mut fixture = Fixture::new();
    let authority = Authority::new("ca");
    let stranger = Authority::new("stranger");
    fixture.write("ca.crt", &authority.pem);
    fixture.write("stranger.crt", &stranger.pem);
    fixture.write_identity("a", &authority.sign_for(&["localhost"]));
    fixture.write_identity("forged", &stranger.sign_client("cleartext"));
    fixture.start().await;

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, mut asks_for_tls) = unbounded_channel();
    tokio::spawn(relay_to(fixture.servers[0].endpoint(), listener, sender));

    for (login, options, error, is_encrypted) in [
        ("cleartext:p%40ss", "", None, true),
        ("cleartext:wrong", "", Some("authentication failed"), true),
        ("mistyped:p%40ss", "", Some("authentication failed"), true),
        ("absent:p%40ss", "", Some("does not exist"), true),
        ("certified:p%40ss", "", Some("client certificate"), true),
        ("cleartext:p%40ss", "?sslrootcert=stranger.crt", Some("not trusted"), true),
        ("cleartext:p%40ss", "?sslcert=forged.crt&sslkey=forged.key", Some(""), true),
        ("plain:p%40ss", "", None, false),
    ] {
        let url = format!("postgres://{login}@{address}/shop{options}");

        let ended = fixture.run(&url, BINARY, &["run", "x", "--", "true"]).await;

        let connections: Vec<_> = std::iter::from_fn(|| asks_for_tls.try_recv().ok()).collect();
        assert_eq!(!connections.contains(&false), is_encrypted, "{url}: {connections:?}");
        assert_eq!(ended.status.success(), error.is_none(), "{url}: {ended:?}");
        assert!(text(&ended.stderr).contains(error.unwrap_or_default()), "{url}: {ended:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for the regular CI checks"]
async fn host_user_and_database_selection_matches_psql() {
    let mut fixture = Fixture::new();
    fixture.start().await;
    fixture.start().await;
    let me = fixture.shell("id -un").await;
    if query(&fixture.servers[0], &format!("SELECT 1 FROM pg_roles WHERE rolname = '{me}'")).await.is_empty()
    {
        query(&fixture.servers[0], &format!("CREATE ROLE \"{me}\" LOGIN SUPERUSER")).await;
    }

    fixture
        .assert_like_psql(&[
            ("postgresql://shop@127.0.0.1:$A", "shop shop a tcp"),
            ("postgres://127.0.0.1:$A/shop", &format!("{me} shop a tcp")),
            ("postgres://shop@localhost:$A/postgres?connect_timeout=10", "shop postgres a tcp"),
            ("postgres://shop@127.0.0.1:$A/absent", "!createdb"),
            ("postgres://shop@/shop?host=$DIR&port=$B", "shop shop b socket"),
            ("postgres://shop@$ENCODED_DIR:$A/shop?sslmode=verify-full", "shop shop a socket"),
            ("postgres://shop@:$A/shop", "!/var/run/postgresql/.s.PGSQL."),
            ("postgres://shop@127.0.0.1:1,127.0.0.1:$B/shop", "shop shop b tcp"),
            ("postgres://shop@/shop?host=/nowhere,127.0.0.1&port=$B", "shop shop b tcp"),
            ("postgres://shop@/shop?host=127.0.0.1,$DIR&port=1,$A", "shop shop a socket"),
            ("postgres://shop@/shop?host=127.0.0.1&port=$A,$B", "!2 ports"),
            (
                "postgres://x@absent:1/y?user=shop&dbname=z&dbname=postgres&host=$DIR&port=$B",
                "shop postgres b socket",
            ),
            ("PGHOST=$DIR PGPORT=$B PGUSER=shop PGDATABASE=postgres postgres://", "shop postgres b socket"),
            (
                "PGHOST=$DIR PGPORT=$B PGUSER=x PGDATABASE=y postgres://shop@127.0.0.1:$A/shop",
                "shop shop a tcp",
            ),
            ("PGPORT=$B postgres://shop@$ENCODED_DIR,$ENCODED_DIR", "!.s.PGSQL.5432"),
            ("postgres://shop@127.0.0.1:$A?target_session_attrs=read-write", "shop shop a tcp"),
            ("PGTARGETSESSIONATTRS=standby postgres://shop@127.0.0.1:$A", "!PGTARGETSESSIONATTRS"),
            ("postgres://scram:p%40ss@127.0.0.1:$A/shop", "scram shop a tcp"),
            ("PGPASSWORD=p@ss postgres://scram@127.0.0.1:$A/shop", "scram shop a tcp"),
            ("PGPASSWORD=p@ss postgres://scram:wrong@127.0.0.1:$A/shop", "!password authentication failed"),
            ("postgres://scram:wrong@127.0.0.1:$A/shop?password=p%40ss", "scram shop a tcp"),
            ("postgres://scram@127.0.0.1:$A/shop", "!PGPASSWORD"),
        ])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for the regular CI checks"]
async fn tls_negotiation_and_verification_match_psql() {
    let mut fixture = Fixture::new();
    let authority = Authority::new("ca");
    let stranger = Authority::new("stranger");

    fixture.write("ca.crt", &authority.pem);
    fixture.write("stranger.crt", &stranger.pem);
    fixture.write_identity("a", &authority.sign_for(&["localhost"]));
    fixture.write_identity("client", &authority.sign_client("certified"));
    fixture.write_identity("forged", &stranger.sign_client("certified"));
    fixture.write("home/.postgresql/root.crt", &authority.pem);
    fixture.write_identity("home/.postgresql/postgresql", &authority.sign_client("certified"));
    fixture.start().await;
    fixture.start().await;

    fixture
        .assert_like_psql(&[
            ("postgres://shop@localhost:$A", "shop shop a tls"),
            ("postgres://shop@localhost:$A?sslmode=disable", "shop shop a tcp"),
            ("postgres://shop@localhost:$A?sslmode=allow", "shop shop a tcp"),
            ("postgres://encrypted@localhost:$A/shop?sslmode=allow", "encrypted shop a tls"),
            ("postgres://encrypted@localhost:$A/shop?sslmode=disable", "!no encryption"),
            ("postgres://plain@localhost:$A/shop?sslmode=prefer", "plain shop a tcp"),
            ("postgres://plain@localhost:$A/shop?sslmode=require", "!pg_hba.conf"),
            ("postgres://shop@localhost:$A?sslmode=require", "shop shop a tls"),
            ("postgres://shop@localhost:$A?sslmode=require&sslrootcert=stranger.crt", "!not trusted"),
            ("postgres://shop@localhost:$B?sslmode=require", "!does not have TLS enabled"),
            ("PGREQUIRESSL=1 postgres://shop@localhost:$B", "!does not have TLS enabled"),
            ("PGSSLMODE=verify-full postgres://shop@localhost:$A", "!sslrootcert"),
            ("PGSSLMODE=verify-full postgres://shop@localhost:$B?sslmode=prefer", "shop shop b tcp"),
            ("postgres://shop@127.0.0.1:$A?sslmode=verify-ca&sslrootcert=ca.crt", "shop shop a tls"),
            ("postgres://shop@127.0.0.1:$A?sslmode=verify-full&sslrootcert=ca.crt", "!another host"),
            ("PGSSLROOTCERT=ca.crt postgres://shop@localhost:$A?sslmode=verify-full", "shop shop a tls"),
            (
                "postgres://certified@localhost:$A/shop?sslcert=client.crt&sslkey=client.key",
                "certified shop a tls",
            ),
            ("PGSSLCERT=forged.crt PGSSLKEY=forged.key postgres://certified@localhost:$A/shop", "!sslcert"),
            ("postgres://certified@localhost:$A/shop", "!client certificate"),
            (
                "HOME=$DIR/home postgres://certified@localhost:$A/shop?sslmode=verify-full",
                "certified shop a tls",
            ),
            ("postgres://scram:p%40ss@localhost:$A/shop?channel_binding=require", "scram shop a tls"),
            ("postgres://scram:p%40ss@localhost:$B/shop?channel_binding=require", "!channel binding"),
            ("PGCHANNELBINDING=require postgres://shop@localhost:$A", "!channel binding"),
        ])
        .await;

    // `psql` has this value only since version 16.
    let system = async |case| fixture.run(case, BINARY, &["run", "x", "--", "true"]).await.status.success();
    assert!(system("SSL_CERT_FILE=ca.crt postgres://shop@localhost:$A?sslrootcert=system").await);
    assert!(!system("SSL_CERT_FILE=ca.crt postgres://shop@127.0.0.1:$A?sslrootcert=system").await);
    assert!(!system("SSL_CERT_FILE=stranger.crt postgres://shop@localhost:$A?sslrootcert=system").await);

    // An unusable block in the system's bundle only matters if the server is untrusted.
    let unusable = authority.pem.replace("CERTIFICATE", "TRUSTED CERTIFICATE");
    fixture.write("unrelated.crt", &(authority.pem.clone() + &unusable));
    fixture.write("needed.crt", &(Authority::new("other").pem + &unusable));
    assert!(system("SSL_CERT_FILE=unrelated.crt postgres://shop@localhost:$A?sslrootcert=system").await);
    let case = "SSL_CERT_FILE=needed.crt postgres://shop@localhost:$A?sslrootcert=system";
    let refused = text(&fixture.run(case, BINARY, &["run", "x", "--", "true"]).await.stderr);
    assert!(refused.contains("SSL_CERT_FILE") && refused.contains("block 2"), "{refused}");

    let connect = async |host| {
        let config = PostgresConfig::new([fixture.expand(host)]).user("encrypted", "").database("shop");
        let backend = PostgresBackend::new(config.tls(Tls::new().authorities(&*authority.pem))).unwrap();
        Coordinator::builder(backend).connect().await.map(drop).map_err(|error| error.kind())
    };
    assert_eq!(connect("localhost:$A").await, Ok(()));
    assert_eq!(connect("127.0.0.1:$A").await, Err(ErrorKind::Untrusted));

    let doctor = fixture.run("postgres://shop@localhost:$A?sslmode=require", BINARY, &["doctor"]).await;
    assert!(doctor.status.success() && !text(&doctor.stdout).contains("pooler"), "{doctor:?}");
}

/// The role `encrypted` can only log in with TLS, and the role `plain` only without.
#[tokio::test(flavor = "multi_thread")]
async fn a_config_prefers_tls_like_a_url() {
    let mut fixture = Fixture::new();
    let authority = Authority::new("ca");
    fixture.write("ca.crt", &authority.pem);
    fixture.write_identity("a", &authority.sign_for(&["elsewhere"]));
    fixture.start().await;
    fixture.start().await;
    let config = |host, role| PostgresConfig::new([fixture.expand(host)]).user(role, "").database("shop");
    let connect = async |config| {
        let builder = long_timeout_builder(PostgresBackend::new(config).unwrap());
        builder.connect().await.map(drop).map_err(|error| error.kind())
    };

    assert_eq!(connect(config("127.0.0.1:$A", "encrypted")).await, Ok(()));
    assert_eq!(connect(config("127.0.0.1:$A", "plain")).await, Ok(()));
    assert_eq!(connect(config("127.0.0.1:$B", "plain")).await, Ok(()));
    let unencrypted = config("127.0.0.1:$A", "encrypted").disable_tls();
    assert_eq!(connect(unencrypted).await, Err(ErrorKind::Unauthenticated));
}

/// PostgreSQL's manual makes a self-signed authority `a`, and a certificate `b` without extensions.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for the regular CI checks"]
async fn self_signed_v1_and_expired_certificate_handling_matches_psql() {
    let mut fixture = Fixture::new();
    let authority = Authority::new("ca");
    fixture.write("ca.crt", &authority.pem);
    fixture.write_identity("c", &authority.sign_flawed(Flaw::Expired));
    fixture
        .shell(
            "new='openssl req -new -nodes -subj /CN=localhost'
        $new -x509 -addext subjectAltName=DNS:localhost -keyout a.key -out a.crt
        $new -x509 -addext subjectAltName=DNS:localhost -keyout other.key -out other.crt
        $new -keyout b.key | openssl x509 -req -CA a.crt -CAkey a.key -CAcreateserial -out b.crt
        openssl x509 -in other.crt -signkey other.key -days -1 -out d.crt
        cp other.key d.key",
        )
        .await;

    for _ in 0..4 {
        fixture.start().await;
    }

    fixture
        .assert_like_psql(&[
            ("postgres://shop@localhost:$A?sslmode=verify-full&sslrootcert=a.crt", "shop shop a tls"),
            ("postgres://shop@127.0.0.1:$A?sslmode=verify-full&sslrootcert=a.crt", "!another host"),
            ("postgres://shop@localhost:$A?sslmode=verify-ca&sslrootcert=other.crt", "!sslrootcert"),
            (
                "postgres://scram:p%40ss@localhost:$B/shop?sslmode=require&channel_binding=require",
                "scram shop b tls",
            ),
            ("postgres://shop@localhost:$C?sslmode=require", "shop shop c tls"),
            ("postgres://shop@localhost:$C?sslmode=verify-ca&sslrootcert=ca.crt", "!expired"),
            ("postgres://shop@localhost:$D?sslmode=verify-ca&sslrootcert=d.crt", "!expired"),
        ])
        .await;
}
