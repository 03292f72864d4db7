//! All testkit suites against a real server. Accepts the arguments of a cargo test binary.

#[cfg(target_os = "linux")]
mod service;

#[cfg(not(target_os = "linux"))]
use leasehold_fixtures::needs_linux as main;

#[cfg(target_os = "linux")]
fn main() -> std::process::ExitCode {
    // This backend only supplies the capabilities and never connects.
    leasehold_fixtures::profiles::POSTGRES.main(
        &service::connect("127.0.0.1:1"),
        || service::postgres(None),
        &[],
    )
}
