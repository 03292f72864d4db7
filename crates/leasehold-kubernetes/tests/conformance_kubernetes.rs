//! All testkit suites against a real API server. Accepts the arguments of a cargo test binary.

#[cfg(target_os = "linux")]
mod service;

#[cfg(not(target_os = "linux"))]
use leasehold_fixtures::needs_linux as main;

#[cfg(target_os = "linux")]
fn main() -> std::process::ExitCode {
    use leasehold_kubernetes::{KubernetesBackend, KubernetesConfig};

    // This backend only supplies the capabilities and never connects.
    let backend = KubernetesBackend::new(KubernetesConfig::new("unused")).expect("a valid namespace");
    leasehold_fixtures::profiles::KUBERNETES.main_ignored(
        &backend,
        service::kubernetes,
        &[],
        "needs kube-apiserver",
    )
}
