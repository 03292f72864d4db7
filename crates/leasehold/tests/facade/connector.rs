//! Tests of a connector with third-party schemes.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold::memory::MemoryService;
use leasehold::{Connector, Error, ErrorKind};
use leasehold_core::backend::{BackendError, BackendErrorKind, LockBackend, Scheme, ServiceUrl};
use leasehold_testkit::is_busy;

/// The URL parts that the scheme received.
type RecordedOptions = Arc<Mutex<Vec<(Option<String>, Option<Duration>)>>>;

#[derive(Debug, Clone)]
struct CustomScheme {
    names: &'static [&'static str],
    service: MemoryService,
    recorded: RecordedOptions,
}

impl CustomScheme {
    fn named(names: &'static [&'static str]) -> Self {
        Self { names, service: MemoryService::new(), recorded: RecordedOptions::default() }
    }
}

impl Scheme for CustomScheme {
    fn names(&self) -> &'static [&'static str] {
        self.names
    }

    fn backend(&self, url: &mut ServiceUrl) -> Result<Arc<dyn LockBackend>, BackendError> {
        if url.hosts().is_empty() {
            return Err(BackendError::new(BackendErrorKind::InvalidConfig, "mine:// takes a host"));
        }
        let pace = url.take_duration("pace")?;
        self.recorded.lock().unwrap().push((url.user().map(str::to_owned), pace));
        Ok(Arc::new(self.service.backend()))
    }
}

fn connector_with(scheme: &CustomScheme) -> Connector {
    Connector::new().scheme(scheme.clone()).expect("the names are free")
}

fn fails(connector: &Connector, url: &str) -> Error {
    connector.builder(url).expect_err(url)
}

#[tokio::test]
async fn custom_scheme_works_under_every_alias_and_receives_url_options() {
    let scheme = CustomScheme::named(&["mine", "my+own"]);
    let connector = connector_with(&scheme);
    let a = connector.connect("mine://me:secret@host/team?pace=2s&ttl=7s").await.unwrap();
    let b = connector.connect("MY+OWN://host/team").await.unwrap();
    assert_eq!(a.status().borrow().ttl, Some(Duration::from_secs(7)), "the coordinator applies the TTL");
    let held = a.mutex("one").lock().await.unwrap();
    assert!(is_busy(b.mutex("one").try_lock().await), "one service, one namespace");
    held.release().await.unwrap();
    let seen = scheme.recorded.lock().unwrap().clone();
    assert_eq!(seen, [(Some("me".to_owned()), Some(Duration::from_secs(2))), (None, None)]);
    // The built-in schemes still work.
    connector.connect("memory://").await.unwrap();
    let lazy = connector.connect_lazy("mine://host/team").unwrap();
    assert!(!is_busy(lazy.mutex("one").try_lock().await));
}

#[test]
fn unknown_scheme_error_lists_custom_schemes() {
    let error = fails(&connector_with(&CustomScheme::named(&["mine"])), "mime://host");
    assert_eq!(error.kind(), ErrorKind::UnknownScheme);
    let line = error.to_string();
    assert!(line.contains("\"mime\"") && line.contains("memory://") && line.contains("mine://"), "{line}");
    // Connectors do not share schemes.
    assert_eq!(fails(&Connector::new(), "mine://host").kind(), ErrorKind::UnknownScheme);
}

#[test]
fn registering_a_scheme_twice_fails() {
    let twice = connector_with(&CustomScheme::named(&["mine", "my+own"]))
        .scheme(CustomScheme::named(&["other", "my+own"]));
    let error = twice.map(drop).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::SchemeTaken);
    assert!(error.to_string().contains("my+own://"), "{error}");
    let built_in = Connector::new().scheme(CustomScheme::named(&["memory"])).map(drop).unwrap_err();
    assert_eq!(built_in.kind(), ErrorKind::SchemeTaken);
    assert!(built_in.to_string().contains("MemoryScheme"), "{built_in}");
    let within_one = Connector::new().scheme(CustomScheme::named(&["mine", "mine"])).map(drop).unwrap_err();
    assert_eq!(within_one.kind(), ErrorKind::SchemeTaken);
}

#[test]
fn invalid_scheme_name_is_refused() {
    for names in [&[][..], &[""], &["Mine"], &["my own"], &["1mine"], &["mine://"], &["mïne"]] {
        let error = Connector::new().scheme(CustomScheme::named(names)).map(drop).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidArgument, "{names:?}");
    }
}

#[test]
fn invalid_url_error_names_option_and_backend() {
    let connector = connector_with(&CustomScheme::named(&["mine"]));
    for (url, word) in [
        ("mine://", "host"),
        ("mine://host?pace=fast", "pace"),
        ("mine://me:secret@host?colour=red", "colour"),
    ] {
        let error = fails(&connector, url);
        assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{url}");
        let line = error.to_string();
        assert!(line.contains(word) && line.contains("mine") && !line.contains("secret"), "{line}");
    }
}

#[cfg(not(feature = "etcd"))]
#[tokio::test]
async fn custom_scheme_can_reuse_the_name_of_a_disabled_backend() {
    assert_eq!(fails(&Connector::new(), "etcd://host").kind(), ErrorKind::FeatureNotEnabled);
    connector_with(&CustomScheme::named(&["etcd"])).connect("etcd://host").await.unwrap();
}

#[cfg(feature = "blocking")]
#[test]
fn custom_scheme_works_with_the_blocking_api() {
    let connector = connector_with(&CustomScheme::named(&["mine"]));
    let coordinator =
        leasehold::blocking::Coordinator::connect(connector.builder("mine://host").unwrap()).unwrap();
    coordinator.mutex("one").lock().unwrap().release().unwrap();
}
