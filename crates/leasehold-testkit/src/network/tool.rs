use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use super::error::NetworkError;

/// A program that configures networks, and the feature to report as missing if the program fails.
#[derive(Clone, Copy)]
pub(super) struct Tool {
    pub(super) program: &'static str,
    package: &'static str,
    feature: &'static str,
}

pub(super) const IP: Tool =
    Tool { program: "ip", package: "iproute2", feature: "network namespaces joined by a bridge" };

pub(super) const NFT: Tool =
    Tool { program: "nft", package: "nftables", feature: "nftables in network namespaces" };

pub(super) const NSENTER: Tool =
    Tool { program: "nsenter", package: "util-linux", feature: "entering a network namespace" };

impl Tool {
    /// Returns an error unless the program is found in `PATH`.
    pub(super) fn check_installed(self) -> Result<(), NetworkError> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let found = std::env::split_paths(&path).any(|dir| dir.join(self.program).is_file());
        if found {
            Ok(())
        } else {
            Err(NetworkError::Missing { program: self.program, package: self.package })
        }
    }

    /// Runs the program with `lines` as its standard input.
    pub(super) fn batch(self, args: &[&str], lines: &str) -> Result<(), NetworkError> {
        self.run_with_input(Command::new(self.program).args(args), lines)
    }

    /// Like `batch`, but inside a namespace.
    pub(super) fn batch_inside(
        self,
        namespace: &Path,
        args: &[&str],
        lines: &str,
    ) -> Result<(), NetworkError> {
        let mut command = Command::new(NSENTER.program);
        command.arg(namespace_arg(namespace)).arg(self.program).args(args);
        self.run_with_input(&mut command, lines)
    }

    fn run_with_input(self, command: &mut Command, lines: &str) -> Result<(), NetworkError> {
        let shown = format!("{} {lines:?}", self.program);
        let cannot = || NetworkError::io(format!("cannot run {shown}"));
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(cannot())?;
        if let Some(mut input) = child.stdin.take() {
            // If the program exits before reading everything, its standard error has the reason.
            let _ = input.write_all(lines.as_bytes());
        }
        let output = child.wait_with_output().map_err(cannot())?;
        if output.status.success() {
            return Ok(());
        }
        let output_text = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        Err(NetworkError::Unsupported { what: self.feature, command: shown, stderr: output_text })
    }
}

/// Returns the `nsenter` argument that selects the namespace.
pub(super) fn namespace_arg(namespace: &Path) -> std::ffi::OsString {
    let mut argument = std::ffi::OsString::from("--net=");
    argument.push(namespace);
    argument
}
