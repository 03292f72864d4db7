//! Task scheduling: two replicas share a periodic job, and one retries the other's failed run.

use std::time::Duration;

use leasehold::schedule::Run;
use leasehold::{BoxError, CancellationToken, Timetable};

async fn write_report(replica: &str, timetable: &Timetable, run: &Run) -> Result<(), BoxError> {
    let due = timetable.format_time(run.due());
    println!("{replica} starts attempt {} for {due}, with token {}", run.attempt(), run.fencing_token());

    if run.attempt() == 1 {
        return Err("the disk is full".into());
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::args().nth(1).expect("pass a URL, such as memory://");
    // With the `cron` feature: Timetable::cron("30 2 * * *", "Europe/Berlin")
    let timetable = Timetable::every(Duration::from_secs(2))?;
    let shutdown = CancellationToken::new();

    // Each replica would normally be a separate process.
    let replica = async |name: &str| {
        let coordinator = leasehold::connect(&url).await?;
        let report = coordinator
            .schedule("report", timetable.clone())
            .backoff(Duration::from_millis(100))
            .timeout(Duration::from_secs(10));

        let work = async |run| {
            write_report(name, &timetable, &run).await?;
            shutdown.cancel(); // ends the example
            Ok(())
        };
        report.run(shutdown.cancelled(), work).await?;
        coordinator.shutdown(Duration::from_secs(5)).await
    };
    tokio::try_join!(replica("web-1"), replica("web-2"))?;

    // `leasehold schedule ls` shows the same information.
    let operator = leasehold::connect(&url).await?;
    for job in operator.admin().schedules("").await? {
        let error = job.last_failure.and_then(|run| run.error).unwrap_or_default();
        println!("{} runs {}; its last error was: {error}", job.name, job.timetable);
    }

    operator.admin().delete_schedule("report").await?;
    Ok(operator.shutdown(Duration::from_secs(5)).await?)
}
