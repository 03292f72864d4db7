//! Writes with lost requests or replies.

use std::sync::atomic::Ordering;
use std::time::Duration;

use leasehold::ErrorKind;
use leasehold::memory::Fault;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::{FAULTS, MARKS, REQUEST_TIMEOUT, TTL, is_too_slow};
use crate::fixture::{inject_for, only_at, path, session_of, setup_with_ttl};

/// Injects each fault into each call of an increment. A rival makes from zero to more than `MARKS`
/// increments.
#[tokio::test(start_paused = true)]
async fn increment_is_never_applied_twice_despite_faults() {
    for fault in FAULTS {
        for others in [0, 1, MARKS - 1, MARKS, MARKS + 5] {
            for nth in 1.. {
                let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
                mine.counter("one").add(100).await.unwrap();

                let (reached, mut reaching) = tokio::sync::mpsc::unbounded_channel();
                let calls =
                    inject_for(&service, &mine, only_at(nth, fault, move || reached.send(()).unwrap()));
                let rival: JoinHandle<()> = tokio::spawn({
                    let counter = theirs.counter("one");
                    async move {
                        // The rival does nothing if the call is never made.
                        if reaching.recv().await.is_some() {
                            for _ in 0..others {
                                counter.add(1000).await.unwrap();
                            }
                        }
                    }
                });

                let start = Instant::now();
                let outcome = mine.counter("one").add(1).await;
                assert!(start.elapsed() <= 5 * REQUEST_TIMEOUT, "{:?}", start.elapsed());

                let was_injected = calls.load(Ordering::SeqCst) >= nth;
                service.clear_on_call();
                rival.await.unwrap();

                let context = format!("{fault:?} of call {nth}, {others} others: {outcome:?}");
                let at_once = theirs.counter("one").read().await.unwrap();
                sleep(Duration::from_secs(10)).await;
                let sum = theirs.counter("one").read().await.unwrap();
                let rivals = if was_injected { others * 1000 } else { 0 };
                let added = sum - 100 - rivals;

                match &outcome {
                    Ok(returned) => {
                        assert_eq!(added, 1, "{context}");
                        assert_eq!(returned % 10, 1, "{context}");
                        assert_eq!(at_once, sum, "{context}");
                    }
                    Err(error) if error.kind() == ErrorKind::Indeterminate => {
                        assert!((0..=1).contains(&added), "{added}: {context}");
                        assert!(others >= MARKS, "the outcome was still recoverable: {context}");
                    }
                    Err(error) => {
                        // A read timed out.
                        assert_eq!((error.kind(), added), (ErrorKind::Unavailable, 0), "{context}");
                        assert!(is_too_slow(fault), "{context}");
                    }
                }

                if !was_injected {
                    assert!(nth > 2, "expected at least a read and a write");
                    break;
                }
            }
        }
    }
}

/// The service stops replying to the coordinator.
#[tokio::test(start_paused = true)]
async fn unanswered_write_is_indeterminate_in_bounded_time() {
    for (fault, applied) in [(Fault::LoseReply, true), (Fault::LoseRequest, false)] {
        let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
        theirs.register("one").write("before").await.unwrap();
        let version = mine.register("one").read().await.unwrap().unwrap().version;

        // Every call fails.
        inject_for(&service, &mine, move |_| fault);
        let start = Instant::now();
        let error = mine.register("one").compare_and_set(version, "after").await.unwrap_err();
        assert_eq!(
            (error.kind(), error.name(), error.is_retryable()),
            (ErrorKind::Indeterminate, Some("one"), false)
        );
        assert!(start.elapsed() <= 3 * REQUEST_TIMEOUT, "{:?}", start.elapsed());

        let error = mine.register("two").write("blind").await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Indeterminate, "{error}");

        service.clear_on_call();
        let seen = theirs.register("one").read().await.unwrap().unwrap();
        assert_eq!(seen.value, if applied { "after" } else { "before" });
        assert_eq!(theirs.register("two").read().await.unwrap().is_some(), applied);

        // A refused request was not applied, so its outcome is known.
        inject_for(&service, &mine, |_| Fault::Refuse);
        let start = Instant::now();
        let error = mine.register("one").write("refused").await.unwrap_err();
        assert_eq!((error.kind(), error.is_retryable()), (ErrorKind::Unavailable, true), "{error}");
        assert!(start.elapsed() <= REQUEST_TIMEOUT, "{:?}", start.elapsed());

        let error = mine.register("one").read().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");

        service.clear_on_call();
        assert_eq!(theirs.register("one").read().await.unwrap(), Some(seen));
    }
}

/// An unconditional write is recognised by its mark, even after later updates. After an overwrite,
/// its outcome is unknown.
#[tokio::test(start_paused = true)]
async fn unconfirmed_blind_write_is_verified_instead_of_retried() {
    for fault in FAULTS {
        for others in ["nobody", "updates", "writes"] {
            let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
            mine.register("one").write("before").await.unwrap();

            let (reached, mut reaching) = tokio::sync::mpsc::unbounded_channel();
            inject_for(&service, &mine, only_at(1, fault, move || reached.send(()).unwrap()));
            let rival = tokio::spawn({
                let register = theirs.register("one");
                async move {
                    reaching.recv().await.unwrap();
                    // Runs after an immediately applied write, but before a lookup or a delayed
                    // write.
                    match others {
                        "updates" => drop(register.update(|_| Some("updated".into())).await.unwrap()),
                        "writes" => drop(register.write("overwritten").await.unwrap()),
                        _ => {}
                    }
                }
            });

            let outcome = mine.register("one").write("mine").await;
            rival.await.unwrap();
            service.clear_on_call();
            sleep(Duration::from_secs(10)).await;

            let seen = theirs.register("one").read().await.unwrap().unwrap();
            let context = format!("{fault:?}, {others}: {outcome:?}, then {seen:?}");
            let arrives_late = matches!(fault, Fault::Refuse | Fault::Delay(_) | Fault::DeliverLate(_));
            if others == "writes" && !arrives_late {
                assert_eq!(seen.value, "overwritten", "{context}");
            }

            match outcome {
                Ok(version) if seen.value == "mine" => assert_eq!(version, seen.version, "{context}"),
                Ok(version) => assert!(version < seen.version, "{context}"),
                Err(error) => {
                    assert_eq!(error.kind(), ErrorKind::Indeterminate, "{context}");
                    let in_vain = matches!(fault, Fault::LoseRequest | Fault::Delay(_));
                    assert!(others == "writes" || in_vain, "the outcome was still recoverable: {context}");
                }
            }
        }
    }
}

/// `update` keeps the marks of earlier writers. `write` and `compare_and_set` discard them.
#[tokio::test(start_paused = true)]
async fn overwriting_an_unconfirmed_write_makes_it_indeterminate() {
    for (other, found) in [("update", true), ("compare_and_set", false), ("write", false)] {
        let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
        let version = theirs.register("one").write("before").await.unwrap();
        let delay = Fault::Delay(Duration::from_millis(500));
        inject_for(&service, &mine, move |nth| if nth == 1 { Fault::LoseReply } else { delay });

        let register = mine.register("one");
        let (outcome, after) = tokio::join!(register.compare_and_set(version, "mine"), async {
            sleep(Duration::from_millis(100)).await;
            let register = theirs.register("one");
            let seen = register.read().await.unwrap().unwrap();
            assert_eq!(seen.value, "mine");

            match other {
                "update" => drop(register.update(|_| Some("theirs".into())).await.unwrap()),
                "write" => drop(register.write("theirs").await.unwrap()),
                _ => drop(register.compare_and_set(seen.version, "theirs").await.unwrap()),
            }
            seen.version
        });

        match outcome {
            Ok(written) => assert_eq!((written, found), (after, true), "{other}"),
            Err(error) => assert_eq!((error.kind(), found), (ErrorKind::Indeterminate, false), "{other}"),
        }
    }
}

/// A write that requires a held lock meets a fault while the lock is being lost.
#[tokio::test(start_paused = true)]
async fn conditional_write_reports_true_outcome_after_lock_loss() {
    for fault in FAULTS {
        for removed in [false, true] {
            let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
            let version = mine.register("one").write("before").await.unwrap();
            let guard = mine.mutex("one").lock().await.unwrap();

            let admin = service.clone();
            let entry = service.entries(&path("one"))[0].attempt;
            let remove = move || {
                if removed {
                    // Spawned, so that an undelayed write is applied before the removal.
                    let admin = admin.clone();
                    tokio::spawn(async move { admin.remove_entry(&path("one"), entry) });
                }
            };
            inject_for(&service, &mine, only_at(1, fault, remove));

            let outcome = mine.register("one").compare_and_set_held(&guard, version, "mine").await;
            service.clear_on_call();
            sleep(Duration::from_secs(10)).await;

            let seen = theirs.register("one").read().await.unwrap().unwrap();
            let context = format!("{fault:?}, removed: {removed}: {outcome:?}, then {seen:?}");
            match outcome {
                Ok(written) => {
                    assert_eq!((written, seen.value), (seen.version, "mine".into()), "{context}")
                }
                Err(error) => {
                    assert!(removed && error.kind() == ErrorKind::Lost, "{context}");
                    assert_eq!(seen.value, "before", "{context}");
                }
            }
        }
    }
}

/// Injects each fault into each call of a count-down.
#[tokio::test(start_paused = true)]
async fn count_down_is_never_applied_twice_despite_faults() {
    for fault in FAULTS {
        for created in [false, true] {
            for nth in 1.. {
                let (service, [mine, theirs]) = setup_with_ttl(TTL).await;
                if created {
                    assert_eq!(
                        theirs.latch("one", 5).wait_for(Duration::ZERO).await.unwrap_err().kind(),
                        ErrorKind::TimedOut
                    );
                }

                let calls = inject_for(&service, &mine, only_at(nth, fault, || {}));
                let left = mine.latch("one", 5).count_down().await;
                service.clear_on_call();
                sleep(Duration::from_secs(10)).await;

                let context = format!("{fault:?} of call {nth}: {left:?}");
                let expected = match left {
                    Ok(left) => left,
                    Err(error) => {
                        assert!(error.kind() == ErrorKind::Unavailable && is_too_slow(fault), "{context}");
                        5
                    }
                };
                assert!(expected == 4 || is_too_slow(fault), "{context}");
                assert_eq!(theirs.latch("one", 5).count().await.unwrap(), expected, "{context}");

                if calls.load(Ordering::SeqCst) < nth {
                    break;
                }
            }
        }
    }
}

/// The service rejects a conditional write once the entry is removed, so waiting is pointless.
#[tokio::test(start_paused = true)]
async fn guarded_write_fails_fast_when_its_session_expires() {
    let (service, [coordinator]) = setup_with_ttl(TTL).await;
    let guard = coordinator.mutex("one").lock().await.unwrap();
    let session = session_of(&coordinator).unwrap();
    inject_for(&service, &coordinator, |_| Fault::LoseRequest);
    let register = coordinator.register("one");
    let begun = Instant::now();
    let (written, ()) = tokio::join!(register.write_held(&guard, "v"), async {
        // Expire the session while the backoff is still short. Later on, a single jittered delay
        // could last until the request timeout.
        sleep(REQUEST_TIMEOUT / 10).await;
        service.clear_on_call();
        service.expire_session(&session);
    });
    assert_eq!(written.unwrap_err().kind(), ErrorKind::Indeterminate);
    assert!(begun.elapsed() < REQUEST_TIMEOUT, "{:?}", begun.elapsed());
}
