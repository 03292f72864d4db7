//! The check for jobs whose records pile up.

use leasehold::Coordinator;
use leasehold::backend::{Finding, Severity};
use leasehold_core::backend::quoted;

use super::failure::{Step, cause_and_remedy};
use super::findings::Findings;
use crate::exit::CliError;

/// How many records without an expiry a job may have before we warn about it.
const MAX_PERMANENT_RECORDS: usize = 10_000;

pub(super) async fn report_records(
    coordinator: &Coordinator,
    findings: &mut Findings,
) -> Result<(), CliError> {
    let jobs = match coordinator.jobs_with_permanent_records(MAX_PERMANENT_RECORDS).await {
        Ok(jobs) => jobs,
        Err(error) => {
            let (cause, remedy) = cause_and_remedy(&error, Step::Open);
            let what = format!("cannot count the records of completed jobs: {cause}");
            return findings.report("records", &Finding::new(Severity::Note, what, remedy));
        }
    };

    if jobs.is_empty() {
        let what = format!("no job has more than {MAX_PERMANENT_RECORDS} records that never expire");
        return findings.report_ok("records", &what);
    }

    for (job, count) in jobs {
        let what = format!("the job {} has about {count} records that never expire", quoted(&job));
        let remedy = "run it with --retention or Once::retention, and delete old records with leasehold forget; \
                      an occurrence can run again once its record is gone";
        findings.report("records", &Finding::new(Severity::Warning, what, remedy))?;
    }
    Ok(())
}
