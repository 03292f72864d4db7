//! Recognises the slips that people make when they type or paste a URL.
//!
//! In a malformed URL, the password could be anywhere, so these errors never quote the input.

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::invalid;
use crate::contract::backend_error::BackendError;
use crate::util::escape::is_hidden_character;
use crate::util::placeholder::{find_placeholder, has_stray_percent};

const QUOTES: [char; 11] = ['"', '\'', '`', '‘', '’', '“', '”', '«', '»', '<', '>'];

const BRACKETS: [(char, char); 3] = [('(', ')'), ('[', ']'), ('{', '}')];

/// The options that decide which locks a client sees, each with the way to select what an empty
/// value would mean.
const SELECTING_OPTIONS: [(&str, &str); 7] = [
    ("context", "leave the option out to use the current context"),
    ("dbname", "write the user's name to use the database with that name"),
    ("host", "write the socket's directory, such as /var/run/postgresql, to use the local server"),
    ("kubeconfig", "leave the option out to use KUBECONFIG or ~/.kube/config"),
    ("namespace", "leave the option out to use the default namespace"),
    ("port", "write 5432 to use PostgreSQL's default port"),
    ("root", "to use no root, write root=/ for ZooKeeper and leave the option out for etcd"),
];

/// Returns `true` for whitespace and for the invisible characters that get copied along with text.
pub(super) fn is_blank(c: char) -> bool {
    c.is_whitespace() || is_hidden_character(c) || matches!(c, '\u{200c}' | '\u{200d}')
}

/// Explains what `text` is, given that it doesn't start with a scheme.
pub(super) fn missing_scheme(text: &str) -> BackendError {
    let start = text.split("://").next().unwrap_or_default().to_ascii_lowercase();

    invalid(if start.starts_with(QUOTES) {
        "the URL is in quotes; remove them"
    } else if start.starts_with("jdbc:") {
        "JDBC URLs are not supported; remove jdbc: from the start of the URL"
    } else if start.contains('=') {
        "expected a URL, not a key=value string; write SCHEME://USER:PASSWORD@HOST:PORT/PATH?OPTION=VALUE"
    } else if text.contains("://") {
        "the URL's scheme must consist of letters, digits, '+', '-' and '.'"
    } else {
        "the URL has no scheme; try etcd://host:port or sqlite:///absolute/path"
    })
}

/// Checks the text between the password and the options.
pub(super) fn check_address(hosts: &str, path: &str) -> Result<(), BackendError> {
    if hosts.ends_with(':') && path.starts_with('/') {
        return Err(invalid("the URL has a second scheme; write one scheme, followed by HOST,HOST"));
    }

    let path = path.trim_end_matches('/');
    for part in [hosts.trim_end_matches(','), path] {
        // Otherwise, misplaced options would become part of a name.
        if has_option_after(part, &['&', ';', ',', ' ']) || has_credentials(part) {
            return Err(invalid(
                "the URL has options in its hosts or its path; put them after a ?, or write = as %3D",
            ));
        }
        check_expanded("the URL", part)?;
        check_blanks(part)?;
        check_ends(part)?;
    }

    // Between brackets, a % starts the zone of an IPv6 address.
    for host in hosts.split(',').filter(|host| !host.starts_with('[')) {
        check_percent_signs("a host in the URL", host)?;
    }
    check_percent_signs("the URL's path", path)?;
    check_final_punctuation("the URL's path", path)
}

/// Checks an option whose value is still percent-encoded. `label` identifies it in the error.
pub(super) fn check_option(label: &str, name: &str, value: &str) -> Result<(), BackendError> {
    // These may contain quotes and lists, as in `share=x509:CN=app,OU=ops`.
    let is_free_text = name.ends_with("password") || matches!(name, "options" | "share");

    // Otherwise, this value would swallow the next option, such as `sslmode`.
    let has_another_option = has_option_after(value, &['?', ';'])
        || (!is_free_text && has_option_after(value, &[',', ' ']))
        || (!name.ends_with("password") && has_credentials(value));
    if has_another_option {
        return Err(invalid(format!(
            "the URL option {label} seems to contain another option; separate options with &, or \
             write = as %3D"
        )));
    }

    let subject = format!("the URL option {label}");
    if let Some((_, alternative)) = SELECTING_OPTIONS.iter().find(|(option, _)| *option == name) {
        // An unset variable must not select other locks than the same URL does elsewhere.
        if value.is_empty() {
            return Err(invalid(format!(
                "the {name} URL option is empty; give it a value, or {alternative}"
            )));
        }
        check_expanded(&subject, value)?;
        check_percent_signs(&subject, value)?;
    }
    if matches!(name, "namespace" | "root") {
        check_final_punctuation(&subject, value.trim_end_matches('/'))?;
    }

    check_blanks(value)?;
    match name {
        _ if is_free_text => Ok(()),
        // In these lists, an empty item selects the default.
        "host" | "port" => check_ends(value.trim_end_matches(',')),
        "root" => check_ends(value).and_then(|()| check_single_path(value)),
        _ => check_ends(value),
    }
}

/// Rejects a path such as the one in `a:2181/prod,b:2181/prod`, which would name one host and an
/// odd namespace.
pub(super) fn check_single_path(path: &str) -> Result<(), BackendError> {
    let repeats_itself =
        |(first, rest): (&str, &str)| rest.ends_with(&format!("/{}", first.trim_matches('/')));
    let separator = if path.split_once(char::is_whitespace).is_some_and(repeats_itself) {
        path.matches(char::is_whitespace).next()
    } else {
        path.matches([',', ';']).next()
    };

    let Some(separator) = separator else { return Ok(()) };
    Err(invalid(format!(
        "the URL's path seems to list more hosts; write the path once, as in HOST,HOST/PATH, or \
         write {separator:?} as {}",
        encoded(separator)
    )))
}

/// Returns the error for `blanks` at the end of a name. Removing them silently is not safe, because
/// other processes may be using the name with the blanks.
pub(super) fn trailing_blanks(part: &str, blanks: &str) -> BackendError {
    invalid(format!("{part} ends with {}; remove it, or write it as {}", name_of(blanks), encoded(blanks)))
}

/// Rejects a full stop or a bracket that was copied from the sentence around the URL. `part` is
/// still percent-encoded, and `subject` identifies it in the error.
pub(super) fn check_final_punctuation(subject: &str, part: &str) -> Result<(), BackendError> {
    let Some(last) = part.chars().next_back() else { return Ok(()) };

    // The other half of a pair may be percent-encoded.
    let decoded = percent_decode_str(part).decode_utf8_lossy();
    let name = match BRACKETS.into_iter().find(|(open, close)| last == *open || last == *close) {
        Some((open, close)) if !ends_with_pair(&decoded, open, close) => "an unmatched bracket",
        None if last == '.' => "a full stop",
        _ => return Ok(()),
    };

    let encoded = encoded(&last.to_string());
    Err(invalid(format!("{subject} ends with {name}; remove it, or write it as {encoded}")))
}

/// Returns `true` if the last character of `text` closes a bracket that is still open.
fn ends_with_pair(text: &str, open: char, close: char) -> bool {
    let Some(before) = text.strip_suffix(close) else { return false };

    let mut depth = 0_usize;
    for character in before.chars() {
        if character == open {
            depth += 1;
        } else if character == close {
            depth = depth.saturating_sub(1);
        }
    }
    depth > 0
}

/// Rejects a placeholder, which would select other locks than the same URL does after a shell has
/// expanded it.
fn check_expanded(subject: &str, part: &str) -> Result<(), BackendError> {
    // On its own, a final backtick is a leftover quote, which `check_ends` reports.
    let Some(start) = find_placeholder(part.trim_suffix('`')) else { return Ok(()) };

    Err(invalid(format!(
        "{subject} contains a placeholder that was not expanded; replace it with its value, or \
         write {start} as {}",
        encoded(start)
    )))
}

/// Rejects a `%` that percent-decoding would leave as it is.
fn check_percent_signs(subject: &str, part: &str) -> Result<(), BackendError> {
    if !has_stray_percent(part) {
        return Ok(());
    }

    Err(invalid(format!(
        "{subject} contains a % without two hex digits, which may be a placeholder that was not \
         expanded; replace it with its value, or write % as %25"
    )))
}

fn check_blanks(part: &str) -> Result<(), BackendError> {
    let blanks = &part[part.trim_end_matches(is_blank).len()..];
    if !blanks.is_empty() {
        return Err(trailing_blanks("part of the URL", blanks));
    }

    let Some(hidden) = part.matches(is_hidden_character).next() else { return Ok(()) };
    let name = name_of(hidden);
    Err(invalid(format!("the URL contains {name}; remove it, or write it as {}", encoded(hidden))))
}

/// Rejects blanks in front of `part`, and punctuation after it that is left over from the text
/// around the URL.
fn check_ends(part: &str) -> Result<(), BackendError> {
    let blanks = &part[..part.len() - part.trim_start_matches(is_blank).len()];
    if !blanks.is_empty() {
        let name = name_of(blanks);
        let encoded = encoded(blanks);
        return Err(invalid(format!(
            "part of the URL starts with {name}; remove it, or write it as {encoded}"
        )));
    }

    let (name, end) = match part.chars().next_back() {
        Some(';') => ("a semicolon", ";".to_owned()),
        Some(',') => ("a comma", ",".to_owned()),
        Some('\\') => ("a backslash", r"\".to_owned()),
        Some(last @ ('n' | 'r')) if part.ends_with(&format!(r"\{last}")) => {
            ("an escaped line break", format!(r"\{last}"))
        }
        Some(last) if QUOTES.contains(&last) => ("a quote", last.to_string()),
        _ => return Ok(()),
    };
    Err(invalid(format!("part of the URL ends with {name}; remove it, or write it as {}", encoded(&end))))
}

/// Returns `true` if a separator in `text` is followed by something like `name=value`.
fn has_option_after(text: &str, separators: &[char]) -> bool {
    text.split_once(separators).is_some_and(|(_, rest)| rest.contains('='))
}

/// Returns `true` if `text` has swallowed a password option or another URL's user.
fn has_credentials(text: &str) -> bool {
    let has_user = text.split_once("://").is_some_and(|(_, rest)| rest.contains('@'));
    let text = text.to_ascii_lowercase();
    has_user || ["password=", "password_file=", "password_env="].iter().any(|option| text.contains(option))
}

fn name_of(blanks: &str) -> &'static str {
    if blanks.contains(['\r', '\n']) {
        "a line break"
    } else if blanks.contains('\u{a0}') {
        "a non-breaking space"
    } else if blanks.contains(char::is_whitespace) {
        "whitespace"
    } else {
        "an invisible character"
    }
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
