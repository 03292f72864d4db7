//! All recipes across separate processes, on real servers. Some processes are killed, or paused
//! beyond their TTL. `src/bin/recipe_worker/main.rs` documents the workers' commands.

mod admin;
mod barriers;
mod double_barrier;
mod elections;
mod group;
mod handoffs;
mod multi_lock;
mod once;
mod partition;
pub(crate) mod process;
mod registers;
mod restart;
mod rw_lock;
mod semaphore;
mod shared_counter;

use std::io::Write;
use std::process::{Child, Command, Output, Stdio};

use process::{Service, on_every_service};

on_every_service!(worker_reports_invalid_input);

fn worker(arguments: &[&str]) -> Child {
    let mut command = Command::new(env!("CARGO_BIN_EXE_leasehold-test-recipe-worker"));
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().expect("it starts")
}

fn assert_usage_error(output: Output, what: &str) {
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(message.starts_with("recipe worker: ") && message.contains(what), "{what}: {message}");
}

async fn worker_reports_invalid_input(service: Service) {
    let url = service.url(15);
    for (arguments, what) in
        [(vec![], "usage"), (vec!["nothing://"], "UnknownScheme"), (vec![url.as_str(), "more"], "usage")]
    {
        assert_usage_error(worker(&arguments).wait_with_output().expect("it ends"), what);
    }

    for (line, what) in [
        ("one", "\"one\""),
        ("one two", "\"two\""),
        ("one mutex", "\"mutex\""),
        ("one mutex lock", "\"mutex lock\""),
        ("one semaphore acquire pool many 1", "\"many\" is not a u32"),
        ("one admin ask lock name ops", "\"lock\""),
    ] {
        let mut worker = worker(&[&url]);
        // Keep standard input open, or the worker would exit.
        let mut input = worker.stdin.take().expect("stdin is piped");
        writeln!(input, "{line}").expect("it reads");
        assert_usage_error(worker.wait_with_output().expect("it ends"), what);
    }

    let output = worker(&[&url]).wait_with_output().expect("the worker exits when stdin closes");
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}
