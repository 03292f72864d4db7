//! The parser for service URLs.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use percent_encoding::percent_decode_str;

use crate::contract::backend::MAX_SESSION_TIME;
use crate::contract::backend_error::{BackendError, BackendErrorKind};
use crate::contract::key_path::Namespace;
use crate::url::duration::parse_duration;
use crate::url::secret::Secret;

/// A parsed service URL.
///
/// ```text
/// scheme://[user[:password]@]host[:port][,host[:port]…][/namespace][?option=value&…]
/// ```
///
/// A backend may use the first path segment for itself. User, password and namespace are
/// percent-decoded; write `@` in a namespace as `%40`. `Debug` and `Display` hide the password and
/// the options. Every service with users also accepts the options `password_file=PATH` and
/// `password_env=VARIABLE`.
///
/// ```
/// use leasehold_core::backend::ServiceUrl;
///
/// let text = "Mine://me:pass%40word@a,b:7/team/prod?ttl=5s&tls=true";
/// let mut url = ServiceUrl::parse(text).unwrap();
/// assert_eq!(url.scheme(), "mine");
/// assert_eq!(url.user_and_password().unwrap(), Some(("me", "pass@word".into())));
/// assert_eq!(url.hosts_with_port(4711).unwrap(), ["a:4711", "b:7"]);
/// assert_eq!(url.take_flag("tls").unwrap(), Some(true));
/// url.finish().unwrap(); // no unknown option remains
/// assert_eq!(url.to_string(), "mine://me:…@a,b:7/team/prod");
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct ServiceUrl {
    scheme: String,
    user: Option<String>,
    password: Option<Secret>,
    /// The hosts as written. Only the backend knows the default port.
    hosts: Vec<String>,
    /// The remaining path, still percent-encoded.
    path: String,
    has_final_slash: bool,
    pub(crate) ttl: Option<Duration>,
    pub(crate) connect_timeout: Option<Duration>,
    pub(crate) request_timeout: Option<Duration>,
    pub(crate) epoch: Option<u32>,
    is_read_only: bool,
    pub(crate) include_children: bool,
    pub(crate) recovery_dir: Option<PathBuf>,
    backend_options: Vec<(String, String)>,
}

impl ServiceUrl {
    /// Parses a URL.
    ///
    /// # Errors
    /// `InvalidConfig`, naming the invalid part. The message never quotes a possible password.
    pub fn parse(text: &str) -> Result<Self, BackendError> {
        let (scheme, rest) = text.split_once("://").ok_or_else(|| {
            invalid("the URL lacks a scheme with ://, as in etcd://host:port or sqlite://path")
        })?;
        if scheme.is_empty() || !scheme.bytes().all(|b| b.is_ascii_alphanumeric() || b"+-.".contains(&b)) {
            return Err(invalid("the URL's scheme is not a word of letters and digits"));
        }
        let (user_info, rest) = split_user_info(rest);
        let (hosts, path, options) = split_hosts(rest);
        if may_contain_password(hosts, path, options) {
            return Err(invalid(
                "the URL has an @ after its hosts; write it as %40, and in a password write / as %2F and ? as %3F",
            ));
        }
        // Options would become a part of a name, and errors would quote a password among them.
        if [hosts, path].iter().any(|part| has_option_after(part, &['&', ';', ',', ' '])) {
            return Err(invalid(
                "the URL has options in its hosts or its path; put them after a ?, or write = as %3D",
            ));
        }
        let start = rest.split('?').next().unwrap_or_default();
        if options.split('&').chain([start]).any(|part| part.ends_with(' ')) {
            return Err(invalid("a part of the URL ends with a space; remove it, or write it as %20"));
        }
        // Other clients end the URL here, so the rest must not become a part of a name.
        if rest.contains('#') {
            return Err(invalid("the URL has a fragment; remove it, or write # as %23"));
        }
        let (user, password) = match user_info.map(|info| info.split_once(':').unwrap_or((info, ""))) {
            Some(("", "")) => return Err(invalid("the URL has an @ but no user before it")),
            Some((user, password)) => {
                (decode_non_empty("user", user)?, decode_non_empty("password", password)?)
            }
            None => (None, None),
        };
        let mut url = Self {
            scheme: scheme.to_ascii_lowercase(),
            user,
            password: password.map(Secret::from),
            hosts: hosts.split(',').filter(|host| !host.is_empty()).map(str::to_owned).collect(),
            path: path.trim_end_matches('/').to_owned(),
            has_final_slash: start.ends_with('/'),
            ttl: None,
            connect_timeout: None,
            request_timeout: None,
            epoch: None,
            is_read_only: false,
            include_children: false,
            recovery_dir: None,
            backend_options: Vec::new(),
        };
        for pair in options.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').ok_or_else(|| match options.contains("password=") {
                true => invalid("an option of the URL has no value; in a password, write & as %26"),
                false => invalid(format!("the URL's option {pair:?} has no value; write NAME=VALUE")),
            })?;
            // The value would swallow an option, such as `sslmode`.
            if has_option_after(value, &['?', ';']) {
                return Err(invalid(format!(
                    "the URL's option {name:?} seems to contain another; separate options with &, or write = as %3D"
                )));
            }
            url.set_option(&decode("option", name)?, decode("option", value)?)?;
        }
        Ok(url)
    }

    /// Adds an option, as if the URL ended with `name=value`. A scheme can thus take defaults
    /// from the environment.
    ///
    /// # Errors
    /// `InvalidConfig` if `value` is invalid for an option of the coordinator, such as `ttl`.
    pub fn set_option(&mut self, name: &str, value: String) -> Result<(), BackendError> {
        match name {
            "ttl" => self.ttl = Some(duration(name, &value)?),
            "connect_timeout" => {
                // PostgreSQL's URLs have this option in whole seconds, and zero means no limit.
                self.connect_timeout = Some(match value.parse::<i32>() {
                    Ok(..=0) => MAX_SESSION_TIME,
                    Ok(seconds) => Duration::from_secs(seconds.unsigned_abs().into()),
                    Err(_) => duration(name, &value)?,
                });
            }
            "request_timeout" => self.request_timeout = Some(duration(name, &value)?),
            "read_only" => self.is_read_only = flag(name, &value)?,
            "include_children" => self.include_children = flag(name, &value)?,
            "recovery_dir" if value.is_empty() => {
                return Err(invalid("the URL's option recovery_dir takes a path"));
            }
            "recovery_dir" => self.recovery_dir = Some(value.into()),
            "epoch" => {
                let epoch =
                    value.parse().map_err(|_| invalid("the URL's option epoch takes a number below 2^32"))?;
                self.epoch = Some(epoch);
            }
            _ => self.backend_options.push((name.to_owned(), value)),
        }
        Ok(())
    }

    /// Returns the scheme in lower case.
    pub fn scheme(&self) -> &str {
        &self.scheme
    }

    /// Returns the user, if any.
    pub fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    /// Returns the password, if any. The user is optional, as in `scheme://:password@host`.
    pub fn password(&self) -> Option<&Secret> {
        self.password.as_ref()
    }

    /// Returns user and password, for services that require a user. A missing password is empty.
    ///
    /// # Errors
    /// `InvalidConfig` if there is a password and no user.
    pub fn user_and_password(&self) -> Result<Option<(&str, Secret)>, BackendError> {
        match (self.user(), self.password()) {
            (Some(user), password) => Ok(Some((user, password.cloned().unwrap_or_default()))),
            (None, Some(_)) => Err(invalid("the URL has a password but no user before it")),
            (None, None) => Ok(None),
        }
    }

    /// Returns the `ttl` option.
    pub fn ttl(&self) -> Option<Duration> {
        self.ttl
    }

    /// Returns the `connect_timeout` option.
    pub fn connect_timeout(&self) -> Option<Duration> {
        self.connect_timeout
    }

    /// Returns the `request_timeout` option.
    pub fn request_timeout(&self) -> Option<Duration> {
        self.request_timeout
    }

    /// Returns the `read_only` option, which is `false` by default.
    pub fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// Takes the `password_file` or `password_env` option and loads the URL's password from it.
    /// Call this after parsing and before creating a backend.
    ///
    /// # Errors
    /// The errors of [`Secret`], or `InvalidConfig` if more than one password is given.
    pub fn read_password(&mut self) -> Result<(), BackendError> {
        self.take_external_secret("password")?.map_or(Ok(()), |secret| self.set_password(secret))
    }

    /// Gives the URL a password.
    ///
    /// # Errors
    /// `InvalidConfig` if the URL has a password already.
    pub fn set_password(&mut self, secret: Secret) -> Result<(), BackendError> {
        if self.password.is_some() || self.take_option("password").is_some() {
            return Err(invalid(
                "the URL has two passwords; give a single password, password_file or password_env",
            ));
        }
        self.password = Some(secret);
        Ok(())
    }

    /// Takes a backend-specific secret from the option `<name>`, `<name>_file` or `<name>_env`.
    ///
    /// # Errors
    /// As [`read_password`](Self::read_password).
    pub fn take_secret(&mut self, name: &str) -> Result<Option<Secret>, BackendError> {
        match (self.take_option(name), self.take_external_secret(name)?) {
            (Some(_), Some(_)) => Err(invalid(format!("the URL specifies {name} twice"))),
            (here, elsewhere) => Ok(here.map(Secret::from).or(elsewhere)),
        }
    }

    fn take_external_secret(&mut self, name: &str) -> Result<Option<Secret>, BackendError> {
        match (self.take_option(&format!("{name}_file")), self.take_option(&format!("{name}_env"))) {
            (Some(_), Some(_)) => {
                Err(invalid(format!("the URL's options {name}_file and {name}_env exclude each other")))
            }
            (Some(path), None) => Secret::from_file(path).map(Some),
            (None, Some(variable)) => Secret::from_env(&variable).map(Some),
            (None, None) => Ok(None),
        }
    }

    /// Returns the hosts as written. The list may be empty.
    pub fn hosts(&self) -> &[String] {
        &self.hosts
    }

    /// Returns the hosts, adding the `default` port where missing.
    ///
    /// # Errors
    /// `InvalidConfig` if there is no host, or a host is not `host`, `host:port`, `[v6]` or
    /// `[v6]:port`.
    pub fn hosts_with_port(&self, default: u16) -> Result<Vec<String>, BackendError> {
        if self.hosts.is_empty() {
            return Err(invalid(format!(
                "the URL names no host; the form is {}://host:{default}",
                self.scheme
            )));
        }
        self.hosts.iter().map(|host| with_port(host, default)).collect()
    }

    /// Returns the remaining path as a namespace, or `None` if the path is empty.
    ///
    /// # Errors
    /// `InvalidConfig` if the path is not a valid namespace.
    pub fn namespace(&self) -> Result<Option<Namespace>, BackendError> {
        let Some(path) = decode_non_empty("namespace", self.path.trim_start_matches('/'))? else {
            return Ok(None);
        };
        let namespace = Namespace::parse(&path);
        namespace
            .map(Some)
            .map_err(|error| invalid(format!("the URL's namespace {path:?} cannot be used: {error}")))
    }

    /// Takes the first segment off the path, or returns an empty string if there is none, as in
    /// `scheme://host//namespace`. `part` names the segment in errors.
    ///
    /// # Errors
    /// `InvalidConfig` if the segment is not UTF-8 after percent-decoding.
    pub fn take_segment(&mut self, part: &str) -> Result<String, BackendError> {
        let (first, rest) = self.path.split_once('/').unwrap_or((&self.path, ""));
        let first = decode(part, first)?;
        self.path = rest.to_owned();
        Ok(first)
    }

    /// Takes the first segment off the path if it is a number.
    pub fn take_number(&mut self) -> Option<u32> {
        let path = self.path.trim_start_matches('/');
        let (first, rest) = path.split_once('/').unwrap_or((path, ""));
        let number = first.parse().ok()?;
        self.path = rest.to_owned();
        Some(number)
    }

    /// Takes the hosts and the path as the path of a file, as in `scheme://relative/file` and
    /// `scheme:///absolute/file`. The option `namespace` then names the namespace.
    ///
    /// # Errors
    /// `InvalidConfig` if the URL names no file, ends with `/`, or has a user or several hosts.
    pub fn take_file_path(&mut self) -> Result<String, BackendError> {
        let scheme = &self.scheme;
        if self.user.is_some() || self.password.is_some() {
            return Err(invalid(format!("{scheme}:// takes no user; in a path, write @ as %40")));
        }
        let path = match (&self.hosts[..], self.path.as_str()) {
            parts if self.has_final_slash || matches!(parts, ([], "")) => {
                return Err(invalid(format!("the URL names no file; the form is {scheme}:///path/to/file")));
            }
            ([host], _) if host.contains(':') => {
                return Err(invalid(format!(
                    "{scheme}:// takes the path of a file; in a path, write : as %3A"
                )));
            }
            ([], rest) => format!("/{rest}"),
            ([file], "") => file.clone(),
            ([directory], rest) => format!("{directory}/{rest}"),
            _ => return Err(invalid(format!("{scheme}:// takes a single file; in a path, write , as %2C"))),
        };
        self.hosts.clear();
        // The option is already decoded.
        self.path = self.take_option("namespace").unwrap_or_default().replace('%', "%25");
        decode("path", &path)
    }

    /// Removes and returns a backend-specific option.
    pub fn take_option(&mut self, name: &str) -> Option<String> {
        let at = self.backend_options.iter().position(|(other, _)| other == name)?;
        Some(self.backend_options.remove(at).1)
    }

    /// Takes a backend-specific duration option, such as `15s`.
    ///
    /// # Errors
    /// `InvalidConfig` if the value is not a [duration](parse_duration).
    pub fn take_duration(&mut self, name: &str) -> Result<Option<Duration>, BackendError> {
        self.take_option(name).map(|value| duration(name, &value)).transpose()
    }

    /// Takes a backend-specific boolean option.
    ///
    /// # Errors
    /// `InvalidConfig` if the value is neither `true` nor `false`.
    pub fn take_flag(&mut self, name: &str) -> Result<Option<bool>, BackendError> {
        self.take_option(name).map(|value| flag(name, &value)).transpose()
    }

    /// Validates the rest of the URL after all known options are taken.
    ///
    /// # Errors
    /// `InvalidConfig` if an option remains, or the remaining path is not a valid namespace.
    pub fn finish(&self) -> Result<(), BackendError> {
        self.namespace()?;
        match self.backend_options.first() {
            Some((name, _)) if name.starts_with("tls_") => Err(invalid(format!(
                "{0}:// has no option {name:?}, which belongs to connections with TLS: {0}s://",
                self.scheme
            ))),
            Some((name, _)) => Err(invalid(format!("{}:// has no option {name:?}", self.scheme))),
            None => Ok(()),
        }
    }
}

/// Splits off the user and the password. As for libpq, a password may contain a `?`, unless a
/// `=` follows in the password.
fn split_user_info(text: &str) -> (Option<&str>, &str) {
    let (authority, ..) = split_hosts(text);
    let at = authority.rfind('@').or_else(|| {
        let at = text.split('/').next().filter(|start| start.matches('@').count() == 1)?.find('@')?;
        (authority.contains(':') && !text[authority.len()..at].contains('=')).then_some(at)
    });
    at.map_or((None, text), |at| (Some(&text[..at]), &text[at + 1..]))
}

/// Returns the text before the path, the path, and the options.
fn split_hosts(text: &str) -> (&str, &str, &str) {
    let (start, options) = text.split_once('?').unwrap_or((text, ""));
    let (hosts, path) = start.split_once('/').unwrap_or((start, ""));
    (hosts, path, options)
}

/// Returns `true` if a separator in `text` is followed by something like `name=value`.
fn has_option_after(text: &str, separators: &[char]) -> bool {
    text.split_once(separators).is_some_and(|(_, rest)| rest.contains('='))
}

/// Returns `true` if hosts, path or options may contain part of a password that was not
/// percent-encoded. Errors must not quote them then.
fn may_contain_password(hosts: &str, path: &str, options: &str) -> bool {
    let name_of = |option: &str| option.split('=').next().is_some_and(|name| name.contains('@'));
    let are_none = || hosts.split(',').any(|host| !host.is_empty() && with_port(host, 1).is_err());
    path.contains('@') || options.split('&').any(name_of) || (options.contains('@') && are_none())
}

fn with_port(host: &str, default: u16) -> Result<String, BackendError> {
    let wrong = || invalid(format!("the URL's host {host:?} is not host, host:port or [address]:port"));
    let (name, port) = match host.rsplit_once(':') {
        _ if host.ends_with(']') => (host, None),
        Some((name, port)) => (name, Some(port)),
        None => (host, None),
    };
    let bracketed = name.starts_with('[') && name.ends_with(']') && name.len() > 2;
    let plain = !name.is_empty() && !name.contains([':', '[', ']']);
    let sound = |c: char| c.is_ascii_alphanumeric() || "-._:[]%".contains(c);
    if !(bracketed || plain) || !name.chars().all(sound) {
        return Err(wrong());
    }
    match port {
        None => Ok(format!("{name}:{default}")),
        Some(port) => match port.parse::<u16>() {
            Ok(number) if number > 0 && port.bytes().all(|b| b.is_ascii_digit()) => {
                Ok(format!("{name}:{number}"))
            }
            _ if port.is_empty() || !port.bytes().all(|b| b.is_ascii_digit()) => Err(wrong()),
            _ => Err(invalid(format!("the URL's host {host:?} has no port from 1 to 65535"))),
        },
    }
}

impl fmt::Display for ServiceUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://", self.scheme)?;
        if self.user.is_some() || self.password.is_some() {
            let user = self.user.as_deref().unwrap_or_default();
            write!(f, "{user}{}@", if self.password.is_some() { ":…" } else { "" })?;
        }
        write!(f, "{}", self.hosts.join(","))?;
        if self.path.is_empty() { Ok(()) } else { write!(f, "/{}", self.path) }
    }
}

impl fmt::Debug for ServiceUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ServiceUrl({self})")
    }
}

fn invalid(message: impl Into<String>) -> BackendError {
    BackendError::new(BackendErrorKind::InvalidConfig, message)
}

/// Percent-decodes a part of the URL. Returns `None` for an empty part.
fn decode_non_empty(part: &str, text: &str) -> Result<Option<String>, BackendError> {
    if text.is_empty() { Ok(None) } else { decode(part, text).map(Some) }
}

fn decode(part: &str, text: &str) -> Result<String, BackendError> {
    match percent_decode_str(text).decode_utf8() {
        Ok(decoded) => Ok(decoded.into_owned()),
        Err(_) => Err(invalid(format!("the URL's {part} is not UTF-8 after percent-decoding"))),
    }
}

fn flag(name: &str, value: &str) -> Result<bool, BackendError> {
    value.parse().map_err(|_| invalid(format!("the URL's option {name} must be true or false")))
}

fn duration(name: &str, value: &str) -> Result<Duration, BackendError> {
    parse_duration(value).map_err(|error| invalid(format!("the URL's option {name} is {value:?}: {error}")))
}

#[cfg(test)]
mod tests;
