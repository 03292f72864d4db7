//! Mangles URLs, connection strings and keys around a secret, and checks that neither the library
//! nor the CLI repeats the secret.

use std::error::Error;

use leasehold::backend::ServiceUrl;
use leasehold::tls::Tls;
use leasehold_core::backend::RandomSource;
use leasehold_fixtures::certificates::Authority;

use crate::fixture::{output, text};

const SEED: u64 = 1;
const SECRET: &str = "swordfish";

/// Connection strings, with `SECRET` for the password.
const TEMPLATES: [&str; 14] = [
    "etcd://root:SECRET@127.0.0.1:1,127.0.0.1:2/prod?root=/app&ttl=5s",
    "etcds://root@127.0.0.1:1?tls_cert=SECRET&tls_key=SECRET",
    "zookeeper://app:SECRET@127.0.0.1:1/prod?root=/app&auth=digest",
    "redis://:SECRET@127.0.0.1:1/0",
    "redis://app@127.0.0.1:1?password_env=SECRET",
    "redis://app@127.0.0.1:1?password_file=SECRET",
    "redis+sentinel://127.0.0.1:1/main?sentinel_password=SECRET&ttl=5s",
    "postgres://app:SECRET@127.0.0.1:1/shop?sslmode=disable",
    "postgres://app@127.0.0.1:1/shop?sslmode=disable&password=SECRET&ttl=5s",
    "kubernetes://app:SECRET@locks",
    "jdbc:postgresql://127.0.0.1:1/shop?user=app&password=SECRET",
    "host=127.0.0.1 port=1 password=SECRET dbname=shop",
    "Server=127.0.0.1;Password=SECRET;Database=shop",
    "127.0.0.1:1,password=SECRET,ssl=true",
];

const SEPARATORS: [&str; 18] =
    ["", ":", "/", "//", "@", "?", "&", "=", ",", ";", "#", " ", "\n", "\r\n", "\\n", "\"", "%", "\u{feff}"];

struct Mangler(RandomSource);

impl Mangler {
    fn new() -> Self {
        Self(RandomSource::seeded(SEED))
    }

    fn pick<T: Copy>(&self, choices: &[T]) -> T {
        let number = self.0.next_u64().unwrap() % choices.len() as u64;
        choices[number as usize]
    }

    /// Replaces or extends one of the separators in `text`, or cuts the text short at one.
    fn mangle(&self, text: &str) -> String {
        let places: Vec<_> = text.match_indices(|c| ":/@?&=,; \n".contains(c)).collect();
        let (at, old) = self.pick(&places);
        let before = &text[..at];
        let after = &text[at + old.len()..];
        let new = self.pick(&SEPARATORS);

        match self.pick(&[0, 0, 1, 2, 3]) {
            0 => format!("{before}{new}{after}"),
            1 => format!("{before}{old}{new}{after}"),
            2 => format!("{before}{new}{old}{after}"),
            _ => before.to_owned(),
        }
    }

    /// Returns a connection string with a slip in its syntax or a separator in its password.
    fn connection_string(&self) -> String {
        let template = self.pick(&TEMPLATES);
        if self.pick(&[true, true, false]) {
            return self.mangle(template).replace("SECRET", SECRET);
        }

        let separator = self.pick(&SEPARATORS);
        template.replace("SECRET", &format!("{SECRET}{separator}{SECRET}"))
    }
}

/// Returns everything that `main`, `unwrap` or an error reporter could print.
fn report(error: &dyn Error) -> String {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    chain.map(|error| format!("{error}\n{error:?}\n")).collect()
}

fn assert_hidden(secret: &str, shown: &str, input: &str) {
    let bytes = format!("{:?}", secret.as_bytes());
    let is_shown = shown.contains(secret) || shown.contains(bytes.trim_matches(['[', ']']));
    assert!(!is_shown, "{input:?} shows its secret: {shown}");
}

#[test]
fn the_library_never_shows_the_password_of_a_mangled_url() {
    let mangler = Mangler::new();
    for _ in 0..20_000 {
        let url = mangler.connection_string();

        let built = match leasehold::builder(&url) {
            Ok(builder) => format!("{builder:?}"),
            Err(error) => report(&error),
        };
        let parsed = ServiceUrl::parse(&url);
        assert_hidden(SECRET, &format!("{built} {parsed:?}"), &url);
    }
}

#[test]
fn the_library_never_shows_a_mangled_key() {
    let authority = Authority::new("own");
    let identity = authority.sign_client("app");
    let secret = &identity.key.lines().nth(2).unwrap()[..16];
    let both = format!("{}{}", identity.certificate, identity.key);

    let mangler = Mangler::new();
    let mut errors = 0;
    for _ in 0..500 {
        let pem = mangler.pick(&[&identity.key, &both]);
        let line_break = mangler.pick(&["\n", "\n", "\r\n", " ", "\\n", ""]);
        let pem = mangler.mangle(pem).replace('\n', line_break);

        let trusted = Tls::new().authorities(&authority.pem);
        let tls = match mangler.pick(&[0, 1, 2, 3]) {
            0 => Ok(trusted.identity(&identity.certificate, &pem)),
            1 => Ok(trusted.identity(&pem, &identity.key)),
            2 => Ok(trusted.authorities(&pem)),
            _ => trusted.identity_files(&pem, &pem),
        };
        let config = tls.map(|tls| leasehold::redis::RedisConfig::new("127.0.0.1:1").tls(tls));

        if let Err(error) = config.and_then(leasehold::redis::RedisBackend::new) {
            assert_hidden(secret, &report(&error), &pem);
            errors += 1;
        }
    }
    assert!(errors > 250, "only {errors} keys were rejected");
}

#[tokio::test]
async fn the_cli_never_shows_the_password_of_a_mangled_url() {
    let mangler = Mangler::new();
    for _ in 0..300 {
        let url = mangler.connection_string();
        // Each command line has a usage error, so nothing connects.
        let arguments = mangler.pick(&[
            &["--url", "URL", "who"][..],
            &["doctor", "--url", "URL", "URL"],
            &["URL", "ls"],
            &["doctor", "URL"],
            &["who", "job", "URL"],
            &["who", "job", "--recipe", "URL"],
            &["run", "job", "URL"],
            &["run", "job", "--wait", "URL", "--", "true"],
        ]);
        let arguments: Vec<_> =
            arguments.iter().map(|&word| if word == "URL" { &url } else { word }).collect();

        let ended = output("", &arguments).await;
        assert_eq!(ended.status.code(), Some(64), "{arguments:?}: {ended:?}");
        assert_hidden(SECRET, &text(&ended.stderr), &arguments.join(" "));
    }
}

#[tokio::test]
async fn a_connection_string_in_the_wrong_form_or_place_is_explained_but_not_shown() {
    let url = "redis://:swordfish@127.0.0.1:1";
    for (url, arguments, cause) in [
        ("host=db password=swordfish", &["ls"][..], "key=value"),
        ("swordfish", &["ls"], "must be a URL"),
        ("redis://:swordfish", &["ls"], "followed by @"),
        ("", &["--url", "host=db", "password=swordfish", "ls"], "subcommand"),
        ("", &["doctor", url], "LEASEHOLD_URL"),
        (url, &["who", url], "LEASEHOLD_URL"),
        (url, &["who", "postgresql+psycopg://app:swordfish@db/shop"], "LEASEHOLD_URL"),
        (url, &["who", "https://root:swordfish@etcd:2379"], "LEASEHOLD_URL"),
        (url, &["who", "host=db password = swordfish"], "LEASEHOLD_URL"),
        (url, &["who", "Server=db;Pwd=swordfish"], "LEASEHOLD_URL"),
        (url, &["run", "job", "--", "psql postgres://app:swordfish@db"], "sh -c"),
        (url, &["schedule", "pause", "etcd://root:swordfish/prod"], "LEASEHOLD_URL"),
    ] {
        let ended = output(url, arguments).await;
        let message = text(&ended.stderr);

        assert_eq!(ended.status.code(), Some(64), "{arguments:?}: {message}");
        assert!(message.contains(cause), "{arguments:?}: {message}");
        assert_hidden(SECRET, &message, url);
    }
}

#[tokio::test]
async fn a_key_in_place_of_a_name_is_not_shown() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("sqlite://{}", directory.path().join("locks.db").display());
    let one_line = format!("-----BEGIN PRIVATE KEY----- {SECRET} -----END PRIVATE KEY-----");
    let without_boundaries = SECRET.repeat(100);

    for (key, cause) in [(one_line, "private key"), (without_boundaries, "at most 255 bytes")] {
        let ended = output(&url, &["who", "--", &key]).await;
        let message = text(&ended.stderr);

        assert_eq!(ended.status.code(), Some(64), "{ended:?}");
        assert!(message.contains(cause), "{message}");
        assert_hidden(SECRET, &message, &key);
    }
}

#[tokio::test]
async fn a_url_without_a_password_is_a_valid_lock_name() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("sqlite://{}", directory.path().join("locks.db").display());

    for name in [
        "migrate:postgres://db/shop",
        "postgres://[::1]:5432/shop",
        "etcd://a:2379,b:2379/jobs:nightly",
        "copy redis://a:6379 to redis://b:6379",
        "https://example.org:8443/@alice",
        "ssh://git@example.org:22/app",
    ] {
        let ended = output(&url, &["run", name, "--", "true"]).await;
        assert!(ended.status.success(), "{name}: {ended:?}");
    }
}
