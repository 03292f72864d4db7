//! The records of `Once` over long times, with wrong clocks and with faults.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use leasehold::admin::Stored;
use leasehold::config::HolderInfo;
use leasehold::memory::{Fault, MemoryService, Operation};
use leasehold::once::Completion;
use leasehold::{Coordinator, ErrorKind, Once};
use leasehold_core::backend::{Clock, LockBackend};
use leasehold_testkit::hooks::HookedBackend;
use tokio::time::sleep;

use crate::fixture::*;

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

async fn complete(job: &Once, result: &str) -> Completion {
    let Ok(done) = job.run(async |_| Ok::<_, Infallible>(result.to_owned())).await.unwrap();
    done
}

/// Runs an occurrence in a process of its own, so no session lives between the runs.
async fn ran_in_new_process(service: &MemoryService, job: impl FnOnce(&Coordinator) -> Once) -> bool {
    complete(&job(&node(service).await), "").await.ran_here()
}

async fn records(node: &Coordinator) -> usize {
    node.admin().stored(Stored::Record, "").await.unwrap().len()
}

#[tokio::test(start_paused = true)]
async fn an_hourly_job_with_a_large_result_runs_for_weeks() {
    let service = MemoryService::with_tokio_time();
    let result = r#"{"id":12345,"state":"ok","path":"/a/b"},"#.repeat(100);
    for hour in 0..4 * 168 {
        let done = complete(&node(&service).await.once("report").occurrence(hour.to_string()), &result).await;
        assert!(done.ran_here() && done.result() == &result);
        sleep(HOUR).await;
    }
    let node = node(&service).await;
    for hour in 3 * 168 + 1..4 * 168 {
        assert!(node.once("report").occurrence(hour.to_string()).completion().await.unwrap().is_some());
    }
    assert!(records(&node).await < 168 * 3 / 2, "{} records", records(&node).await);
    assert!(service.registers().iter().all(|(_, stored)| stored.value.len() < result.len() + 200));
}

#[tokio::test(start_paused = true)]
async fn a_monthly_job_runs_once_a_month_beside_a_daily_job_and_a_backfill() {
    let service = MemoryService::with_tokio_time();
    let ran = async |name, number: u32| {
        ran_in_new_process(&service, |node| node.once(name).occurrence(number.to_string())).await
    };
    for day in 0..120 {
        assert_eq!(ran("billing", day / 30).await, day % 30 == 0, "day {day}");
        assert!(!ran("billing", day.saturating_sub(6) / 30).await, "a late caller on day {day}");
        assert!(ran("report", day).await);
        ran_in_new_process(&service, |node| node.once("billing").occurrence("old").retention(DAY)).await;
        sleep(DAY).await;
    }
    assert_eq!(node(&service).await.once("billing").history().await.unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn concurrent_occurrences_leave_a_single_record_without_an_expiry() {
    let (service, [node]) = service_with_nodes().await;
    let delays = SeededRng::new(1);
    service.on_call(move |_| Fault::Delay(delays.millis(20)));
    let jobs: Vec<_> = (0..50).map(|number| node.once("a/b").occurrence(number.to_string())).collect();
    join_all(jobs.iter().map(|job| complete(job, ""))).await;
    let records = join_all(jobs.iter().map(async |job| job.completion().await.unwrap().unwrap())).await;
    assert_eq!(records.iter().filter(|record| record.expires_at().is_none()).count(), 1);
    join_all(jobs.iter().map(Once::delete)).await;
    assert_eq!(service.registers().len(), 1, "only the times remain");
}

#[tokio::test(start_paused = true)]
async fn a_record_that_gets_its_expiry_during_a_deletion_is_deleted() {
    let (service, [node]) = service_with_nodes().await;
    let [first, second] = ["1", "2"].map(|name| node.once("billing").occurrence(name));
    complete(&first, "").await;
    inject(&service, Operation::Delete, Fault::Delay(millis(100)));
    assert!(tokio::join!(first.delete(), complete(&second, "")).0.unwrap());
    assert_eq!(first.completion().await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn a_shorter_retention_does_not_affect_existing_records() {
    let service = MemoryService::with_tokio_time();
    let bill = |day: u32| {
        ran_in_new_process(&service, move |node| {
            node.once("billing").retention(DAY * 90).occurrence(day.to_string())
        })
    };

    for day in 0..30 {
        assert!(bill(day).await);
        sleep(DAY).await;
    }

    for manual in 0..30 {
        assert!(
            ran_in_new_process(&service, |node| node.once("billing").occurrence(format!("m{manual}"))).await
        );
    }

    for day in 0..30 {
        assert!(!bill(day).await, "day {day} was billed twice");
    }
}

#[tokio::test(start_paused = true)]
async fn the_cost_of_a_run_does_not_grow_with_the_records() {
    let (service, [node]) = service_with_nodes().await;
    let calls = disturb(&service, &node, |_| Fault::None);
    for minute in few_or_all(0..400, 0..2000) {
        calls.store(0, Ordering::SeqCst);
        complete(&node.once("sync").occurrence(minute.to_string()), "").await;
        // Two reads, the lock and the write; the pointer and the previous record; then the times,
        // two listings and the sample.
        assert!(calls.load(Ordering::SeqCst) <= 5 + 4 + 3 + 8, "run {minute}: {calls:?} calls");
    }
}

/// The runners complete in lockstep, so they all see the same records.
#[tokio::test(start_paused = true)]
async fn concurrent_jobs_per_id_leave_a_bounded_number_of_records() {
    let (service, nodes) = service_with_nodes::<4>().await;
    service.on_call(|_| Fault::Delay(millis(1)));
    for batch in 0..30 {
        let orders = (0..100).zip(nodes.iter().cycle()).map(async |(id, node)| {
            complete(&node.once(format!("order-{batch}-{id}")).occurrence("x").retention(secs(1)), "").await
        });
        join_all(orders).await;
        sleep(secs(2)).await;
    }
    assert!(records(&nodes[0]).await < 150, "{} records", records(&nodes[0]).await);
}

#[tokio::test(start_paused = true)]
async fn a_clock_far_ahead_removes_no_record_until_ten_completions_confirm_it() {
    let ahead = Clock::tokio();
    sleep(DAY * 365).await;
    let service = MemoryService::with_tokio_time();
    let sound = node(&service).await;
    let wrong = HookedBackend::new(service.backend(), ahead);
    let wrong = builder_for(wrong).connect().await.unwrap();

    let today = sound.once("billing").occurrence("today").retention(DAY * 7);
    complete(&today, "").await;

    let run_ahead = async |times: u32| {
        for _ in 0..times {
            // Keep the namespace small, so that each sample has every record.
            assert!(complete(&wrong.once("sync"), "").await.ran_here());
            wrong.once("sync").delete().await.unwrap();
        }
        today.completion().await.unwrap().is_some()
    };

    for round in 0..3 {
        assert!(run_ahead(9).await);
        complete(&sound.once("billing").occurrence(round.to_string()), "").await;
    }

    assert!(run_ahead(10).await);
    assert!(!run_ahead(1).await, "the time is confirmed");
}

#[tokio::test(start_paused = true)]
async fn the_record_of_another_host_is_removed_only_if_two_hosts_agree() {
    let ahead = Clock::tokio();
    sleep(DAY * 365).await;
    let service = MemoryService::with_tokio_time();

    let run_minutes = async |host: &str, clock: Clock| {
        let holder = HolderInfo::new(host, 7);
        let node =
            builder_for(HookedBackend::new(service.backend(), clock)).holder(holder).connect().await.unwrap();
        for minute in 0..30 {
            complete(&node.once(host).occurrence(minute.to_string()).retention(secs(90)), "").await;
            sleep(secs(60)).await;
        }

        assert!(node.admin().stored(Stored::Record, host).await.unwrap().len() < 4, "own records expire");
        node.admin().stored(Stored::Record, "billing").await.unwrap().len()
    };

    assert!(
        ran_in_new_process(&service, |node| node.once("billing").occurrence("today").retention(DAY * 7))
            .await
    );
    assert_eq!(run_minutes("wrong", ahead).await, 1);
    assert_eq!(run_minutes("first", service.backend().clock()).await, 1);

    sleep(DAY * 8).await;
    assert_eq!(run_minutes("second", service.backend().clock()).await, 1, "no second host has confirmed");
    assert_eq!(run_minutes("first", service.backend().clock()).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_job_per_weekday_runs_again_after_its_retention() {
    let service = MemoryService::with_tokio_time();
    for day in 0..30 {
        let job = |node: &Coordinator| node.once("backup").retention(DAY).occurrence((day % 7).to_string());
        assert!(ran_in_new_process(&service, job).await, "day {day}");
        assert!(!ran_in_new_process(&service, job).await, "day {day}");
        sleep(DAY).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_expired_record_counts_as_absent_until_it_is_replaced_or_removed() {
    for is_removed_meanwhile in [false, true] {
        let (_service, [node, other]) = service_with_nodes().await;
        let [job, theirs] = [&node, &other].map(|node| node.once("a").occurrence("x").retention(secs(1)));

        complete(&job, "first").await;
        sleep(secs(1)).await;
        assert_eq!((job.completion().await.unwrap(), job.history().await.unwrap()), (None, Vec::new()));

        let work = async |_| {
            sleep(secs(1)).await;
            assert_eq!(theirs.delete().await.unwrap_err().kind(), ErrorKind::InUse);
            if is_removed_meanwhile {
                complete(&other.once("b"), "").await;
                assert_eq!(records(&other).await, 1);
            }
            Ok::<_, Infallible>("second")
        };

        let job = job.retention(Duration::ZERO);
        let (ran, waited) = tokio::join!(job.run(work), theirs.wait());
        assert!(ran.unwrap().unwrap().ran_here());
        assert_eq!(waited.unwrap().result(), "second");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_removal_does_not_fail_or_stall_the_run() {
    for operation in [Operation::Registers, Operation::Delete] {
        for fault in [Fault::Refuse, Fault::LoseRequest, Fault::Delay(HOUR)] {
            let (service, [node]) = service_with_nodes().await;
            complete(&node.once("old").occurrence("x").retention(secs(1)), "").await;
            sleep(secs(2)).await;
            inject(&service, operation, fault);
            let job = node.once("new");
            assert!(
                tokio::time::timeout(REQUEST_TIMEOUT + TICK, complete(&job, "")).await.unwrap().ran_here()
            );
            service.clear_on_call();
            complete(&node.once("next"), "").await;
            assert_eq!(node.admin().stored(Stored::Record, "").await.unwrap(), ["new/", "next/"]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn late_requests_neither_delete_a_new_record_nor_restore_a_forgotten_record() {
    for late in [Operation::Write, Operation::Delete] {
        let (service, [node]) = service_with_nodes().await;
        let job = node.once("billing");
        inject_once(&service, late, Fault::DeliverLate(secs(5)));
        complete(&job, "first").await;
        assert!(job.delete().await.unwrap());
        let second = match late {
            Operation::Delete => Some(complete(&job, "second").await.result().clone()),
            _ => None,
        };
        sleep(secs(10)).await;
        assert_eq!(job.completion().await.unwrap().map(|done| done.result().clone()), second, "{late}");
    }
}

/// The runner would otherwise repeat its write, and undo the deletion.
#[tokio::test(start_paused = true)]
async fn a_record_is_not_forgotten_before_its_runner_has_released() {
    let (service, [node, other]) = service_with_nodes().await;
    inject_once(&service, Operation::Write, Fault::DelayReply(secs(1)));
    let job = node.once("billing");
    let theirs = other.once("billing");
    let forget = async {
        theirs.wait().await.unwrap();
        theirs.delete().await.unwrap_err().kind()
    };
    assert_eq!(tokio::join!(complete(&job, ""), forget).1, ErrorKind::InUse);
    assert!(theirs.delete().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_long_history_is_complete_and_sorted_by_time() {
    let (_service, [node]) = service_with_nodes().await;
    let job = node.once("sync");
    for number in 0..1100 {
        let work = async |_| {
            sleep(millis(30)).await;
            Ok::<_, Infallible>("")
        };
        let Ok(done) = job.occurrence(number.to_string()).run(work).await.unwrap();
        assert_about(done.duration(), millis(30));
    }
    let names = job.history().await.unwrap().into_iter().map(|occurrence| occurrence.name.unwrap());
    assert!(names.eq((0..1100).map(|number| number.to_string())));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_guard_does_not_make_a_deletion_fail() {
    let (service, [node]) = service_with_nodes().await;
    inject(&service, Operation::Withdraw, Fault::Delay(millis(50)));
    let job = node.once("job");
    let barrier = node.double_barrier("round", 1);
    let run = job.run(|_| std::future::pending::<Result<(), ()>>());
    assert!(tokio::time::timeout(secs(1), run).await.is_err());
    assert!(!job.delete().await.unwrap());
    drop(barrier.enter().await.unwrap());
    assert!(barrier.delete().await.unwrap());
}
