//! Findings and suggested fixes derived from server settings.

use std::time::SystemTime;

use leasehold_core::backend::{ClockSkew, Finding, ServerReport, Severity};

use crate::error::LOADING_REMEDY;
use crate::remedies;
use crate::server_settings::ServerSettings;

/// Builds a server's report. `sent_at` and `received_at` are local times of the request.
pub(crate) fn server_report(
    settings: &ServerSettings,
    required_replicas: u32,
    sent_at: SystemTime,
    received_at: SystemTime,
) -> ServerReport {
    let mut report = ServerReport::new(&*settings.endpoint);
    report.version = Some(match &settings.valkey_version {
        Some(valkey) => format!("{} (Valkey {valkey})", settings.version),
        None => settings.version.clone(),
    });
    report.role = Some(if settings.primary { "primary" } else { "replica" }.to_owned());
    report.clock_skew = settings.time.map(|time| ClockSkew::measure(time, sent_at, received_at));

    if let Err(too_old) = settings.check_version() {
        report.findings.push(Finding::from_error(too_old));
        return report;
    }

    let mut find = |severity, what: &str, remedy: &str| {
        report.findings.push(Finding::new(severity, what, remedy));
    };

    if settings.may_evict() {
        let what = format!(
            "the server may evict lock keys when it is short of memory (maxmemory-policy {})",
            settings.eviction_policy
        );
        find(Severity::Warning, &what, "set maxmemory-policy noeviction");
    }

    // Its append-only file and its replicas only show up afterwards.
    if settings.loading {
        find(Severity::Warning, "the server is starting up", LOADING_REMEDY);
        return report;
    }

    if !settings.append_only {
        let what = "the server has no append-only file: a crash loses the locks and completed jobs recorded since the last snapshot";
        find(Severity::Warning, what, &remedies::enable_append_only(settings));
    } else if !settings.is_durable() {
        match &settings.append_fsync {
            Some(how) => {
                let what =
                    format!("a machine crash loses the latest acknowledged writes (appendfsync {how})");
                find(Severity::Note, &what, "set appendfsync always, which costs a disk write each time");
            }
            None => {
                let what = "this user cannot read the appendfsync setting";
                find(
                    Severity::Note,
                    what,
                    "check that it is set to always, or a machine crash can lose writes",
                );
            }
        }
    }

    if settings.primary && settings.replicas < required_replicas {
        let what = format!(
            "replicas={required_replicas}, but the server has {}: it cannot grant or renew locks, or confirm writes",
            settings.replicas
        );
        // In a cluster, another primary may serve the namespace.
        let severity = if settings.cluster { Severity::Warning } else { Severity::Problem };
        find(severity, &what, &remedies::restore_replicas(required_replicas));
    } else if settings.replicas > 0 && required_replicas == 0 {
        let what = "locks are granted before a replica has them, so a failover can give a lock two holders";
        find(Severity::Warning, what, &remedies::wait_for_replicas(settings));
    } else if settings.replicas == 0 && settings.primary && !settings.cluster {
        find(
            Severity::Note,
            "the server has no replica: no lock can be acquired while it is down",
            "add two replicas and sentinels, and set replicas=1",
        );
    }

    report
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn report(info: &str) -> ServerSettings {
        let fields = "redis_version:7.0.15\r\nrole:master\r\nmaxmemory:0\r\n";
        ServerSettings::parse("a:1", &format!("{fields}{info}"), Some("always".into())).unwrap()
    }

    #[test]
    fn clock_skew_explained_by_round_trip_time_is_not_reported() {
        let at = |millis| SystemTime::UNIX_EPOCH + Duration::from_millis(millis);
        let clock = |info: &str| server_report(&report(info), 0, at(1_000), at(1_500)).clock_skew;
        assert_eq!(clock(""), None);
        assert_eq!(clock("server_time_usec:1200000\r\n"), Some(ClockSkew::InSync));
        assert_eq!(clock("server_time_usec:1000000\r\n"), Some(ClockSkew::InSync));
        assert_eq!(clock("server_time_usec:3500000\r\n"), Some(ClockSkew::Ahead(Duration::from_secs(2))));
        assert_eq!(clock("server_time_usec:900000\r\n"), Some(ClockSkew::Behind(Duration::from_millis(100))));
    }

    #[test]
    fn an_unsupported_version_is_reported_as_a_problem() {
        let old = report("redis_version:5.0.14\r\n");
        let findings = server_report(&old, 0, SystemTime::UNIX_EPOCH, SystemTime::UNIX_EPOCH).findings;
        assert_eq!((findings.len(), findings[0].severity), (1, Severity::Problem));
        assert!(findings[0].description.contains("version 5.0.14") && findings[0].remedy.contains("6.0"));
    }

    #[test]
    fn a_loading_server_is_not_blamed_for_its_persistence_or_replicas() {
        let loading = report("loading:1\r\naof_enabled:0\r\n");
        let findings = server_report(&loading, 1, SystemTime::UNIX_EPOCH, SystemTime::UNIX_EPOCH).findings;
        assert_eq!((findings.len(), &*findings[0].remedy), (1, LOADING_REMEDY));
    }

    #[test]
    fn the_report_includes_the_valkey_version() {
        let version = |info: &str| {
            server_report(&report(info), 0, SystemTime::UNIX_EPOCH, SystemTime::UNIX_EPOCH).version
        };
        assert_eq!(version("").unwrap(), "7.0.15");
        assert_eq!(version("valkey_version:9.1.2\r\n").unwrap(), "7.0.15 (Valkey 9.1.2)");
    }

    #[test]
    fn advice_on_replicas_never_hides_the_risk_of_two_holders() {
        let remedy = |connected: u32, required| {
            let settings = report(&format!("aof_enabled:1\r\nconnected_slaves:{connected}\r\n"));
            let now = SystemTime::UNIX_EPOCH;
            server_report(&settings, required, now, now).findings.remove(0).remedy
        };

        for (connected, advised) in [(1, 1), (2, 1), (3, 2), (4, 2), (5, 3)] {
            assert!(remedy(connected, 0).contains(&format!("replicas={advised}")), "{connected}");
        }
        assert!(remedy(0, 1).contains("two holders"));
    }

    #[test]
    fn missing_persistence_and_replicas_are_reported() {
        let worst = |info: &str, replicas| {
            let diagnosis =
                server_report(&report(info), replicas, SystemTime::UNIX_EPOCH, SystemTime::UNIX_EPOCH);
            diagnosis.findings.iter().map(|finding| finding.severity).max()
        };

        assert_eq!(worst("aof_enabled:0\r\n", 0), Some(Severity::Warning));
        assert_eq!(worst("aof_enabled:1\r\n", 0), Some(Severity::Note), "it has no replica");

        let replicated = "aof_enabled:1\r\nconnected_slaves:1\r\n";
        assert_eq!(worst(replicated, 0), Some(Severity::Warning), "grants do not wait for the replica");
        assert_eq!(worst(replicated, 1), None);
        assert_eq!(worst(replicated, 2), Some(Severity::Problem));
    }
}
