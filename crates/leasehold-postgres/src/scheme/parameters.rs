//! libpq's connection parameters, from the URL or else from the `PG…` variables.

use std::ffi::OsString;

use leasehold_core::backend::{BackendError, ServiceUrl};

use crate::error::invalid_config;

/// A function that looks up an environment variable.
pub(super) type Environment<'a> = &'a dyn Fn(&str) -> Option<OsString>;

/// Unsupported options that affect the choice of server or the connection's security. Each is
/// listed with its environment variable and the values that match this backend's behaviour.
const UNSUPPORTED: &[(&str, &str, &[&str])] = &[
    ("cluster", "PGCLUSTER", &[]),
    ("gssencmode", "PGGSSENCMODE", &["disable", "prefer"]),
    ("hostaddr", "PGHOSTADDR", &[]),
    ("load_balance_hosts", "PGLOADBALANCEHOSTS", &["disable"]),
    ("require_auth", "PGREQUIREAUTH", &[]),
    ("requirepeer", "PGREQUIREPEER", &[]),
    ("service", "PGSERVICE", &[]),
    ("sslcertmode", "PGSSLCERTMODE", &["allow"]),
    ("sslcrl", "PGSSLCRL", &[]),
    ("sslcrldir", "PGSSLCRLDIR", &[]),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION", &["TLSv1.3"]),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION", &["TLSv1", "TLSv1.1", "TLSv1.2"]),
    ("sslnegotiation", "PGSSLNEGOTIATION", &["postgres"]),
    ("sslsni", "PGSSLSNI", &["1"]),
];

/// Other clients' options that don't affect the choice of server, the locks or security.
const IGNORED: &str = "schema currentSchema search_path client_encoding fallback_application_name \
    pgbouncer supa workaround uselibpqcompat connection_limit pool_timeout statement_cache_size \
    statement-cache-capacity keepalives keepalives_idle keepalives_interval keepalives_count tcp_user_timeout";

/// Options in which whitespace at the end of the URL could select another database or login.
const FREE_TEXT: [&str; 4] = ["dbname", "options", "password", "user"];

/// Options that belong to other leasehold backends, each with its PostgreSQL equivalent.
const FOREIGN_OPTIONS: [(&str, &str); 5] = [
    ("database", "the path /DATABASE/NAMESPACE"),
    ("tls_ca", "sslrootcert"),
    ("tls_pin", "sslrootcert with sslmode=verify-ca"),
    ("tls_cert", "sslcert"),
    ("tls_key", "sslkey"),
];

/// A URL whose options fall back to environment variables.
pub(super) struct Parameters<'a> {
    pub(super) url: &'a mut ServiceUrl,
    environment: Environment<'a>,
}

impl<'a> Parameters<'a> {
    /// Removes ignored options and rejects unsupported parameters.
    pub(super) fn new(url: &'a mut ServiceUrl, environment: Environment<'a>) -> Result<Self, BackendError> {
        let mut parameters = Self { url, environment };

        for (option, variable, harmless) in UNSUPPORTED {
            let value = parameters.take(option, variable)?.unwrap_or_default();
            if !value.is_empty() && !harmless.contains(&value.as_str()) {
                return Err(invalid_config(format!(
                    "leasehold does not support this value for the {option} option or the {variable} \
                     variable; remove it"
                )));
            }
        }

        for option in IGNORED.split(' ') {
            parameters.option(option);
        }

        for (foreign, own) in FOREIGN_OPTIONS {
            let value = parameters.option(foreign);
            if value.is_some() {
                return Err(invalid_config(format!("postgres:// has no option {foreign:?}; use {own}")));
            }
        }

        Ok(parameters)
    }

    /// Takes an option out of the URL. The last occurrence wins.
    pub(super) fn option(&mut self, name: &str) -> Option<String> {
        let take = if FREE_TEXT.contains(&name) { ServiceUrl::take_option } else { ServiceUrl::take_setting };
        std::iter::from_fn(|| take(self.url, name)).last()
    }

    pub(super) fn variable(&self, name: &str) -> Result<Option<String>, BackendError> {
        let Some(value) = (self.environment)(name) else { return Ok(None) };
        let value =
            value.into_string().map_err(|_| invalid_config(format!("the {name} variable is not UTF-8")))?;
        Ok(Some(value))
    }

    /// Returns the option, falling back to the variable. Even an empty option overrides the
    /// variable.
    pub(super) fn take(&mut self, option: &str, variable: &str) -> Result<Option<String>, BackendError> {
        self.take_or(option, None, variable)
    }

    /// Returns the option, falling back to the URL's `part` and then to the variable.
    pub(super) fn take_or(
        &mut self,
        option: &str,
        part: Option<String>,
        variable: &str,
    ) -> Result<Option<String>, BackendError> {
        match self.option(option).or(part) {
            Some(value) => Ok(Some(value)),
            None => self.variable(variable),
        }
    }

    /// Takes a parameter whose value must be one of the names in `choices`.
    pub(super) fn take_choice<T: Copy>(
        &mut self,
        option: &str,
        variable: &str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>, BackendError> {
        let Some(value) = self.take(option, variable)? else { return Ok(None) };
        if let Some((_, chosen)) = choices.iter().find(|(name, _)| *name == value) {
            return Ok(Some(*chosen));
        }

        let names = choices.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", ");
        Err(invalid_config(format!("{option} (or {variable}) must be one of {names}")))
    }

    /// Passes `PGCONNECT_TIMEOUT` to the coordinator, unless the URL has the option.
    pub(super) fn default_connect_timeout(&mut self) -> Result<(), BackendError> {
        let Some(seconds) = self.variable("PGCONNECT_TIMEOUT")? else { return Ok(()) };
        if self.url.connect_timeout().is_some() {
            return Ok(());
        }

        let set = self.url.set_option("connect_timeout", seconds);
        set.map_err(|_| invalid_config("PGCONNECT_TIMEOUT is not a number of seconds"))
    }
}
