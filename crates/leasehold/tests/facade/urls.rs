//! Tests of URLs and their error messages.

use leasehold::{Error, ErrorKind};
use leasehold_testkit::is_busy;

fn fails(url: &str) -> Error {
    leasehold::builder(url).expect_err(url)
}

#[test]
fn unknown_scheme_error_lists_the_known_schemes() {
    let error = fails("etdc://localhost");
    assert_eq!(error.kind(), ErrorKind::UnknownScheme);
    let line = error.to_string();
    assert!(line.contains("\"etdc\""), "{line}");
    #[cfg(feature = "memory")]
    assert!(line.contains("memory://"), "{line}");
}

#[test]
fn another_programs_scheme_gets_a_suggestion() {
    for (theirs, ours) in
        [("zk", "zookeeper"), ("http", "etcd"), ("https", "etcds"), ("postgresql+psycopg", "postgres")]
    {
        let error = fails(&format!("{theirs}://localhost")).to_string();
        assert!(error.contains(&format!("did you mean {ours}://?")), "{error}");
    }
}

#[test]
fn disabled_backend_error_names_the_cargo_feature() {
    for (url, feature, enabled) in [
        ("etcd://localhost", "etcd", cfg!(feature = "etcd")),
        ("zookeeper://localhost", "zookeeper", cfg!(feature = "zookeeper")),
        ("redis://localhost", "redis", cfg!(feature = "redis")),
        ("postgresql://localhost", "postgres", cfg!(feature = "postgres")),
        ("sqlite://locks.db", "sqlite-bundled", cfg!(feature = "sqlite")),
        ("etcds://me:secret@a", "etcd-tls", cfg!(feature = "etcd-tls")),
        ("zookeepers://me:secret@a", "zookeeper-tls", cfg!(feature = "zookeeper-tls")),
        ("rediss://me:secret@a", "redis-tls", cfg!(feature = "redis-tls")),
        ("rediss+sentinel://a/mymaster", "redis-tls", cfg!(feature = "redis-tls")),
        ("rediss+cluster://a", "redis-tls", cfg!(feature = "redis-tls")),
    ] {
        if !enabled {
            let error = fails(url);
            assert_eq!(error.kind(), ErrorKind::FeatureNotEnabled, "{url}");
            assert!(error.to_string().contains(&format!("{feature:?} feature")), "{error}");
        }
    }
}

#[cfg(feature = "redis")]
#[test]
fn redis_refuses_invalid_urls_and_hides_passwords() {
    for url in [
        "redis://",
        "redis://a,b",
        "redis://a:0",
        "redis://a?tls=on",
        "redis://a?accept_eviction=perhaps",
        "redis://a?accept_data_loss=perhaps",
        "redis://:@a",
        "redis+sentinel://a",
        "redis+sentinel:///mymaster",
        "redis+sentinel://:secret@a/?sentinel_user=",
        "redis+sentinel://a/mymaster?master=mymaster",
        "redis+cluster://",
        "redis+cluster://a/?sentinel_password=secret",
        "redis://me:secret@a?ttl=",
    ] {
        let error = fails(url);
        assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{url}");
        assert!(!error.to_string().contains("secret"), "{error}");
    }

    for url in [
        "redis://a",
        "redis://:secret@[::1]:7/team/prod?accept_eviction=true",
        "REDIS://me:secret@a",
        "redis+sentinel://a,b:1/mymaster",
        "redis+sentinel://:secret@a/mymaster/team/prod?sentinel_user=me&sentinel_password=secret",
        "redis+cluster://me:secret@a,b/team/prod",
    ] {
        let builder = leasehold::builder(url).expect(url);
        assert!(!format!("{builder:?}").contains("secret"), "{url}");
    }
}

#[cfg(feature = "memory")]
#[tokio::test]
async fn equal_memory_urls_share_locks() {
    let a = leasehold::connect("memory://meet").await.unwrap();
    let b = leasehold::connect("memory://meet").await.unwrap();
    let stranger = leasehold::connect("memory://elsewhere").await.unwrap();
    let apart = leasehold::connect("memory://meet/another/namespace").await.unwrap();
    let held = a.mutex("one").lock().await.unwrap();
    assert!(is_busy(b.mutex("one").try_lock().await));
    assert!(!is_busy(stranger.mutex("one").try_lock().await));
    assert!(!is_busy(apart.mutex("one").try_lock().await));
    held.release().await.unwrap();
}

#[cfg(feature = "memory")]
#[test]
fn memory_refuses_invalid_urls() {
    for url in ["memory://me:secret@name", "memory://a,b", "memory://?tls=on", "memory://?ttl=0s"] {
        let error = match leasehold::builder(url) {
            Err(error) => error,
            Ok(builder) => builder.connect_lazy().expect_err(url),
        };
        assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{url}");
        assert!(!error.to_string().contains("secret"));
    }
}

#[cfg(any(feature = "etcd", feature = "redis", feature = "zookeeper"))]
#[test]
fn invalid_tls_options_are_refused_for_every_network_scheme() {
    for scheme in leasehold::Connector::new().schemes().filter(|scheme| *scheme != "memory") {
        for option in ["tls_ca=/nowhere/ca.pem", "tls_cert=a", "tls_key=a", "tls_server_name=no%20name"] {
            let error = fails(&format!("{scheme}://me:secret@a/m?{option}"));
            assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{scheme} {option}");
            assert!(!error.to_string().contains("secret"), "{error}");
        }
    }
}

#[cfg(feature = "redis")]
#[test]
fn password_file_and_env_are_read_when_the_url_is_parsed() {
    for (options, named) in [
        ("password_file=/nowhere/password", "/nowhere/password"),
        ("password_env=LEASEHOLD_NO_SUCH_VARIABLE", "password_env"),
    ] {
        let error = fails(&format!("redis://me@a?{options}"));
        assert_eq!(error.kind(), ErrorKind::InvalidConfig, "{options}");
        assert!(error.to_string().contains(named), "{error}");
    }
    let twice = fails("redis://me:secret@a?password_env=PATH").to_string();
    assert!(twice.contains("two passwords") && !twice.contains("secret"), "{twice}");
    let _ = leasehold::builder("redis://me@a?password_env=PATH").unwrap();
    let connector = leasehold::Connector::new().password("given");
    assert!(connector.builder("redis://me@a").is_ok() && connector.builder("redis://me:own@a").is_err());
}
