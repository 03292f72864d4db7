//! A worker process that repeatedly increments a register in a file, under a lock.
//!
//! `leasehold-test-worker URL LOCK FILE WORKER TIMES [STALL-AT]` prints `ready` once connected and
//! starts after the first input line. It prints its progress every 50 rounds, and `done` at the
//! end.
//!
//! In round STALL-AT, the worker prints `stalled` and hangs between the read and the write. It
//! exits immediately when standard input is closed.

use std::error::Error;
use std::io;
use std::path::Path;
use std::time::Duration;

use leasehold_fixtures::process::commands;
use leasehold_system_tests::FencedFile;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [url, lock, file, worker, times, stall @ ..] = arguments.as_slice() else {
        return Err("usage: leasehold-test-worker URL LOCK FILE WORKER TIMES [STALL-AT]".into());
    };
    let worker: usize = worker.parse()?;
    let times: u64 = times.parse()?;
    let stall_at: Option<u64> = stall.first().map(|at| at.parse()).transpose()?;

    let register = FencedFile::open(Path::new(file));
    let coordinator = leasehold::connect(url).await?;
    println!("ready");
    commands().recv().await;

    let mutex = coordinator.mutex(lock);
    for round in 0..times {
        if round % 50 == 0 {
            println!("round {round}");
        }

        let stalls = stall_at == Some(round);
        let register = &register;
        mutex
            .with(|held| async move {
                let value = register.read(held.fencing_token())?.map_err(io::Error::other)?;
                if stalls {
                    println!("stalled");
                    std::future::pending::<()>().await;
                }
                let written = register.write(held.fencing_token(), worker, value + 1)?;
                written.map_err(io::Error::other)
            })
            .await??;
    }

    coordinator.shutdown(Duration::from_secs(10)).await?;
    println!("done");
    Ok(())
}
