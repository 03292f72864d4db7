//! Long histories are checked in seconds.

use std::time::{Duration, Instant};

use leasehold_history::History;

use crate::generator::{Workload, generate};
use crate::script::checker;

#[test]
#[ignore = "needs an idle machine"]
fn checks_100_000_events_within_30_seconds() {
    for usage in [Workload::Mutex, Workload::ReadersAndWriters, Workload::Permits] {
        let events = generate(1, usage, 100_000);
        let start = Instant::now();
        let report = checker().check(&History::new(events));
        let took = start.elapsed();
        report.assert_sound();
        assert!(report.events >= 100_000 && report.operations > 20_000, "{report}");
        // Allows for a debug build and parallel tests. A quadratic algorithm takes minutes.
        assert!(took < Duration::from_secs(30), "{usage:?}: {took:?}");
        println!("{usage:?}: {took:?}");
    }
}
