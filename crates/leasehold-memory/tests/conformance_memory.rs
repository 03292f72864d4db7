//! The conformance suites of the contract, the mutex and the other recipes, on the memory backend.

use std::process::ExitCode;
use std::sync::Arc;

use leasehold_testkit::conformance::{Profile, Sample};
use leasehold_testkit::contract::{MemoryTestService, TestService};

async fn memory() -> Arc<dyn TestService> {
    Arc::new(MemoryTestService::new())
}

fn main() -> ExitCode {
    // The skip reasons come from the test service.
    let profile = Profile { sample: Sample::Everything, ..Profile::default() };
    profile.main(&MemoryTestService::new().backend(), memory, &[])
}
