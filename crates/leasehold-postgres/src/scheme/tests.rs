//! Tests for the rules that can be checked without a server. The CLI's tests compare real
//! connections against `psql`.

use std::time::Duration;

use leasehold_core::backend::{BackendErrorKind, MAX_SESSION_TIME, Namespace};

use super::*;

fn read(text: &str, variables: &[(&str, &str)]) -> Result<(PostgresConfig, ServiceUrl), BackendError> {
    let environment = |name: &str| {
        let all = variables.iter().chain(&[("HOME", "/nowhere")]);
        all.into_iter().find(|(set, _)| *set == name).map(|(_, value)| value.into())
    };
    let mut url = ServiceUrl::parse(text)?;
    let config = config(&mut url, &environment)?;
    url.finish()?;
    PostgresBackend::new(config.clone())?;
    Ok((config, url))
}

fn refusal(text: &str, variables: &[(&str, &str)]) -> String {
    let error = read(text, variables).expect_err(text);
    assert_eq!(error.kind(), BackendErrorKind::InvalidConfig, "{text}");
    assert!(!format!("{error:?}").contains("hush"), "{error:?}");
    error.to_string()
}

#[test]
fn the_url_path_splits_into_database_and_namespace() {
    for (rest, database, namespace) in [
        ("", None, None),
        ("/app", Some("app"), None),
        ("/a%2Fb/team/prod", Some("a/b"), Some("team/prod")),
        ("//team", None, Some("team")),
        ("/app/team?dbname=shop", Some("shop"), Some("team")),
    ] {
        let (config, url) = read(&format!("postgres://db{rest}"), &[]).unwrap();
        assert_eq!(config.database.as_deref(), database, "{rest}");
        assert_eq!(url.namespace().unwrap(), namespace.map(|path| Namespace::parse(path).unwrap()));
    }
}

#[test]
fn hosts_are_paired_with_explicit_or_default_ports() {
    let hosts = |text| read(text, &[("PGPORT", "9")]).unwrap().0.hosts;
    assert_eq!(hosts("postgres://a"), ["a:9"]);
    assert_eq!(hosts("postgres://a,[::1]:7,%2Frun"), ["a:5432", "[::1]:7", "/run:5432"]);
    assert_eq!(hosts("postgres://a:7?host=::1,/a:b"), ["[::1]:7", "/a:b:7"]);
    assert_eq!(hosts("postgres://:7"), [format!("{}:7", default_host())]);
}

#[test]
fn leasehold_specific_options_are_parsed() {
    let (config, _) =
        read("postgres://me:hush@a/b?synchronous_replicas=true&create_schema=false", &[]).unwrap();
    assert!(config.has_synchronous_replicas() && !config.creates_schema());
    assert!(!format!("{config:?}").contains("hush"));
}

#[test]
fn only_search_path_is_stripped_from_server_options() {
    let given = r"endpoint=ep-1 -c search_path=a,\ b -c role=x\ y --search_path=c -csearch_path=d";
    assert_eq!(without_search_path(given), r"endpoint=ep-1 -c role=x\ y");
}

#[test]
fn connect_timeout_accepts_plain_seconds_or_a_unit() {
    let timeout = |text| read(text, &[("PGCONNECT_TIMEOUT", "7")]).unwrap().1.connect_timeout().unwrap();
    assert_eq!(timeout("postgres://a"), Duration::from_secs(7));
    assert_eq!(timeout("postgres://a?connect_timeout=10"), Duration::from_secs(10));
    assert_eq!(timeout("postgres://a?connect_timeout=800ms"), Duration::from_millis(800));
    assert_eq!(timeout("postgres://a?connect_timeout=0"), MAX_SESSION_TIME);
}

#[test]
fn errors_identify_the_invalid_url_part_or_option() {
    for (rest, words) in [
        ("a?ssl=true&sslmode=prefer", "contradicts"),
        ("a?gssencmode=require", "gssencmode"),
        ("a?sslaccept=strict", "sslaccept"),
        ("a?hostaddr=10.0.0.1", "hostaddr"),
        ("a?database=app", "/DATABASE/NAMESPACE"),
        ("a/shop?dbname", "NAME=VALUE"),
        ("a?tls_ca=ca.pem", "sslrootcert"),
        ("a?synchronous_replicas=1", "synchronous_replicas"),
        ("a?sslmode=", "verify-full"),
        ("a?sslmode=require&sslrootcert=system", "verify-full"),
        ("a?target_session_attrs=standby", "read-write"),
        ("a?target_session_attrs=read-only", "read-write"),
        ("a,b?port=1,2,3", "3 ports"),
        ("a:0", "port"),
        ("::1", "brackets"),
    ] {
        let message = refusal(&format!("postgres://me:hush@{rest}"), &[]);
        assert!(message.contains(words), "{rest}: {message}");
    }
}

#[test]
fn unsupported_environment_variables_are_rejected() {
    for name in ["PGSERVICE", "PGHOSTADDR", "PGSSLCRL", "PGGSSENCMODE", "PGPASSFILE", "PGCONNECT_TIMEOUT"] {
        assert!(refusal("postgres://a", &[(name, "require")]).contains(name));
    }
    read("postgres://me:hush@a", &[("PGGSSENCMODE", "disable"), ("PGPASSFILE", "/unused")])
        .map(drop)
        .unwrap();
}

#[cfg(not(feature = "tls"))]
#[test]
fn requiring_tls_reports_the_missing_cargo_feature() {
    for option in ["sslmode=require", "sslmode=verify-full", "sslcert=me.pem", "channel_binding=require"] {
        assert!(refusal(&format!("postgres://a?{option}"), &[]).contains("postgres-tls"));
    }
    assert!(refusal("postgres://a", &[("PGSSLMODE", "verify-ca")]).contains("postgres-tls"));
}

#[cfg(feature = "tls")]
#[test]
fn a_missing_certificate_file_is_an_error() {
    for (options, words) in [
        ("sslmode=verify-ca", "sslrootcert"),
        ("sslmode=require&sslrootcert=/nowhere/ca.pem", "ca.pem"),
        ("sslkey=key.pem", "sslcert"),
    ] {
        assert!(refusal(&format!("postgres://a?{options}"), &[]).contains(words), "{options}");
    }
}
