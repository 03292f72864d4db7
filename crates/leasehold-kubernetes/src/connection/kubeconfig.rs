//! Reads a kubeconfig and the certificates that it names, however an editor has saved them.
//!
//! `kube` only gets decoded text, because it doesn't decode certificate files and panics on
//! malformed UTF-16. Its parse errors quote their input, so they are never passed on.

use std::path::{MAIN_SEPARATOR, Path, PathBuf};
use std::sync::Arc;
use std::{env, fs};

use base64::prelude::{BASE64_STANDARD, Engine};
use http::HeaderValue;
use kube::Config;
use kube::config::{AuthInfo, Kubeconfig, KubeconfigError};
use leasehold_core::backend::{BackendError, CredentialFile, Secret};
use leasehold_tls::{bundle, pem};
use secrecy::ExposeSecret;

use super::empty_fields;
use super::error::invalid_config;
use crate::Result;

/// Finds the cluster in `path`, `KUBECONFIG`, `~/.kube/config` or the Pod, in that order. Blocks
/// the current thread.
pub(super) fn load(path: Option<PathBuf>, context: Option<String>) -> Result<Config> {
    // An unset variable must not select whichever cluster is current.
    if context.as_deref() == Some("") {
        return Err(invalid_config("the context is empty; name one, or leave the option out"));
    }

    let mut paths = match path {
        Some(path) => vec![path],
        None => env::split_paths(&env::var_os("KUBECONFIG").unwrap_or_default()).collect(),
    };
    paths.retain(|path| !path.as_os_str().is_empty());

    let is_named = !paths.is_empty();
    if !is_named {
        let default = env::home_dir().map(|home| home.join(".kube").join("config"));
        paths.extend(default.filter(|path| path.exists()));
    }

    let mut kubeconfig = Kubeconfig::default();
    for path in &paths {
        kubeconfig = kubeconfig.merge(read(path)?).map_err(explain)?;
    }
    kubeconfig.current_context = context.or(kubeconfig.current_context);

    // A damaged file must not select the Pod's cluster, whose locks would exclude nobody.
    if !is_named && kubeconfig.current_context.is_none() {
        return in_cluster();
    }

    embed_certificates(&mut kubeconfig)?;
    Config::try_from(kubeconfig).map_err(explain)
}

fn in_cluster() -> Result<Config> {
    let config = Config::incluster()
        .map_err(|_| invalid_config("neither ~/.kube/config nor the in-cluster configuration can be used"))?;

    // `kube` rereads this file itself, so we can only check it.
    if let Some(path) = &config.root_cert_file {
        let what = "the service account's ca.crt";
        encode_bundle(what, &read_file(what, path)?)?;
    }
    Ok(config)
}

/// Returns the certificates in `text` as the value of a `-data` field.
pub(super) fn encode_bundle(what: &str, text: &[u8]) -> Result<String> {
    let blocks = bundle::normalize(what, text).map_err(|error| invalid_config(error.message()))?;
    Ok(BASE64_STANDARD.encode(blocks))
}

/// Opens a user's `tokenFile`. Blocks the current thread.
pub(super) fn open_token_file(path: &str) -> Result<Secret> {
    // The path of a missing file is left out, because it may be the token itself.
    fs::metadata(path).map_err(|error| invalid_config(format!("the token file cannot be read: {error}")))?;
    Secret::from_file(path)
}

/// Removes the whitespace around a user's tokens, such as the line end of a YAML block.
pub(super) fn trim_tokens(user: &mut AuthInfo) -> Result<()> {
    if let Some(token) = &mut user.token {
        *token = trimmed(token.expose_secret())?.into();
    }

    let provider_settings = user.auth_provider.iter_mut().flat_map(|provider| &mut provider.config);
    for (_, token) in provider_settings.filter(|(key, _)| key.ends_with("-token")) {
        *token = trimmed(token)?;
    }
    Ok(())
}

/// `kube` panics if a token doesn't fit into a header.
fn trimmed(token: &str) -> Result<String> {
    let token = token.trim();
    match HeaderValue::from_str(token) {
        Ok(_) => Ok(token.to_owned()),
        Err(_) => Err(invalid_config("the token contains a line break or another control character")),
    }
}

fn read(path: &Path) -> Result<Kubeconfig> {
    let what = CredentialFile::describe("the kubeconfig", path);
    let text = decode(&what, &read_file(&what, path)?)?;

    let documents = empty_fields::parse_kubeconfig(&text).map_err(|error| {
        let place = error.location().map(|at| format!(" at line {}, column {}", at.line(), at.column()));
        invalid_config(format!("{what} has invalid YAML or an unexpected value{}", place.unwrap_or_default()))
    })?;

    let merged = documents.into_iter().try_fold(Kubeconfig::default(), Kubeconfig::merge);
    let mut kubeconfig = merged.map_err(explain)?;
    resolve_paths(&mut kubeconfig, path.parent().unwrap_or(path));
    Ok(kubeconfig)
}

/// As in `kubectl`, paths are relative to the file that contains them.
fn resolve_paths(kubeconfig: &mut Kubeconfig, directory: &Path) {
    let mut paths = Vec::new();
    for cluster in kubeconfig.clusters.iter_mut().filter_map(|named| named.cluster.as_mut()) {
        paths.extend(&mut cluster.certificate_authority);
    }
    for user in kubeconfig.auth_infos.iter_mut().filter_map(|named| named.auth_info.as_mut()) {
        paths.extend(&mut user.client_certificate);
        paths.extend(&mut user.client_key);
        paths.extend(&mut user.token_file);

        // A bare name is looked up in `PATH`.
        let command = user.exec.as_mut().and_then(|plugin| plugin.command.as_mut());
        paths.extend(command.filter(|command| command.contains(MAIN_SEPARATOR)));
    }

    for path in paths {
        *path = directory.join(&*path).to_string_lossy().into_owned();
    }
}

/// Replaces the current context's certificates and key with their decoded text.
fn embed_certificates(kubeconfig: &mut Kubeconfig) -> Result<()> {
    let Kubeconfig { current_context, contexts, clusters, auth_infos, .. } = kubeconfig;
    let current = contexts.iter().find(|named| Some(&named.name) == current_context.as_ref());
    let Some(context) = current.and_then(|named| named.context.as_ref()) else { return Ok(()) };

    let cluster = clusters.iter_mut().find(|named| named.name == context.cluster);
    if let Some(cluster) = cluster.and_then(|named| named.cluster.as_mut()) {
        let data = cluster.certificate_authority_data.as_deref();
        cluster.certificate_authority_data =
            embed_bundle("certificate-authority", data, cluster.certificate_authority.take())?;
    }

    let user = auth_infos.iter_mut().find(|named| Some(&named.name) == context.user.as_ref());
    if let Some(user) = user.and_then(|named| named.auth_info.as_mut()) {
        let data = user.client_certificate_data.as_deref();
        user.client_certificate_data =
            embed_bundle("client-certificate", data, user.client_certificate.take())?;

        let data = user.client_key_data.as_ref().map(ExposeSecret::expose_secret);
        let key = read_pem("client-key", data, user.client_key.take())?;
        user.client_key_data = key.map(|key| BASE64_STANDARD.encode(key).into());
    }
    Ok(())
}

fn embed_bundle(field: &str, data: Option<&str>, path: Option<String>) -> Result<Option<String>> {
    read_pem(field, data, path)?.map(|text| encode_bundle(field, &text)).transpose()
}

/// Returns the PEM text of `field`, from its `data` or else from the file at `path`.
fn read_pem(field: &str, data: Option<&str>, path: Option<String>) -> Result<Option<Arc<[u8]>>> {
    let content = if let Some(data) = data {
        let unwrapped: String = data.split_whitespace().collect();
        let content = BASE64_STANDARD.decode(unwrapped);
        content.map_err(|_| invalid_config(format!("{field}-data is not valid base64")))?
    } else if let Some(path) = path {
        // The path is left out, because it may be a key that was pasted into the wrong field.
        read_file(&format!("the {field} file"), path.as_ref())?
    } else {
        return Ok(None);
    };

    let text = pem::decode_text(&content);
    if pem::has_undecoded_block(&text) {
        return Err(invalid_config(format!(
            "{field} contains UTF-16 without a byte order mark at the start"
        )));
    }
    if !String::from_utf8_lossy(&text).contains("-----BEGIN ") {
        return Err(invalid_config(format!("{field} is not in PEM format")));
    }
    if pem::is_encrypted(&text) {
        return Err(invalid_config(format!("{field} has a passphrase; remove it with `openssl pkey`")));
    }
    Ok(Some(text))
}

fn read_file(what: &str, path: &Path) -> Result<Vec<u8>> {
    fs::read(path).map_err(|error| invalid_config(format!("{what} cannot be read: {error}")))
}

fn decode(what: &str, content: &[u8]) -> Result<String> {
    match CredentialFile::decode(content) {
        // Concatenating files leaves byte order marks in the middle.
        Some(text) if !text.contains('\0') => Ok(text.replace('\u{feff}', "")),
        _ => Err(invalid_config(format!("{what} is neither UTF-8 nor UTF-16 with a byte order mark"))),
    }
}

fn explain(error: KubeconfigError) -> BackendError {
    match error {
        KubeconfigError::CurrentContextNotSet => invalid_config("the kubeconfig has no current-context"),
        error => invalid_config(error),
    }
}
