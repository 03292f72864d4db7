//! libpq's parameters for TLS and channel binding.

use leasehold_core::backend::BackendError;
use tokio_postgres::config::ChannelBinding;

use super::non_empty;
use super::parameters::Parameters;
use crate::config::PostgresConfig;
use crate::error::invalid_config;

/// The values of `sslmode`, in increasing order of security.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SslMode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

const SSL_MODES: [(&str, SslMode); 6] = [
    ("disable", SslMode::Disable),
    ("allow", SslMode::Allow),
    ("prefer", SslMode::Prefer),
    ("require", SslMode::Require),
    ("verify-ca", SslMode::VerifyCa),
    ("verify-full", SslMode::VerifyFull),
];

const CHANNEL_BINDINGS: [(&str, ChannelBinding); 3] = [
    ("disable", ChannelBinding::Disable),
    ("prefer", ChannelBinding::Prefer),
    ("require", ChannelBinding::Require),
];

/// The value of `sslrootcert` for the system trust store.
const SYSTEM: &str = "system";

/// The paths in `sslrootcert`, `sslcert` and `sslkey`.
struct Files {
    root: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
}

/// Takes the parameters, and applies them to `config`.
pub(super) fn configure(
    mut config: PostgresConfig,
    parameters: &mut Parameters<'_>,
) -> Result<PostgresConfig, BackendError> {
    let binding = parameters.take_choice("channel_binding", "PGCHANNELBINDING", &CHANNEL_BINDINGS)?;
    config.channel_binding = binding.unwrap_or(ChannelBinding::Prefer);

    let files = Files {
        root: parameters.take("sslrootcert", "PGSSLROOTCERT")?.and_then(non_empty),
        certificate: parameters.take("sslcert", "PGSSLCERT")?.and_then(non_empty),
        key: parameters.take("sslkey", "PGSSLKEY")?.and_then(non_empty),
    };

    let trusts_system = files.root.as_deref() == Some(SYSTEM);
    let needs_tls = parameters.url.take_flag("ssl")?;
    let mode = match parameters.take_choice("sslmode", "PGSSLMODE", &SSL_MODES)? {
        Some(mode) => mode,
        None => default_mode(parameters, trusts_system, needs_tls)?,
    };

    let mode_needs_tls = mode >= SslMode::Require;
    if needs_tls.is_some_and(|needs_tls| needs_tls != mode_needs_tls) {
        return Err(invalid_config("the ssl option contradicts sslmode; remove ssl"));
    }
    // A public CA will sign a certificate for anyone who owns a domain.
    if trusts_system && mode != SslMode::VerifyFull {
        return Err(invalid_config("sslrootcert=system is safe only with sslmode=verify-full"));
    }

    if mode == SslMode::Disable { Ok(config.disable_tls()) } else { encrypt(config, mode, files, parameters) }
}

/// Returns the mode to use when `sslmode` is not set. `needs_tls` is the URL's `ssl` option.
fn default_mode(
    parameters: &Parameters<'_>,
    trusts_system: bool,
    needs_tls: Option<bool>,
) -> Result<SslMode, BackendError> {
    let require_ssl = parameters.variable("PGREQUIRESSL")?;
    if require_ssl.is_some_and(|value| value.starts_with('1')) {
        return Ok(SslMode::Require);
    }
    if trusts_system {
        return Ok(SslMode::VerifyFull);
    }

    match needs_tls {
        Some(true) => Ok(SslMode::Require),
        Some(false) => Ok(SslMode::Disable),
        None => Ok(SslMode::Prefer),
    }
}

#[cfg(not(feature = "tls"))]
fn encrypt(
    config: PostgresConfig,
    mode: SslMode,
    Files { root, certificate, key }: Files,
    _: &Parameters<'_>,
) -> Result<PostgresConfig, BackendError> {
    let has_file = root.or(certificate).or(key).is_some();
    if mode >= SslMode::Require || has_file || config.channel_binding == ChannelBinding::Require {
        return Err(invalid_config(
            "the URL or a PG… variable asks for TLS, which needs leasehold's \"postgres-tls\" feature",
        ));
    }
    Ok(config)
}

#[cfg(feature = "tls")]
fn encrypt(
    mut config: PostgresConfig,
    mode: SslMode,
    files: Files,
    parameters: &Parameters<'_>,
) -> Result<PostgresConfig, BackendError> {
    use std::path::PathBuf;

    use leasehold_tls::{Tls, Verification};

    use crate::connection::route::is_socket;
    use crate::tls_settings::{TlsRequirement, TlsSettings};

    if config.hosts.iter().all(|host| is_socket(host)) {
        return Ok(config);
    }

    let (variable, directory) =
        if cfg!(windows) { ("APPDATA", "postgresql") } else { ("HOME", ".postgresql") };
    let home = match parameters.variable(variable)? {
        Some(home) if !home.is_empty() => Some(PathBuf::from(home)),
        _ => std::env::home_dir(),
    };

    let default_file = |name| {
        let path = home.as_ref()?.join(directory).join(name);
        if path.exists() { Some(path) } else { None }
    };
    let file = |given: Option<String>, name| match given {
        Some(path) => Some(PathBuf::from(path)),
        None => default_file(name),
    };

    let root = file(files.root, "root.crt");
    let verification = match (&root, mode) {
        (None, SslMode::VerifyCa | SslMode::VerifyFull) => {
            return Err(invalid_config(
                "sslmode requires server verification, but there is no root certificate; set \
                 sslrootcert to a file, or to system",
            ));
        }
        (None, _) => Verification::None,
        (Some(_), SslMode::VerifyFull) => Verification::IssuerAndHost,
        (Some(_), _) => Verification::Issuer,
    };

    if let Some(revoked) = default_file("root.crl")
        && root.is_some()
    {
        let message =
            format!("leasehold cannot check the revocation list {}; remove the file", revoked.display());
        return Err(invalid_config(message));
    }

    let mut tls = Tls::new();
    if let Some(root) = root
        && root.as_os_str() != SYSTEM
    {
        tls = tls.authorities_file(root)?;
    }

    let is_key_given = files.key.is_some();
    let certificate = file(files.certificate, "postgresql.crt");
    let key = file(files.key, "postgresql.key");
    match (certificate, key) {
        (Some(certificate), Some(key)) => tls = tls.identity_files(certificate, key)?,
        (None, _) if !is_key_given => {}
        _ => return Err(invalid_config("a client certificate needs both sslcert and sslkey")),
    }

    let requirement = match mode {
        SslMode::Allow => TlsRequirement::Allowed,
        SslMode::Prefer => TlsRequirement::Preferred,
        _ => TlsRequirement::Required,
    };
    config.tls = Some(TlsSettings { tls, requirement, verification });
    Ok(config)
}
