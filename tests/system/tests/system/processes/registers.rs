//! Registers, counters, and writes that require a held lock.

use super::process::{LONG_TTL, SHORT_TTL, Service, on_every_service, value_after};

on_every_service!(
    every_addition_is_counted_once,
    every_update_is_applied_once,
    exactly_one_concurrent_compare_and_set_wins,
    holder_paused_past_its_ttl_cannot_write,
);

async fn every_addition_is_counted_once(service: Service) {
    const TIMES: i64 = 40;
    let mut processes: [_; 3] = service.processes(LONG_TTL).await;
    for process in &mut processes {
        process.send(&format!("c counter add sold 1 {TIMES}")).await;
    }
    let mut answers = Vec::new();
    for process in &mut processes {
        let outcome = process.receive("c").await;
        let counted: Vec<i64> =
            outcome.split(' ').skip(1).map(|number| number.parse().expect(&outcome)).collect();
        assert!(counted.is_sorted(), "{outcome}");
        answers.extend(counted);
    }
    answers.sort_unstable();
    assert_eq!(answers, (1..=3 * TIMES).collect::<Vec<_>>(), "each number once");
    processes[0].request_expecting("c counter get sold", &format!("counted {}", 3 * TIMES)).await;
}

async fn every_update_is_applied_once(service: Service) {
    const TIMES: usize = 30;
    let mut processes: [_; 3] = service.processes(LONG_TTL).await;
    let words = ["a", "b", "c"];
    for (process, word) in processes.iter_mut().zip(words) {
        process.send(&format!("r register append log {word} {TIMES}")).await;
    }
    for process in &mut processes {
        assert_eq!(process.receive("r").await, "done");
    }
    let outcome = processes[0].request("r register read log").await;
    let log: Vec<&str> = outcome.split(' ').nth(1).expect(&outcome).split_terminator(',').collect();
    assert_eq!(log.len(), 3 * TIMES, "{outcome}");
    for word in words {
        let own = log.iter().copied().filter(|entry| entry.starts_with(word));
        assert!(own.eq((0..TIMES).map(|round| format!("{word}{round}"))), "{outcome}");
    }
}

async fn exactly_one_concurrent_compare_and_set_wins(service: Service) {
    let [mut a, mut b, mut c] = service.processes(LONG_TTL).await;
    let mut version = version(&a.request("r register write owner none").await);
    for _ in 0..20 {
        c.send(&format!("seen register changed owner {version}")).await;
        a.send(&format!("r register compare_and_set owner {version} alice")).await;
        b.send(&format!("r register compare_and_set owner {version} bob")).await;

        let alice = a.receive("r").await;
        let bob = b.receive("r").await;
        let (winner, won) = match (alice.as_str(), bob.as_str()) {
            (won, "other version") => ("alice", won),
            ("other version", won) => ("bob", won),
            both => panic!("{both:?}"),
        };

        let next = self::version(won);
        assert!(next > version);
        assert_eq!(c.receive("seen").await, format!("value {winner} {next}"));
        version = next;
    }
}

fn version(outcome: &str) -> u64 {
    value_after("version ", outcome)
}

async fn holder_paused_past_its_ttl_cannot_write(service: Service) {
    let [mut a, mut b] = service.processes(SHORT_TTL).await;
    let first = a.acquire("m mutex lock job").await;
    let before = version(&a.request("m write position first").await);
    a.worker.pause();
    let second = b.acquire("m mutex lock job").await;
    assert!(second > first);
    b.request_expecting("r register read position", &format!("value first {before}")).await;
    // The write is the worker's first action after resuming.
    a.send("m write position late").await;
    a.worker.resume();
    a.expect_expiry_and_refusal("m").await;
    b.request_expecting("r register read position", &format!("value first {before}")).await;
    let after = version(&b.request("m write position second").await);
    assert!(after > before);
    a.request_expecting("r register read position", &format!("value second {after}")).await;
    a.request_expecting_error("m release", "Lost").await;
}
