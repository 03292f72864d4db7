//! The bugs in following the registers under a prefix.

use std::future::pending;

use futures::future::select_all;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::backend::{
    Followed, RegisterRead, RegisterReport, ReportRegisters, Session, read_registers,
};

use crate::{Bug, Result};

/// Returns 0 if the register doesn't exist.
fn version_of((_, read): &RegisterRead) -> u64 {
    match read {
        Ok(Some(content)) => content.version,
        _ => 0,
    }
}

/// Returns the report that a backend with `bug` would make.
pub(crate) fn distort(bug: Bug, report: RegisterReport, resume_after: &Mutex<Option<u64>>) -> RegisterReport {
    use RegisterReport::{All, Partial};

    match (bug, report) {
        (Bug::FirstReportIsOnePage, All(mut reads)) => {
            reads.truncate(16);
            All(reads)
        }
        (Bug::ReportsOmitDeletions, Partial(mut reads)) => {
            reads.retain(|read| version_of(read) > 0);
            Partial(reads)
        }
        (Bug::FollowingResumesFromAVersion, All(mut reads)) => {
            let highest = reads.iter().map(version_of).max();
            let Some(resume_after) = std::mem::replace(&mut *resume_after.lock(), highest) else {
                return All(reads);
            };
            reads.retain(|read| version_of(read) > resume_after);
            Partial(reads)
        }
        (_, report) => report,
    }
}

/// Reads the registers again after each notification, but never checks for a lost one.
pub(crate) async fn trust_notifications(
    session: &dyn Session,
    followed: Followed<'_>,
    report: ReportRegisters<'_>,
) -> Result<()> {
    loop {
        let paths = session.registers(followed.kind, followed.prefix, "", usize::MAX).await?;
        let reads = read_registers(session, paths.clone()).await?;
        let versions: Vec<_> = reads.iter().map(version_of).collect();
        report(RegisterReport::All(reads));

        if paths.is_empty() {
            return pending().await;
        }
        let changes = paths.iter().zip(versions).map(|(path, seen)| session.register_changed(path, seen));
        select_all(changes).await.0?;
    }
}
