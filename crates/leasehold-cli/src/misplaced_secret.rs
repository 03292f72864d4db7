//! Keeps a password or key that is in the wrong place on the command line out of error messages,
//! which end up in cron's mail and in CI logs.

use clap::ArgMatches;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use leasehold::Connector;

use crate::exit::{CliError, MIN_KEY_CHARS};

pub(crate) const STRAY_URL: &str =
    "unexpected URL among the arguments; put it in LEASEHOLD_URL, or in quotes after --url";

/// The arguments that may contain URLs.
const URL_ARGUMENTS: [&str; 3] = ["url", "value", "command"];

/// Rejects a connection string or a private key in place of a name or another argument, where it
/// would be printed and even stored.
pub(crate) fn check(matches: &ArgMatches) -> Result<(), CliError> {
    let ids = matches.ids().map(clap::Id::as_str).filter(|id| !URL_ARGUMENTS.contains(id));
    for value in ids.filter_map(|id| matches.get_raw(id)).flatten() {
        let value = value.to_string_lossy();
        if is_connection_string(&value) {
            return Err(CliError::usage(STRAY_URL));
        }
        if value.contains("PRIVATE KEY-----") {
            return Err(CliError::usage(
                "unexpected private key among the arguments; name its file in the URL",
            ));
        }
    }

    // Errors quote the program, but never its arguments.
    let program = matches.try_get_raw("command").ok().flatten().and_then(|mut words| words.next());
    if program.is_some_and(|program| is_connection_string(&program.to_string_lossy())) {
        return Err(CliError::usage(
            "the program's name contains a URL or a password; pass its arguments as separate words, \
             or run the command line with sh -c",
        ));
    }

    match matches.subcommand() {
        Some((_, matches)) => check(matches),
        None => Ok(()),
    }
}

/// Returns `true` if `text` has a password option or a URL with a password. Other URLs are valid
/// lock names.
fn is_connection_string(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let unspaced = text.replace(' ', "");
    if unspaced.contains("password=") || unspaced.contains(";pwd=") {
        return true;
    }

    text.match_indices("://")
        .any(|(at, separator)| may_have_password(&text[..at], &text[at + separator.len()..]))
}

/// Examines a URL, given the text `before` and `after` its `://`.
fn may_have_password(before: &str, after: &str) -> bool {
    let authority = after.split(['/', '?', ' ']).next().unwrap_or_default();
    if !Connector::new().schemes().any(|scheme| before.ends_with(scheme)) {
        return authority.rsplit_once('@').is_some_and(|(user, _)| user.contains(':'));
    }

    // A supported service's URL may be mistyped. Even then, a password precedes an `@` or follows a
    // colon, whereas a port is a number.
    let has_invalid_port = |host: &str| {
        let after_ipv6 = host.rsplit(']').next().unwrap_or_default();
        after_ipv6.split_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_err())
    };
    after.contains('@') || authority.split(',').any(has_invalid_port)
}

/// Returns `true` if clap has rejected a URL that was not the value of `--url`.
pub(crate) fn is_about_stray_url(error: &clap::Error) -> bool {
    rejected_word(error).is_some_and(|(_, word)| word.contains("://"))
}

/// Replaces the argument that `error` quotes with an ellipsis, unless it is a plain word.
pub(crate) fn conceal(error: &mut clap::Error) {
    let Some((kind, word)) = rejected_word(error) else { return };
    let is_of_url = matches!(
        error.get(ContextKind::InvalidArg),
        Some(ContextValue::String(option)) if kind == ContextKind::InvalidValue && option.starts_with("--url")
    );
    if word.is_empty() || (is_plain(word) && !is_of_url) {
        return;
    }

    error.insert(kind, ContextValue::String("…".to_owned()));
    // The tips repeat the argument.
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(Vec::new()));
}

/// Returns the part of the command line that `error` quotes.
fn rejected_word(error: &clap::Error) -> Option<(ContextKind, &str)> {
    let kind = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };

    match error.get(kind)? {
        ContextValue::String(word) => Some((kind, word)),
        _ => None,
    }
}

/// Returns `true` if `word` can't be a key or contain the password of a URL or connection string.
fn is_plain(word: &str) -> bool {
    word.len() < MIN_KEY_CHARS && word.chars().all(|c| c.is_alphanumeric() || "-_./".contains(c))
}
