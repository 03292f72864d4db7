//! All testkit suites through PgBouncer. Accepts the arguments of a cargo test binary.
//!
//! The pooler runs in transaction mode, or in session mode with `LEASEHOLD_POOL_MODE=session`.

#[cfg(target_os = "linux")]
mod service;

#[cfg(not(target_os = "linux"))]
use leasehold_fixtures::needs_linux as main;

#[cfg(target_os = "linux")]
fn main() -> std::process::ExitCode {
    use leasehold_fixtures::servers::PoolMode;
    use leasehold_testkit::conformance::Limitation;

    fn pool_mode() -> PoolMode {
        match std::env::var("LEASEHOLD_POOL_MODE").as_deref() {
            Ok("session") => PoolMode::Session,
            Ok("transaction") | Err(_) => PoolMode::Transaction,
            Ok(unknown) => panic!("LEASEHOLD_POOL_MODE is {unknown}; use session or transaction"),
        }
    }

    // This backend only supplies the capabilities and never connects.
    let backend = service::connect("127.0.0.1:1");
    leasehold_fixtures::profiles::POSTGRES.main_ignored(
        &backend,
        || service::postgres(Some(pool_mode())),
        &[Limitation::Polling],
        "takes minutes",
    )
}
