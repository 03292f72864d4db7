//! All testkit suites against a real server. Accepts the arguments of a cargo test binary.

mod service;

fn main() -> std::process::ExitCode {
    // This backend only supplies the capabilities and never connects.
    leasehold_testkit::conformance::main(&service::connect("127.0.0.1:1"), || service::postgres(None))
}
