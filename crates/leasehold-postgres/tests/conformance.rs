//! Every suite of the testkit, over a real server. It takes the arguments of a test binary of cargo.

mod service;

fn main() -> std::process::ExitCode {
    // What the backend declares is asked of one that connects to nothing.
    leasehold_testkit::conformance::main(&service::connect("127.0.0.1:1"), service::postgres)
}
