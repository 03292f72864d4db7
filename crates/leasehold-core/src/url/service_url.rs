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
/// A backend may use the first path segment for its own purposes. The user, password and namespace
/// are percent-decoded, and an `@` in a namespace must be written as `%40`. Every service that has
/// user accounts also accepts the `password_file=PATH` and `password_env=VARIABLE` options.
///
/// The `Debug` and `Display` implementations hide the password and the options.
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
    /// Returns `InvalidConfig` if the URL is malformed. The message identifies the invalid part,
    /// but never quotes anything that could be a password.
    pub fn parse(text: &str) -> Result<Self, BackendError> {
        let Some((scheme, rest)) = text.split_once("://") else {
            return Err(invalid("the URL has no scheme; try etcd://host:port or sqlite://path"));
        };
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte);
        if scheme.is_empty() || !scheme.bytes().all(is_allowed) {
            return Err(invalid("the URL's scheme must consist of letters, digits, '+', '-' and '.'"));
        }

        let (user_info, rest) = split_user_info(rest);
        let (hosts, path, options) = split_hosts(rest);
        if may_contain_password(hosts, path, options) {
            return Err(invalid(
                "the URL has an @ after its hosts; write it as %40, and in a password write / as %2F and ? as %3F",
            ));
        }

        // Otherwise, misplaced options would become part of a name, and an error message could leak
        // a password among them.
        if [hosts, path].iter().any(|part| has_option_after(part, &['&', ';', ',', ' '])) {
            return Err(invalid(
                "the URL has options in its hosts or its path; put them after a ?, or write = as %3D",
            ));
        }

        let before_options = rest.split('?').next().unwrap_or_default();
        if options.split('&').chain([before_options]).any(|part| part.ends_with(' ')) {
            return Err(invalid("part of the URL ends with a space; remove it, or write it as %20"));
        }

        // Other clients ignore the fragment, so it must not become part of a name.
        if rest.contains('#') {
            return Err(invalid("the URL has a fragment; remove it, or write # as %23"));
        }

        let credentials = user_info.map(|info| info.split_once(':').unwrap_or((info, "")));
        let (user, password) = match credentials {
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
            has_final_slash: before_options.ends_with('/'),
            ttl: None,
            connect_timeout: None,
            request_timeout: None,
            epoch: None,
            is_read_only: false,
            include_children: false,
            recovery_dir: None,
            backend_options: Vec::new(),
        };
        url.set_options(options)?;
        Ok(url)
    }

    /// Parses the query string and adds its options.
    fn set_options(&mut self, options: &str) -> Result<(), BackendError> {
        for pair in options.split('&').filter(|pair| !pair.is_empty()) {
            let Some((name, value)) = pair.split_once('=') else {
                // The text may be the rest of a password, so the error must not quote it.
                if options.contains("password=") {
                    return Err(invalid("a URL option has no value; in a password, write & as %26"));
                }
                return Err(invalid(format!("the {pair:?} URL option has no value; write NAME=VALUE")));
            };

            // Otherwise, this value would swallow the next option, such as `sslmode`.
            if has_option_after(value, &['?', ';']) {
                return Err(invalid(format!(
                    "the {name:?} URL option seems to contain another option; separate options with \
                     &, or write = as %3D"
                )));
            }

            let name = decode("option", name)?;
            let value = decode("option", value)?;
            self.set_option(&name, value)?;
        }

        Ok(())
    }

    /// Adds an option as if the URL ended with `name=value`.
    ///
    /// A [`Scheme`](crate::backend::Scheme) can use this method to fill in defaults from
    /// environment variables.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if `name` is a coordinator option, such as `ttl`, and `value` is not
    /// valid for it.
    pub fn set_option(&mut self, name: &str, value: String) -> Result<(), BackendError> {
        match name {
            "ttl" => self.ttl = Some(duration(name, &value)?),
            "connect_timeout" => {
                // PostgreSQL URLs give this option in whole seconds, where zero means no limit.
                let timeout = match value.parse::<i32>() {
                    Ok(..=0) => MAX_SESSION_TIME,
                    Ok(seconds) => Duration::from_secs(seconds.unsigned_abs().into()),
                    Err(_) => duration(name, &value)?,
                };
                self.connect_timeout = Some(timeout);
            }
            "request_timeout" => self.request_timeout = Some(duration(name, &value)?),
            "read_only" => self.is_read_only = flag(name, &value)?,
            "include_children" => self.include_children = flag(name, &value)?,
            "recovery_dir" if value.is_empty() => {
                return Err(invalid("the recovery_dir URL option requires a path"));
            }
            "recovery_dir" => self.recovery_dir = Some(value.into()),
            "epoch" => {
                let epoch =
                    value.parse().map_err(|_| invalid("the epoch URL option must be a number below 2^32"))?;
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

    /// Returns the password, if any. A URL can have a password without a user, as in
    /// `scheme://:password@host`.
    pub fn password(&self) -> Option<&Secret> {
        self.password.as_ref()
    }

    /// Returns the user and password, for services that require a user.
    ///
    /// If the URL has a user but no password, the returned password is empty.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if there is a password and no user.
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

    /// Removes the `password_file` or `password_env` option and loads the password it refers to.
    ///
    /// Call this after parsing the URL and before creating a backend.
    ///
    /// # Errors
    /// Returns an error if the [`Secret`] cannot be loaded. Returns `InvalidConfig` if more than
    /// one password is specified.
    pub fn read_password(&mut self) -> Result<(), BackendError> {
        match self.take_external_secret("password")? {
            Some(secret) => self.set_password(secret),
            None => Ok(()),
        }
    }

    /// Sets the URL's password.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the URL already has a password.
    pub fn set_password(&mut self, secret: Secret) -> Result<(), BackendError> {
        const TWO_PASSWORDS: &str =
            "the URL has two passwords; use only one of password, password_file and password_env";

        if self.password.is_some() {
            return Err(invalid(TWO_PASSWORDS));
        }

        let from_option = self.take_option("password");
        if from_option.is_some() {
            return Err(invalid(TWO_PASSWORDS));
        }

        self.password = Some(secret);
        Ok(())
    }

    /// Takes a backend-specific secret from the `<name>`, `<name>_file` or `<name>_env` option.
    ///
    /// # Errors
    /// Same as [`read_password`](Self::read_password).
    pub fn take_secret(&mut self, name: &str) -> Result<Option<Secret>, BackendError> {
        let inline = self.take_option(name);
        let external = self.take_external_secret(name)?;

        match (inline, external) {
            (Some(_), Some(_)) => Err(invalid(format!("the URL specifies {name} twice"))),
            (Some(text), None) => Ok(Some(Secret::from(text))),
            (None, external) => Ok(external),
        }
    }

    fn take_external_secret(&mut self, name: &str) -> Result<Option<Secret>, BackendError> {
        let path = self.take_option(&format!("{name}_file"));
        let variable = self.take_option(&format!("{name}_env"));

        match (path, variable) {
            (Some(_), Some(_)) => {
                Err(invalid(format!("the {name}_file and {name}_env URL options are mutually exclusive")))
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
    /// Returns `InvalidConfig` if there is no host, or if a host is not written as `host`,
    /// `host:port`, `[v6]` or `[v6]:port`.
    pub fn hosts_with_port(&self, default: u16) -> Result<Vec<String>, BackendError> {
        if self.hosts.is_empty() {
            let scheme = &self.scheme;
            return Err(invalid(format!("the URL has no host; expected {scheme}://host:{default}")));
        }

        self.hosts.iter().map(|host| with_port(host, default)).collect()
    }

    /// Parses the path as a namespace, leaving out any segments that you have already removed.
    /// Returns `None` if nothing is left of the path.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the path is not a valid namespace.
    pub fn namespace(&self) -> Result<Option<Namespace>, BackendError> {
        let Some(path) = decode_non_empty("namespace", self.path.trim_start_matches('/'))? else {
            return Ok(None);
        };

        match Namespace::parse(&path) {
            Ok(namespace) => Ok(Some(namespace)),
            Err(error) => Err(invalid(format!("the URL's namespace {path:?} cannot be used: {error}"))),
        }
    }

    /// Removes and returns the first path segment.
    ///
    /// Returns an empty string if the first segment is missing, as in `scheme://host//namespace`.
    /// `part` is the name to use for the segment in error messages.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the segment is not UTF-8 after percent-decoding.
    pub fn take_segment(&mut self, part: &str) -> Result<String, BackendError> {
        let (first, rest) = self.path.split_once('/').unwrap_or((&self.path, ""));
        let first = decode(part, first)?;

        self.path = rest.to_owned();
        Ok(first)
    }

    /// Removes and returns the first path segment if it is a number.
    pub fn take_number(&mut self) -> Option<u32> {
        let path = self.path.trim_start_matches('/');
        let (first, rest) = path.split_once('/').unwrap_or((path, ""));
        let number = first.parse().ok()?;

        self.path = rest.to_owned();
        Some(number)
    }

    /// Removes the host and path from the URL, and returns them joined into a file path.
    ///
    /// Use this for URLs such as `scheme://relative/file` and `scheme:///absolute/file`. The
    /// namespace then comes from the `namespace` option.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the URL ends with `/`, includes a user, lists several hosts or
    /// doesn't specify a file.
    pub fn take_file_path(&mut self) -> Result<String, BackendError> {
        let scheme = &self.scheme;
        if self.user.is_some() || self.password.is_some() {
            return Err(invalid(format!("{scheme}:// does not take a user; in a path, write @ as %40")));
        }

        let is_empty = self.hosts.is_empty() && self.path.is_empty();
        if self.has_final_slash || is_empty {
            return Err(invalid(format!("the URL has no file path; expected {scheme}:///path/to/file")));
        }

        let path = match (&self.hosts[..], self.path.as_str()) {
            ([host], _) if host.contains(':') => {
                return Err(invalid(format!("{scheme}:// takes a file path; in a path, write : as %3A")));
            }
            ([], rest) => format!("/{rest}"),
            ([file], "") => file.clone(),
            ([directory], rest) => format!("{directory}/{rest}"),
            _ => return Err(invalid(format!("{scheme}:// takes a single file; in a path, write , as %2C"))),
        };

        self.hosts.clear();
        let namespace = self.take_option("namespace").unwrap_or_default();
        // The option is already decoded.
        self.path = namespace.replace('%', "%25");

        decode("path", &path)
    }

    /// Removes and returns a backend-specific option.
    pub fn take_option(&mut self, name: &str) -> Option<String> {
        let at = self.backend_options.iter().position(|(other, _)| other == name)?;
        let (_, value) = self.backend_options.remove(at);
        Some(value)
    }

    /// Removes and parses a backend-specific duration option, such as `15s`.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the value is not a [duration](parse_duration).
    pub fn take_duration(&mut self, name: &str) -> Result<Option<Duration>, BackendError> {
        let Some(value) = self.take_option(name) else { return Ok(None) };
        duration(name, &value).map(Some)
    }

    /// Removes and parses a backend-specific boolean option.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if the value is neither `true` nor `false`.
    pub fn take_flag(&mut self, name: &str) -> Result<Option<bool>, BackendError> {
        let Some(value) = self.take_option(name) else { return Ok(None) };
        flag(name, &value).map(Some)
    }

    /// Validates what is left of the URL once all known options have been removed.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if any options are left over, or if the rest of the path is not a
    /// valid namespace.
    pub fn finish(&self) -> Result<(), BackendError> {
        self.namespace()?;

        match self.backend_options.first() {
            Some((name, _)) if name.starts_with("tls_") => Err(invalid(format!(
                "{0}:// has no option {name:?}, which requires TLS; use {0}s://",
                self.scheme
            ))),
            Some((name, _)) => Err(invalid(format!("{}:// has no option {name:?}", self.scheme))),
            None => Ok(()),
        }
    }
}

/// Splits off the user and password. As in libpq, a password may contain a `?` as long as the rest
/// of the password has no `=`.
fn split_user_info(text: &str) -> (Option<&str>, &str) {
    match end_of_user_info(text) {
        Some(at) => (Some(&text[..at]), &text[at + 1..]),
        None => (None, text),
    }
}

/// Returns the position of the `@` after the user and the password.
fn end_of_user_info(text: &str) -> Option<usize> {
    let (authority, ..) = split_hosts(text);
    if let Some(at) = authority.rfind('@') {
        return Some(at);
    }

    // A `?` in the password may have cut the authority short.
    let before_path = text.split('/').next()?;
    if before_path.matches('@').count() != 1 {
        return None;
    }

    let at = before_path.find('@')?;
    let ends_password = authority.contains(':') && !text[authority.len()..at].contains('=');
    if ends_password { Some(at) } else { None }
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

/// Returns `true` if the hosts, path or options may contain part of a password that was not
/// percent-encoded, in which case error messages must not quote them.
fn may_contain_password(hosts: &str, path: &str, options: &str) -> bool {
    let has_at_in_name = |option: &str| option.split('=').next().is_some_and(|name| name.contains('@'));
    if path.contains('@') || options.split('&').any(has_at_in_name) {
        return true;
    }

    const ANY_PORT: u16 = 1;
    let is_invalid_host = |host: &str| !host.is_empty() && with_port(host, ANY_PORT).is_err();
    options.contains('@') && hosts.split(',').any(is_invalid_host)
}

fn with_port(host: &str, default: u16) -> Result<String, BackendError> {
    let malformed = || invalid(format!("the URL's host {host:?} is not host, host:port or [address]:port"));
    let (name, port) = match host.rsplit_once(':') {
        Some((name, port)) if !host.ends_with(']') => (name, Some(port)),
        _ => (host, None),
    };

    let is_bracketed = name.starts_with('[') && name.ends_with(']') && name.len() > 2;
    let is_plain = !name.is_empty() && !name.contains([':', '[', ']']);
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._:[]%".contains(c);
    let is_valid_name = (is_bracketed || is_plain) && name.chars().all(is_allowed);
    if !is_valid_name {
        return Err(malformed());
    }

    let Some(port) = port else {
        return Ok(format!("{name}:{default}"));
    };
    if port.is_empty() || !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(malformed());
    }

    match port.parse::<u16>() {
        Ok(number) if number > 0 => Ok(format!("{name}:{number}")),
        _ => Err(invalid(format!("the URL's host {host:?} must have a port from 1 to 65535"))),
    }
}

impl fmt::Display for ServiceUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://", self.scheme)?;
        if self.user.is_some() || self.password.is_some() {
            let user = self.user.as_deref().unwrap_or_default();
            let hidden_password = if self.password.is_some() { ":…" } else { "" };
            write!(f, "{user}{hidden_password}@")?;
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
    value.parse().map_err(|_| invalid(format!("the {name} URL option must be true or false")))
}

fn duration(name: &str, value: &str) -> Result<Duration, BackendError> {
    parse_duration(value).map_err(|error| invalid(format!("the {name} URL option is {value:?}: {error}")))
}

#[cfg(test)]
mod tests;
