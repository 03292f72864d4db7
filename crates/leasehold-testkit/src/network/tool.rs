use std::ffi::OsStr;
use std::io::{self, Write};
use std::process::{Command, Stdio};

/// Command lines that read their instructions from standard input.
pub(super) const IP: &[&str] = &["ip", "-batch", "-"];
pub(super) const IP_IGNORING_ERRORS: &[&str] = &["ip", "-force", "-batch", "-"];
pub(super) const NFT: &[&str] = &["nft", "-f", "-"];

pub(super) fn assert_installed() {
    let path = std::env::var_os("PATH").unwrap_or_default();
    for (program, package) in [("ip", "iproute2"), ("nft", "nftables"), ("nsenter", "util-linux")] {
        let found = std::env::split_paths(&path).any(|dir| dir.join(program).is_file());
        assert!(found, "{program} is not installed: install the Debian package `{package}`");
    }
}

/// Runs a command line with `lines` as its standard input.
pub(super) fn run(words: &[impl AsRef<OsStr>], lines: &str) -> io::Result<()> {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    if let Some(mut input) = child.stdin.take() {
        // If the program exits before reading everything, its standard error has the reason.
        let _ = input.write_all(lines.as_bytes());
    }
    let output = child.wait_with_output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{command:?} failed on {lines:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    )))
}
