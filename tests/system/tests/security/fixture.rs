//! A lock lifecycle shared by all security setups, and helpers for refused connections.

use std::assert_matches;
use std::time::Duration;

use leasehold::tls::TlsErrorKind;
use leasehold::{Coordinator, Error, ErrorKind, LossReason};
use leasehold_fixtures::certificates::{Authority, Flaw, Identity, LOCAL_HOSTS};
use leasehold_fixtures::servers::ServerTls;
use leasehold_fixtures::spawn_lock;
use leasehold_testkit::is_busy;
pub(crate) use leasehold_testkit::soon;
use tempfile::TempDir;
use tokio::runtime::Handle;

use crate::logs;

/// The time after which an operation counts as hung.
const HANG_TIMEOUT: Duration = Duration::from_secs(120);

/// Connects with long timeouts, because authentication and handshakes are slow at first when the
/// server runs on a busy machine.
pub(crate) async fn connect(url: &str) -> Coordinator {
    connect_result(url, None).await.unwrap_or_else(|error| panic!("{url}: {error:?}"))
}

/// Like `connect`, but uses the test's runtime. All tests share the driver thread, so heavy work on
/// that thread would delay the other tests' renewals.
pub(crate) async fn connect_on_own_runtime(url: &str) -> Coordinator {
    connect_result(url, Some(Handle::current())).await.unwrap_or_else(|error| panic!("{url}: {error:?}"))
}

/// Connects, retrying until the server replies.
async fn connect_result(url: &str, runtime: Option<Handle>) -> Result<Coordinator, Error> {
    logs::start_capture();
    soon(async {
        loop {
            let mut builder =
                leasehold::builder(url)?.connect_timeout(HANG_TIMEOUT).request_timeout(HANG_TIMEOUT);
            if let Some(runtime) = &runtime {
                builder = builder.runtime(runtime.clone());
            }
            match builder.connect().await {
                Err(error) if error.kind() == ErrorKind::Unavailable => {}
                answer => return answer,
            }
        }
    })
    .await
}

/// Returns the server's refusal, and asserts that it contains no secret.
pub(crate) async fn refused(url: &str) -> Error {
    without_secrets(connect_result(url, None).await.map(drop).expect_err(url))
}

/// Asserts that the server refuses `url` with `kind`, and that the message contains `words`.
pub(crate) async fn assert_refused(url: &str, kind: ErrorKind, words: &str) -> Error {
    let error = refused(url).await;
    assert_error(&error, kind, words);
    error
}

/// Like `refused`, but tries only once, because the server may be unable to reply.
pub(crate) async fn unanswered(url: &str) -> Error {
    logs::start_capture();
    without_secrets(soon(leasehold::connect(url)).await.map(drop).expect_err(url))
}

fn without_secrets(error: Error) -> Error {
    assert_no_secret_in(&format!("{error} {error:?}"));
    error
}

/// A substring of every password in these tests.
pub(crate) const SECRET: &str = "hunter2";

/// Asserts that no secret appears in `text` or in this process's logs, at any level.
pub(crate) fn assert_no_secret_in(text: &str) {
    assert!(!text.contains(SECRET), "{text}");
    assert_eq!(logs::leaked(), None);
}

/// Runs two coordinators through acquisition, renewal beyond the TTL, handoff, a register watch,
/// loss and re-acquisition. `end` must terminate the given session on the server side.
pub(crate) async fn run_lock_lifecycle(url: &str, end: impl AsyncFnOnce(&str)) {
    let ours = connect(url).await;
    let theirs = connect(url).await;
    assert_no_secret_in(&format!("{ours:?} {:?}", ours.status().borrow()));

    let mutex = ours.mutex("a");
    let their_mutex = theirs.mutex("a");
    let guard = soon(mutex.lock()).await.unwrap();
    let first = guard.fencing_token();
    assert!(is_busy(soon(their_mutex.try_lock()).await), "the lock is exclusive");

    let waiting = spawn_lock(their_mutex.clone());
    let ttl = ours.status().borrow().ttl.unwrap();
    tokio::time::sleep(ttl + ttl / 8).await;
    assert!(guard.is_held(), "the session is renewed");
    assert!(!waiting.is_finished());

    guard.release().await.unwrap();
    let guard = soon(waiting).await.unwrap().unwrap();
    assert!(guard.fencing_token() > first);

    // Write and watch a register. A busy machine may lose a request, and only conditional writes
    // are resent. A plain write would spend the whole request timeout looking for its result.
    let register = ours.register("r");
    let seen = theirs.register("r");
    let version = soon(register.compare_and_set(0, "v")).await.unwrap();
    let (changed, written) =
        soon(async { tokio::join!(seen.changed(version), register.compare_and_set(version, "w")) }).await;
    written.unwrap();
    assert_eq!(changed.unwrap().unwrap().value, "w");

    // The service terminates the session, and the holder is notified.
    let session = theirs.status().borrow().session.clone().unwrap();
    end(&session).await;
    let reason = soon(guard.lost()).await.reason();
    use LossReason::{DeadlinePassed, EntryRemoved, SessionEnded};
    assert_matches!(reason, SessionEnded | EntryRemoved | DeadlinePassed);

    soon(mutex.lock()).await.unwrap().release().await.unwrap();
    soon(their_mutex.lock()).await.unwrap().release().await.unwrap();

    for coordinator in [ours, theirs] {
        coordinator.shutdown(Duration::from_secs(5)).await.unwrap();
    }
}

/// Certificate files for use in URLs.
pub(crate) struct CertificateFiles {
    dir: TempDir,
    pub(crate) authority: Authority,
    pub(crate) other_authority: Authority,
}

impl CertificateFiles {
    pub(crate) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::new("ours");
        let stranger = Authority::new("another");
        std::fs::write(dir.path().join("ca.pem"), &authority.pem).unwrap();
        std::fs::write(dir.path().join("stranger.pem"), &stranger.pem).unwrap();
        Self { dir, authority, other_authority: stranger }
    }

    /// Returns the TLS settings of a trusted server.
    pub(crate) fn server(&self) -> ServerTls {
        self.of(&self.authority.sign_for(&LOCAL_HOSTS))
    }

    pub(crate) fn of(&self, identity: &Identity) -> ServerTls {
        ServerTls::new(&*identity.certificate, &*identity.key, &*self.authority.pem)
    }

    /// Returns the servers that a client must not trust. Each row also has the client's URL
    /// options, words of the error message, and the cause.
    pub(crate) fn untrusted_servers(&self) -> [(ServerTls, String, &str, TlsErrorKind); 8] {
        let flawed = |flaw| self.of(&self.authority.sign_flawed(flaw));
        let version_1 = self.of(&self.authority.sign_version_1(LOCAL_HOSTS[0]));
        [
            (self.server(), self.other_ca_option(), "not trusted", TlsErrorKind::UntrustedIssuer),
            (self.server(), String::new(), "not trusted", TlsErrorKind::UntrustedIssuer),
            (flawed(Flaw::OtherHost), self.ca_option(), "for another host", TlsErrorKind::HostnameMismatch),
            (flawed(Flaw::Expired), self.ca_option(), "has expired", TlsErrorKind::Expired),
            (flawed(Flaw::NotYetValid), self.ca_option(), "not valid yet", TlsErrorKind::NotYetValid),
            (flawed(Flaw::OnlyCommonName), self.ca_option(), "-ext san=dns:", TlsErrorKind::HostnameMismatch),
            (flawed(Flaw::Authority), self.ca_option(), "CA:FALSE", TlsErrorKind::UnusableCertificate),
            (version_1, self.ca_option(), "X.509 version 1; reissue", TlsErrorKind::UnusableCertificate),
        ]
    }

    /// Returns the URL option for trusting `authority`.
    pub(crate) fn ca_option(&self) -> String {
        format!("tls_ca={}", self.dir.path().join("ca.pem").display())
    }

    pub(crate) fn other_ca_option(&self) -> String {
        format!("tls_ca={}", self.dir.path().join("stranger.pem").display())
    }

    /// Returns the URL options for presenting `identity` and trusting `authority`.
    pub(crate) fn client_cert_options(&self, name: &str, identity: &Identity) -> String {
        let (certificate, key) = identity.write(self.dir.path(), name);
        format!("{}&tls_cert={}&tls_key={}", self.ca_option(), certificate.display(), key.display())
    }

    /// Writes a password file and returns its path.
    pub(crate) fn password(&self, text: &str) -> String {
        let path = self.dir.path().join("password");
        std::fs::write(&path, format!("{text}\n")).unwrap();
        path.display().to_string()
    }
}

pub(crate) fn assert_error(error: &Error, kind: ErrorKind, words: &str) {
    assert_eq!(error.kind(), kind, "{error:?}");
    assert!(error.to_string().contains(words), "{words}: {error}");
}
