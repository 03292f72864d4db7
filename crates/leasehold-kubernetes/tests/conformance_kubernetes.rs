//! All testkit suites against a real API server. Accepts the arguments of a cargo test binary.

#[cfg(target_os = "linux")]
mod service;

#[cfg(not(target_os = "linux"))]
use leasehold_fixtures::needs_linux as main;

#[cfg(target_os = "linux")]
fn main() -> std::process::ExitCode {
    use leasehold_kubernetes::{KubernetesBackend, KubernetesConfig};
    use leasehold_testkit::conformance::{Limitation, main_ignored};

    const NO_PARTIAL_READS: &str = "a Lease can't be read without its value";
    let limitations = [
        Limitation::Other {
            case: "costs::an_unchanged_register_is_not_downloaded_again",
            reason: NO_PARTIAL_READS,
        },
        Limitation::Other {
            case: "costs::a_read_only_client_does_not_download_an_unchanged_register_again",
            reason: NO_PARTIAL_READS,
        },
        Limitation::Other {
            case: "costs::idle_schedules_are_checked_in_batches",
            reason: "no label selects the state of a schedule",
        },
    ];

    // This backend only supplies the capabilities and never connects.
    let backend = KubernetesBackend::new(KubernetesConfig::new("unused")).expect("a valid namespace");
    main_ignored(&backend, service::kubernetes, &limitations, "needs kube-apiserver")
}
