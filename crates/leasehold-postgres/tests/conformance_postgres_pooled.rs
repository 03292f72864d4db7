//! All testkit suites through PgBouncer. Accepts the arguments of a cargo test binary.
//!
//! The pooler runs in transaction mode, or in session mode with `LEASEHOLD_POOL_MODE=session`.

mod service;

use leasehold_fixtures::servers::PoolMode;

fn pool_mode() -> PoolMode {
    match std::env::var("LEASEHOLD_POOL_MODE").as_deref() {
        Ok("session") => PoolMode::Session,
        Ok("transaction") | Err(_) => PoolMode::Transaction,
        Ok(unknown) => panic!("LEASEHOLD_POOL_MODE is {unknown}; use session or transaction"),
    }
}

fn main() -> std::process::ExitCode {
    // This backend only supplies the capabilities and never connects.
    let backend = service::connect("127.0.0.1:1");
    leasehold_testkit::conformance::main(&backend, || service::postgres(Some(pool_mode())))
}
