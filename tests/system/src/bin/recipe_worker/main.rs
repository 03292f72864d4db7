//! A worker process that runs recipe commands from its standard input.
//!
//! `leasehold-test-recipe-worker URL` prints `ready` once connected. Each input line is
//! `ID COMMAND`, and each output line is `ID OUTCOME`. The test chooses the IDs. Commands run in
//! order within an ID, and concurrently across IDs.
//!
//! When standard input is closed, the worker exits without releasing anything. On an invalid
//! command, it prints a message and exits with status 2.
//!
//! # Commands and outcomes
//!
//! - `mutex lock|try NAME`: a hold
//! - `rw_lock read|write|try_read|try_write NAME`: a hold
//! - `rw_lock stress NAME DIR TIMES`: `done`
//! - `semaphore acquire|try NAME LIMIT COUNT`: a hold
//! - `semaphore stress NAME LIMIT COUNT FILE TIMES`: `done MOST`
//! - `multi lock NAME…`: `granted TOKEN…`, then `lost NAME REASON`; `release` → `released`
//! - `multi stress DIR TIMES NAME…`: `done`
//! - `election campaign|try NAME VALUE`: a hold
//! - `election leader|watch NAME`: `leader VALUE TOKEN` or `nobody`; `watch` runs forever
//! - `barrier set|lift|is_set|wait NAME`: `set`, `lifted`, `true` or `false`, `passed`
//! - `latch count_down|wait NAME COUNT`: `left N`, `open`
//! - `once run NAME OCCURRENCE RESULT`: `done RESULT elsewhere` or `running TOKEN`; then `finish` →
//!   `done RESULT here`, `fail` → `failed`, or `nothing runs` if the work has already stopped
//! - `once completion NAME OCCURRENCE`: `done RESULT elsewhere`, `open`
//! - `register read|write|compare_and_set|changed|append …`: `value VALUE VERSION`, `nothing`,
//!   `version N`, `other version`, `done`
//! - `counter get NAME`, `counter add NAME AMOUNT TIMES`: `counted N…`
//! - `group join NAME VALUE`: a hold
//! - `group members NAME`: `members VALUE…`
//! - `group events NAME`: `joined VALUE`, `changed VALUE`, `left VALUE`; runs forever
//! - `partition run NAME DIR ITEM…`: `owns ITEM`, `gave ITEM`; `stop` → `over`
//! - `double_barrier enter NAME PARTIES`: `entered ROUND`; `leave` → `left`
//! - `admin contenders|ask|force_release RECIPE NAME [REQUESTER]`: `contenders STATE:PID…`,
//!   `asked N`, `released HOW`
//!
//! # Holds
//!
//! An acquisition prints `granted TOKEN` or `busy`. A hold reports the events `lost REASON` and
//! `asked REQUESTER`, and accepts these commands:
//!
//! - `release` → `released`
//! - `is_held` → `true` or `false`
//! - `write REGISTER VALUE` → `version N` (writes only if the lock is held)
//! - writer only: `downgrade` → `downgraded`
//! - leader only: `set-value VALUE` → `set`
//! - group member only: `set_value VALUE` → `value set`
//!
//! # Failures
//!
//! Commands with a DIR check their holds with file locks in DIR. The worker exits with status 2 if
//! holds conflict or a fencing token does not increase.
//!
//! A failed command prints `error KIND REASON: MESSAGE`. REASON is `-` unless a lock was lost.

mod actor;
mod admin;
mod elections;
mod groups;
mod holds;
mod locks;
mod once;
mod registers;

use std::collections::HashMap;
use std::process::exit;

use tokio::sync::mpsc;

use crate::actor::Actor;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [url] = arguments.as_slice() else { exit_with_error("usage: leasehold-test-recipe-worker URL") };
    let coordinator = match leasehold::connect(url).await {
        Ok(coordinator) => coordinator,
        Err(error) => exit_with_error(&format!("{error:?}")),
    };
    println!("ready");

    let mut lines = leasehold_fixtures::process::commands();
    let mut actors: HashMap<String, mpsc::UnboundedSender<String>> = HashMap::new();
    while let Some(line) = lines.recv().await {
        let Some((id, command)) = line.trim().split_once(' ') else {
            exit_with_error(&format!("not `ID COMMAND`: {line:?}"));
        };

        let commands = actors.entry(id.to_owned()).or_insert_with(|| {
            let (commands, receiver) = mpsc::unbounded_channel();
            tokio::spawn(Actor::new(id, coordinator.clone(), receiver).run());
            commands
        });
        if commands.send(command.to_owned()).is_err() {
            // The actor has panicked, which printed the reason.
            exit(1);
        }
    }
}

/// Prints the reason to standard error and exits with status 2.
fn exit_with_error(why: &str) -> ! {
    eprintln!("recipe worker: {why}");
    exit(2);
}
