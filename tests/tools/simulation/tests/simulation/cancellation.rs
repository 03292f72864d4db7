//! Cancellation at every poll.

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "needs the flags of ci/simulation.sh")]
fn cancellation_at_any_poll_causes_no_leaks_or_hangs() {
    let all = leasehold_simulation::enumerate_cancellations();
    println!("{} operations, {} cancellations", all.operations, all.cancellations);
    assert!(all.failures.is_empty(), "{:#?}", all.failures);
    assert!(all.operations >= 57 && all.cancellations > 5000, "{all:?}");
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "needs the flags of ci/simulation.sh")]
fn deliberately_leaked_guard_is_detected() {
    let all = leasehold_simulation::enumerate_a_leak();
    assert!(all.cancellations > 0);
    let [failure] = &all.failures[..] else {
        panic!("only the completed operation leaks: {:?}", all.failures)
    };
    assert!(failure.starts_with("mutex lock, and forget, free, no fault"), "{failure}");
    assert!(failure.ends_with("is left"), "{failure}");
}
