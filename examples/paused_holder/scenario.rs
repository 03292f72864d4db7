//! The scenario of the paused holder, with its checks and its report.

use std::error::Error;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use leasehold::FencingToken;
use leasehold_examples::child_process::ChildProcess;
use tokio::sync::mpsc::unbounded_channel;

use crate::holder::{self, Holder};
use crate::supervisor::Supervisor;
use crate::worker::Job;

/// Holder A, which is stopped, and holder B, which gets the lock meanwhile.
const A: usize = 0;
const B: usize = 1;

/// The number of B's increments.
const ROUNDS: u32 = 10;

/// The observed events and their times.
struct Outcome {
    pause_method: &'static str,
    stopped: Instant,
    granted: Instant,
    resumed: Instant,
    /// A's token, and B's first and last.
    tokens: [FencingToken; 3],
    /// A's second token, if it has locked again.
    again: Option<FencingToken>,
    /// The result of A's `is_held()` after resuming.
    believed: bool,
    lost: (Instant, String),
}

/// Runs the scenario and returns the report, or the failed check.
pub(crate) async fn run_scenario(url: &str, ttl: Duration) -> Result<String, Box<dyn Error>> {
    let mut supervisor = start_holders(url, ttl)?;
    let outcome = run(&mut supervisor).await?;
    let rejected = supervisor.rejected.clone();
    let (fenced, unfenced) = supervisor.numbers();
    let wanted = u64::from(ROUNDS) + 1;

    let [a, b, last_b] = outcome.tokens;
    check(a < b && b <= last_b, "the tokens do not rise")?;
    // The supervisor has already checked that A was silent until B finished.
    check(!outcome.believed, "A still considered the lock held")?;
    let [stale] = rejected.as_slice() else {
        return Err(format!("the fenced store rejected {} accesses, not 1", rejected.len()).into());
    };
    check((stale.token, stale.highest) == (a, last_b), "the fenced store rejected another access")?;
    let again = outcome.again.ok_or("A did not lock again")?;
    check(last_b < again, "the tokens do not rise")?;
    check(fenced == wanted, &format!("the fenced store has {fenced} and not {wanted}"))?;
    check(unfenced != wanted, "the unfenced store should have lost updates")?;

    let since_stop = |at: Instant| (at - outcome.stopped).as_secs_f64();
    let (granted, resumed) = (since_stop(outcome.granted), since_stop(outcome.resumed));
    let lost = since_stop(outcome.lost.0);
    let mut report = String::new();
    writeln!(report, "{url}, TTL {ttl:?}")?;
    writeln!(
        report,
        "  +0.000 s  A holds token {a}, has read both stores, and is paused: {}",
        outcome.pause_method
    )?;
    writeln!(report, "  {granted:+.3} s  the service has given the lock to B, token {b}")?;
    writeln!(report, "  {resumed:+.3} s  B has added 1 to both stores {ROUNDS} times; A resumes and writes")?;
    writeln!(
        report,
        "  {lost:+.3} s  A's lost() fired, {:.1} ms after A woke and {:.3} s after the grant to B: {}",
        (lost - resumed) * 1e3,
        lost - granted,
        outcome.lost.1
    )?;
    writeln!(report, "            A's is_held() returned {} right after the pause", outcome.believed)?;
    writeln!(report, "            the fenced store rejected A's write ({stale})")?;
    writeln!(report, "            and accepted a write after A had locked again, token {again}")?;
    writeln!(report, "  fenced store:   {fenced:>2} of {wanted}")?;
    write!(
        report,
        "  unfenced store: {unfenced:>2} of {wanted}, {} silently lost",
        wanted.abs_diff(unfenced)
    )?;
    Ok(report)
}

fn check(holds: bool, otherwise: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise.into()) }
}

fn start_holders(url: &str, ttl: Duration) -> Result<Supervisor, Box<dyn Error>> {
    // Report an invalid URL here, where the error is clearer than in a child process.
    let _ = leasehold::builder(url)?;
    let (supervisor, said) = unbounded_channel();
    let lock = format!("paused_holder/{}", std::process::id());
    let holder = |number, rounds, pauses| -> Result<Box<dyn Holder>, Box<dyn Error>> {
        let job = Job { url: url.into(), ttl, lock: lock.clone(), rounds, pauses };
        let supervisor = supervisor.clone();
        Ok(if url.starts_with("memory:") {
            Box::new(holder::Thread::start(number, job, supervisor)?)
        } else {
            Box::new(ChildProcess::start(number, &job.arguments(), supervisor)?)
        })
    };
    Ok(Supervisor::new([holder(A, 1, true)?, holder(B, ROUNDS, false)?], said))
}

async fn run(supervisor: &mut Supervisor) -> Result<Outcome, Box<dyn Error>> {
    supervisor.connected().await?;
    supervisor.holders[A].send_line("start")?;
    let (_, a) = supervisor.expect(A, "granted").await?;
    supervisor.expect(A, "thinking").await?;
    let means = supervisor.holders[A].stop()?;
    let stopped = Instant::now();

    supervisor.holders[B].send_line("start")?;
    let (granted, b) = supervisor.expect(B, "granted").await?;
    let mut last_b = b.clone();
    loop {
        let said = supervisor.next(B).await?;
        match said.line.split_once(' ') {
            None if said.line == "done" => break,
            Some(("granted", token)) => last_b = token.into(),
            _ => return Err(format!("B says {:?}", said.line).into()),
        }
    }

    let resumed = Instant::now();
    supervisor.holders[A].send_line("go on")?;
    supervisor.holders[A].resume()?;
    let (mut believed, mut lost, mut again) = (None, None, None);
    loop {
        let said = supervisor.next(A).await?;
        match said.line.split_once(' ') {
            None if said.line == "done" => break,
            Some(("awake", held)) => believed = Some(held.parse()?),
            Some(("lost", reason)) => lost = Some((said.at, reason.to_owned())),
            Some(("granted", token)) => again = Some(token.parse()?),
            _ => return Err(format!("A says {:?}", said.line).into()),
        }
    }
    Ok(Outcome {
        pause_method: means,
        stopped,
        granted,
        resumed,
        tokens: [a.parse()?, b.parse()?, last_b.parse()?],
        again,
        believed: believed.ok_or("A did not wake")?,
        lost: lost.ok_or("A was not notified of the loss")?,
    })
}
