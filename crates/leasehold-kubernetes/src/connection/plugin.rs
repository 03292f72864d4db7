//! The credential plugin of a kubeconfig.
//!
//! `kube` runs a plugin three times per client, and for each request in a token's last minute. To
//! avoid that, the backend runs the plugin itself, as `kubectl` does, and reruns it when the
//! credential expires or is refused.

use std::io::{self, IsTerminal};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kube::config::{AuthInfo, ExecConfig, ExecInteractiveMode};
use leasehold_core::backend::Secret;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::empty_fields;
use super::error::unauthenticated;
use super::kubeconfig::encode_bundle;
use crate::Result;

/// How long before a credential expires to rerun the plugin. This is also the minimum delay before
/// that rerun, because a caching plugin would return the same credential.
const REFRESH_MARGIN: Duration = Duration::from_secs(10);

/// How long a plugin has to exit after closing its output.
const EXIT_GRACE: Duration = Duration::from_secs(2);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The `status` in a plugin's output.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Credential {
    pub(super) token: Option<String>,
    client_certificate_data: Option<String>,
    client_key_data: Option<String>,
    expiration_timestamp: Option<String>,
}

impl Credential {
    /// Parses a password produced by [`secret`].
    pub(super) fn parse(json: &str) -> Self {
        serde_json::from_str(json).unwrap_or_default()
    }

    pub(super) fn set_certificate(self, user: &mut AuthInfo) -> Result<()> {
        if let (Some(certificate), Some(key)) = (self.client_certificate_data, self.client_key_data) {
            let chain = encode_bundle("the credential plugin's certificate", certificate.as_bytes())?;
            user.client_certificate_data = Some(chain);
            user.client_key_data = Some(STANDARD.encode(key).into());
        }
        Ok(())
    }

    /// Returns `None` if there is no expiry time in UTC, in which case the credential is only
    /// replaced once it is refused.
    fn time_left(&self) -> Option<Duration> {
        let expiry = humantime::parse_rfc3339(self.expiration_timestamp.as_ref()?).ok()?;
        Some(expiry.duration_since(SystemTime::now()).unwrap_or_default())
    }
}

/// Returns a secret with the plugin's [`Credential`]s as its passwords.
pub(super) fn secret(plugin: ExecConfig) -> Result<Secret> {
    Secret::from_callback(async move || -> Result<_> {
        let output = run(&plugin).await?;
        let mut document: Value = serde_saphyr::from_str(&output).unwrap_or_default();
        empty_fields::remove(&mut document);
        let json = document["status"].to_string();

        let credential = Credential::parse(&json);
        if credential.token.is_none() && credential.client_key_data.is_none() {
            return Err(unauthenticated("the credential plugin failed"));
        }

        let lifetime = match credential.time_left() {
            Some(time_left) => time_left.saturating_sub(REFRESH_MARGIN).max(REFRESH_MARGIN),
            None => Duration::MAX,
        };
        Ok((json, lifetime))
    })
}

/// Returns the plugin's output. The exit status is ignored, because it can be lost if the
/// application reaps orphaned processes.
async fn run(plugin: &ExecConfig) -> Result<String> {
    let cannot_start = |cause| unauthenticated(&format!("the credential plugin cannot be started: {cause}"));
    let process = command_of(plugin).spawn().map_err(cannot_start)?;
    let mut child = KillOnDrop { process };

    let stdout = child.process.stdout.take();
    let output = tokio::task::spawn_blocking(|| io::read_to_string(stdout?).ok()).await;

    // The plugin may still be saving its cache.
    let give_up_at = Instant::now() + EXIT_GRACE;
    while child.is_running() && Instant::now() < give_up_at {
        sleep(EXIT_POLL_INTERVAL).await;
    }

    Ok(output.ok().flatten().unwrap_or_default())
}

fn command_of(plugin: &ExecConfig) -> Command {
    let is_silent = plugin.interactive_mode == Some(ExecInteractiveMode::Never);
    let is_interactive = !is_silent && io::stdin().is_terminal();

    let mut spec = json!({"interactive": is_interactive});
    if plugin.provide_cluster_info {
        spec["cluster"] = json!(plugin.cluster);
    }
    let request = json!({"apiVersion": plugin.api_version, "kind": "ExecCredential", "spec": spec});

    let mut command = Command::new(plugin.command.as_deref().unwrap_or_default());
    command
        .args(plugin.args.iter().flatten())
        .envs(plugin.env.iter().flatten().filter_map(|pair| pair.get("name").zip(pair.get("value"))))
        .env("KUBERNETES_EXEC_INFO", request.to_string())
        .stdin(if is_interactive { Stdio::inherit() } else { Stdio::null() })
        .stderr(if is_silent { Stdio::null() } else { Stdio::inherit() })
        .stdout(Stdio::piped());
    for name in plugin.drop_env.iter().flatten() {
        command.env_remove(name);
    }
    command
}

struct KillOnDrop {
    process: Child,
}

impl KillOnDrop {
    fn is_running(&mut self) -> bool {
        matches!(self.process.try_wait(), Ok(None))
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if !self.is_running() {
            return;
        }

        let killed = self.process.kill();
        if killed.is_ok() {
            let _ = self.process.wait();
        }
    }
}
