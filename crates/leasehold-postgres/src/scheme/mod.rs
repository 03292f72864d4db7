//! URL parsing, which follows libpq's rules.

mod parameters;
mod security;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;

use leasehold_core::backend::{BackendError, LockBackend, Scheme, Secret, ServiceUrl};
use percent_encoding::percent_decode_str;

use self::parameters::{Environment, Parameters};
use crate::backend::PostgresBackend;
use crate::config::PostgresConfig;
use crate::connection::route::{DEFAULT_PORT, is_socket};
use crate::error::invalid_config;

/// The `postgres://` and `postgresql://` URL schemes.
///
/// See `leasehold::guide::postgres` for the available options.
///
/// ```text
/// postgres://USER:PASSWORD@HOST:PORT,HOST:PORT/DATABASE/NAMESPACE?sslmode=verify-full
/// ```
#[derive(Debug, Clone, Copy, Default)]
pub struct PostgresScheme;

impl Scheme for PostgresScheme {
    fn names(&self) -> &'static [&'static str] {
        &["postgres", "postgresql"]
    }

    fn backend(&self, url: &mut ServiceUrl) -> Result<Arc<dyn LockBackend>, BackendError> {
        let config = config(url, &|name| std::env::var_os(name))?;
        Ok(Arc::new(PostgresBackend::new(config)?))
    }
}

fn config(url: &mut ServiceUrl, environment: Environment<'_>) -> Result<PostgresConfig, BackendError> {
    let HostsAndPorts { hosts, ports } = hosts_and_ports(url)?;
    let user = url.user().map(str::to_owned);
    let database = url.take_segment("database")?;
    let mut parameters = Parameters::new(url, environment)?;

    let hosts = parameters.take_or("host", non_empty(hosts), "PGHOST")?.unwrap_or_default();
    let ports = parameters.take_or("port", non_empty(ports), "PGPORT")?.unwrap_or_default();
    let mut config = PostgresConfig::new(pair(&hosts, &ports)?);

    config.user = parameters.take_or("user", user, "PGUSER")?.and_then(non_empty);
    config.database = parameters.take_or("dbname", non_empty(database), "PGDATABASE")?.and_then(non_empty);
    config.password = password(&mut parameters)?;
    if let Some(name) = parameters.take("application_name", "PGAPPNAME")? {
        config = config.application_name(name);
    }
    if let Some(arguments) = parameters.option("options") {
        config.options = non_empty(without_search_path(&arguments));
    }

    // The backend always selects the primary.
    let includes_primary = ["any", "read-write", "primary", "prefer-standby"].map(|name| (name, ()));
    parameters.take_choice("target_session_attrs", "PGTARGETSESSIONATTRS", &includes_primary)?;
    parameters.default_connect_timeout()?;
    let config = security::configure(config, &mut parameters)?;

    let synchronous = url.take_flag("synchronous_replicas")?.unwrap_or(false);
    let accepts_data_loss = url.take_flag("accept_data_loss")?.unwrap_or(false);
    let creates_schema = url.take_flag("create_schema")?.unwrap_or(true);
    Ok(config
        .synchronous_replicas(synchronous)
        .accept_data_loss(accepts_data_loss)
        .create_schema(creates_schema))
}

fn non_empty(text: String) -> Option<String> {
    if text.is_empty() { None } else { Some(text) }
}

/// Removes the search path from the server's arguments. The backend sets its own path, and a pooler
/// would refuse this setting.
fn without_search_path(arguments: &str) -> String {
    let mut kept = Vec::new();
    let mut is_escaped = false;
    let words = arguments.split(|c: char| {
        let ends_word = c.is_ascii_whitespace() && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        ends_word
    });

    for word in words.filter(|word| !word.is_empty()) {
        match word.split('=').next() {
            Some("search_path") => _ = kept.pop_if(|flag| *flag == "-c"),
            Some("-csearch_path" | "--search_path" | "--search-path") => {}
            _ => kept.push(word),
        }
    }
    kept.join(" ")
}

fn password(parameters: &mut Parameters<'_>) -> Result<Secret, BackendError> {
    if let Some(password) = parameters.option("password") {
        return Ok(password.into());
    }
    if let Some(password) = parameters.url.password() {
        return Ok(password.clone());
    }

    let password = parameters.variable("PGPASSWORD")?.unwrap_or_default();
    if password.is_empty() && parameters.variable("PGPASSFILE")?.is_some() {
        return Err(invalid_config(
            "leasehold does not read PGPASSFILE; unset the variable, or use the password_file URL option",
        ));
    }
    Ok(password.into())
}

/// A URL's hosts and ports, in the list format of the `host` and `port` options.
struct HostsAndPorts {
    hosts: String,
    ports: String,
}

fn hosts_and_ports(url: &ServiceUrl) -> Result<HostsAndPorts, BackendError> {
    let split = url.hosts().iter().map(|host| match host.rsplit_once(':') {
        Some(name_and_port) if !host.ends_with(']') => name_and_port,
        _ => (host.as_str(), ""),
    });
    let (names, ports): (Vec<_>, Vec<_>) = split.unzip();
    if names.iter().any(|name| name.contains(':') && !name.starts_with('[')) {
        return Err(invalid_config("a host in the URL has several colons; put an IPv6 address in brackets"));
    }

    let names = names.join(",");
    let names = percent_decode_str(&names).decode_utf8();
    let names = names.map_err(|_| invalid_config("the URL's host is not UTF-8 after percent-decoding"))?;
    Ok(HostsAndPorts { hosts: names.into_owned(), ports: ports.join(",") })
}

/// Pairs each host with its port. A single port applies to all hosts, and an empty item selects the
/// default.
fn pair(hosts: &str, ports: &str) -> Result<Vec<String>, BackendError> {
    let hosts: Vec<_> = hosts.split(',').collect();
    let ports: Vec<_> = ports.split(',').collect();
    if ports.len() != 1 && ports.len() != hosts.len() {
        let hosts = hosts.len();
        let ports = ports.len();
        return Err(invalid_config(format!(
            "{ports} ports do not match {hosts} hosts; specify one port per host"
        )));
    }

    hosts.into_iter().zip(ports.iter().cycle()).map(|(host, port)| with_port(host, port)).collect()
}

fn with_port(host: &str, port: &str) -> Result<String, BackendError> {
    let port = parse_port(port)?;
    let host = if host.is_empty() { default_host() } else { host };

    let is_bare_ipv6 = host.contains(':') && !host.starts_with('[') && !is_socket(host);
    if is_bare_ipv6 { Ok(format!("[{host}]:{port}")) } else { Ok(format!("{host}:{port}")) }
}

fn parse_port(text: &str) -> Result<u16, BackendError> {
    if text.is_empty() {
        return Ok(DEFAULT_PORT);
    }

    match text.parse() {
        // A password containing `/` ends up in the port, so don't quote the value in the message.
        Ok(0) | Err(_) => Err(invalid_config("a port in the URL or PGPORT is not between 1 and 65535")),
        Ok(port) => Ok(port),
    }
}

/// libpq's default is set at build time. Upstream uses `/tmp`, but Linux distributions override it.
fn default_host() -> &'static str {
    const PACKAGED: &str = "/var/run/postgresql";

    if cfg!(not(unix)) {
        "localhost"
    } else if cfg!(target_os = "linux") || Path::new(PACKAGED).is_dir() {
        PACKAGED
    } else {
        "/tmp"
    }
}
