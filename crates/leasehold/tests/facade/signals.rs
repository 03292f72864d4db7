//! `shutdown_signal`. It changes the whole process, so each test runs in children of its own.

use std::future::pending;
use std::process::{self, Command};
use std::sync::mpsc;
use std::{env, thread};

use futures::FutureExt;
use leasehold::backend::driver_runtime;
use leasehold::{blocking, shutdown_signal};
use leasehold_testkit::{TEST_TIMEOUT, soon};
use tokio::runtime::Builder;

/// The variable that names a child's signal.
const SIGNAL: &str = "LEASEHOLD_TEST_SIGNAL";

/// Runs the calling test in a child process for each signal. The child calls `body`.
fn in_a_child_per_signal(body: impl FnOnce()) {
    if env::var_os(SIGNAL).is_some() {
        return body();
    }

    let test = thread::current().name().expect("a test's thread has its name").to_owned();
    for signal in ["TERM", "INT"] {
        let mut child = Command::new(env::current_exe().unwrap());
        let output = child.args(["--exact", &test]).env(SIGNAL, signal).output().unwrap();

        let report = String::from_utf8_lossy(&output.stdout);
        assert!(report.contains("ok. 1 passed"), "{signal}: {}\n{report}", output.status);
    }
}

fn send_signal() {
    let script = format!("kill -s ${SIGNAL} {}", process::id());
    assert!(Command::new("sh").args(["-c", &script]).status().unwrap().success());
}

#[test]
fn a_signal_resolves_unpolled_futures_and_those_created_later() {
    in_a_child_per_signal(|| {
        let unpolled = shutdown_signal();

        send_signal();

        blocking::wait_for(unpolled, TEST_TIMEOUT).unwrap();
        assert_eq!(shutdown_signal().now_or_never(), Some(()));
    });
}

#[test]
fn a_signal_stops_a_leader_on_a_runtime_without_io() {
    in_a_child_per_signal(|| {
        let runtime = Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let election = leasehold::connect("memory://").await.unwrap().election("one");
            assert_eq!(shutdown_signal().now_or_never(), None);

            let leading = election.lead(shutdown_signal(), async |held| {
                send_signal();
                held.unless_stopped(pending()).await?
            });

            soon(leading).await.unwrap();
            assert_eq!(election.leader().await.unwrap(), None);
        });
    });
}

#[test]
fn a_signal_stops_a_blocking_leader() {
    in_a_child_per_signal(|| {
        let election = blocking::connect("memory://").unwrap().election("one");
        let mut runs = 0;

        let ended = election.lead(shutdown_signal(), |held| {
            runs += 1;
            send_signal();
            blocking::wait(held.unless_stopped(pending()))?
        });

        ended.unwrap();
        assert_eq!(runs, 1);
    });
}

#[cfg(feature = "tracing")]
#[test]
fn a_signal_is_logged_and_arrives_while_the_log_is_blocked() {
    use std::io::{self, Write};

    /// Reports its first line, and then blocks.
    struct BlockedLog(mpsc::Sender<String>);

    impl Write for BlockedLog {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.0.send(String::from_utf8_lossy(line).into_owned()).unwrap();
            loop {
                thread::park();
            }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    in_a_child_per_signal(|| {
        let (sender, lines) = mpsc::channel();
        tracing_subscriber::fmt().with_writer(move || BlockedLog(sender.clone())).init();
        let shutdown = shutdown_signal();

        send_signal();

        let line = lines.recv_timeout(TEST_TIMEOUT).unwrap();
        assert!(line.contains("shutdown signal received"), "{line}");
        blocking::wait_for(shutdown, TEST_TIMEOUT).unwrap();
    });
}

#[test]
fn a_signal_arrives_while_the_driver_is_blocked() {
    in_a_child_per_signal(|| {
        let (report_blocked, blocked) = mpsc::channel();
        let (_unblock, unblocked) = mpsc::channel::<()>();
        driver_runtime().unwrap().spawn(async move {
            report_blocked.send(()).unwrap();
            let _ = unblocked.recv();
        });
        blocked.recv().unwrap();
        let shutdown = shutdown_signal();

        send_signal();

        blocking::wait_for(shutdown, TEST_TIMEOUT).unwrap();
    });
}
