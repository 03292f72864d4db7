//! `leasehold-micro SCENARIO ROUNDS` repeats a scenario on one thread, so `ci/engine-cost.sh` can
//! count its cost. With the memory backend, the counts cover little except the engine.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{Cohort, Coordinator, Mutex};
use leasehold_memory::MemoryService;
use lexopt::Parser;
use lexopt::prelude::*;
use tokio::runtime::{Builder, Handle};
use tokio::task::{JoinSet, yield_now};

const HELP: &str = "\
leasehold-micro SCENARIO ROUNDS

  mutex            acquire and release a lock ROUNDS times
  try              the same with try_lock
  handoff          two contenders take turns, ROUNDS acquisitions in total
  busy             call try_lock on a held lock ROUNDS times
  waiting          ROUNDS tasks wait for a lock until the process ends
  cohort           like mutex, within a cohort that keeps the lock between turns
  cohort-handoff   like handoff, within a cohort
  tokio-mutex      like mutex, with tokio's in-process mutex
  tokio-handoff    like handoff, with tokio's mutex";

/// Cohort limits that no run reaches.
const ENDLESS: Cohort =
    Cohort::new().max_turns(u32::MAX).max_time(Duration::from_secs(3600)).linger(Duration::from_secs(3600));

type Failure = Box<dyn Error + Send + Sync>;

fn main() -> Result<(), Failure> {
    let Some((scenario, rounds)) = arguments(Parser::from_env())? else {
        println!("{HELP}");
        return Ok(());
    };
    // A single thread makes runs repeatable.
    let runtime = Builder::new_current_thread().enable_time().build()?;
    runtime.block_on(run(&scenario, rounds))
}

fn arguments(mut parser: Parser) -> Result<Option<(String, usize)>, Failure> {
    let mut words = Vec::new();
    while let Some(argument) = parser.next()? {
        match argument {
            Long("help") | Short('h') => return Ok(None),
            Value(word) => words.push(word.string()?),
            other => return Err(other.unexpected().into()),
        }
    }
    let [scenario, rounds] = <[String; 2]>::try_from(words).map_err(|_| HELP)?;
    Ok(Some((scenario, rounds.parse()?)))
}

async fn run(scenario: &str, rounds: usize) -> Result<(), Failure> {
    match scenario {
        "mutex" => {
            let (_coordinator, mutex) = mutex().await?;
            for _ in 0..rounds {
                mutex.lock().await?.release().await?;
            }
        }
        "try" => {
            let (_coordinator, mutex) = mutex().await?;
            for _ in 0..rounds {
                mutex.try_lock().await?.ok_or("the lock is held")?.release().await?;
            }
        }
        "busy" => {
            let (_coordinator, mutex) = mutex().await?;
            let held = mutex.lock().await?;
            for _ in 0..rounds {
                if mutex.try_lock().await?.is_some() {
                    return Err("the lock is free".into());
                }
            }
            held.release().await?;
        }
        "handoff" => {
            let (_coordinator, mutex) = mutex().await?;
            let mut contenders = JoinSet::new();
            for _ in 0..2 {
                let mutex = mutex.clone();
                contenders.spawn(async move {
                    for _ in 0..rounds / 2 {
                        let held = mutex.lock().await?;
                        // Let the second contender join the queue.
                        yield_now().await;
                        held.release().await?;
                    }
                    Ok::<_, leasehold_core::Error>(())
                });
            }
            while let Some(ended) = contenders.join_next().await {
                ended??;
            }
        }
        "waiting" => {
            let (_coordinator, mutex) = mutex().await?;
            let _held = mutex.lock().await?;
            for _ in 0..rounds {
                let mutex = mutex.clone();
                tokio::spawn(async move { mutex.lock().await });
                yield_now().await;
            }
            while mutex.contenders().await?.len() <= rounds {
                yield_now().await;
            }
            // Exit without freeing the waiters' memory.
            std::process::exit(0);
        }
        "cohort" => {
            let (_coordinator, mutex) = mutex().await?;
            let mutex = mutex.cohort(ENDLESS);
            for _ in 0..rounds {
                mutex.lock().await?.release().await?;
            }
        }
        "cohort-handoff" => {
            let (_coordinator, mutex) = mutex().await?;
            let mutex = mutex.cohort(ENDLESS);
            let mut contenders = JoinSet::new();
            for _ in 0..2 {
                let mutex = mutex.clone();
                contenders.spawn(async move {
                    for _ in 0..rounds / 2 {
                        let held = mutex.lock().await?;
                        yield_now().await;
                        held.release().await?;
                    }
                    Ok::<_, leasehold_core::Error>(())
                });
            }
            while let Some(ended) = contenders.join_next().await {
                ended??;
            }
        }
        "tokio-mutex" => {
            let mutex = tokio::sync::Mutex::new(());
            for _ in 0..rounds {
                drop(mutex.lock().await);
            }
        }
        "tokio-handoff" => {
            let mutex = Arc::new(tokio::sync::Mutex::new(()));
            let mut contenders = JoinSet::new();
            for _ in 0..2 {
                let mutex = mutex.clone();
                contenders.spawn(async move {
                    for _ in 0..rounds / 2 {
                        let held = mutex.lock().await;
                        yield_now().await;
                        drop(held);
                    }
                });
            }
            while let Some(ended) = contenders.join_next().await {
                ended?;
            }
        }
        unknown => return Err(format!("there is no scenario {unknown}\n{HELP}").into()),
    }
    Ok(())
}

async fn mutex() -> Result<(Coordinator, Mutex), Failure> {
    let backend = MemoryService::new().backend();
    let coordinator = Coordinator::builder(backend).runtime(Handle::current()).connect().await?;
    let mutex = coordinator.mutex("counted");
    Ok((coordinator, mutex))
}
