//! The list of all cases, and the selection of the cases to run.

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use leasehold_core::backend::Capabilities;
use leasehold_core::interop::ClientLayout;

use super::foreign_layout::ForeignLayoutService;
use super::record::{CaseOutcome, CaseRun};
use super::table::{Reason, reasons};
use crate::contract::{self, TestService};
use crate::mutex::adapters::{ADAPTERS, MutexAdapter};
use crate::{mutex, recipes};

/// The environment variable that enables all cases.
const NIGHTLY: &str = "LEASEHOLD_NIGHTLY";

/// Returns `true` if `LEASEHOLD_NIGHTLY=1` is set, which enables all cases and large workloads.
pub fn is_nightly() -> bool {
    std::env::var_os(NIGHTLY).is_some_and(|value| value == "1")
}

/// The suites that need the proxy. A backend can declare a reason to skip their cases.
#[cfg(target_os = "linux")]
const NETWORK_SUITES: &[(&str, &[super::Case])] =
    &[("operators", crate::operators::CASES), ("costs", crate::costs::CASES)];
#[cfg(not(target_os = "linux"))]
const NETWORK_SUITES: &[(&str, &[super::Case])] = &[];

/// A case planned for a specific backend.
pub(super) struct PlannedCase {
    /// The line for the record. The outcome is `NotRun` for a skipped case, else a placeholder.
    pub(super) run: CaseRun,
    pub(super) body: Body,
}

type Body = Box<dyn FnOnce(Arc<dyn TestService>) -> LocalBoxFuture<'static, ()> + Send>;

/// The separator between a service name and a client layout in the record.
pub(super) const LAYOUT_SEPARATOR: &str = " in ";

impl PlannedCase {
    pub(super) fn skip_reason(&self) -> Option<&str> {
        match &self.run.outcome {
            CaseOutcome::NotRun(reason) => Some(reason),
            CaseOutcome::Passed | CaseOutcome::Failed => None,
        }
    }

    /// Skips the case if the backend has its own skip reason for a behaviour of the case.
    fn skip_if_declared(&mut self, reasons: &[Reason]) {
        let applies = |(number, backend, _): &&Reason| {
            *backend == self.run.backend && self.run.behaviours.contains(number)
        };
        if let Some((_, _, reason)) = reasons.iter().find(applies) {
            self.run.outcome = CaseOutcome::NotRun(reason.clone());
        }
    }

    fn needs_fast_server(&self) -> bool {
        let name = &self.run.case;
        // Slow replies make the rounds both longer and more numerous. The mutex stays in the gate.
        name.ends_with("dropped_at_every_poll") && !name.starts_with("mutex::")
            || NEED_FAST_SERVER.iter().any(|suffix| name.ends_with(suffix))
    }
}

/// Returns all planned cases, including skipped cases with their reasons.
///
/// With `everything`, the mutex cases run with all adapters and in all layouts. Otherwise each runs
/// with the mutex and a sample of the adapters, and in no client layout. The memory service is
/// fast, so it always runs everything.
pub(super) fn plan(service: &str, capabilities: Capabilities, everything: bool) -> Vec<PlannedCase> {
    let everything = everything || service == "memory";
    let contract = contract::CASES.iter().map(|case| (format!("contract::{}", case.name), case));
    let recipes = recipes::SUITES.iter().flat_map(|(suite, cases)| {
        cases.iter().map(move |case| (format!("recipes::{suite}::{}", case.name), case))
    });
    let plain = |(name, case): (String, &'static super::Case)| {
        let skip_reason = case.requires.and_then(|requirement| requirement.skip_reason(&capabilities));
        PlannedCase {
            run: CaseRun {
                case: name,
                clauses: case.clauses.to_owned(),
                behaviours: case.behaviours.to_vec(),
                backend: service.to_owned(),
                adapter: String::new(),
                outcome: skip_reason.map_or(CaseOutcome::Passed, CaseOutcome::NotRun),
            },
            body: Box::new(case.run),
        }
    };
    // These cases come first, because most of their time is waiting.
    let over_network = NETWORK_SUITES
        .iter()
        .flat_map(|(suite, cases)| cases.iter().map(move |case| (format!("{suite}::{}", case.name), case)));
    let mut planned: Vec<PlannedCase> = over_network.map(plain).collect();
    let reasons = reasons();
    for case in &mut planned {
        case.skip_if_declared(&reasons);
    }
    planned.extend(contract.map(plain));
    // The cohort runs the same sample of cases as the adapter at index 1.
    let cohort = (1, MutexAdapter::Cohort);
    for (adapter_index, exclusive) in ADAPTERS.into_iter().enumerate().chain([cohort]) {
        for (index, case) in mutex::CASES.iter().enumerate() {
            let skip_reason = case.skip_reason(exclusive).map(str::to_owned);
            let skip_reason = skip_reason.or_else(|| {
                (!everything && !is_selected(service, index, adapter_index)).then(|| {
                    format!("not in the sample for this adapter; set {NIGHTLY}=1 to run all adapters")
                })
            });
            planned.push(plan_mutex_case(service, case, exclusive, skip_reason));
        }
    }
    planned.extend(recipes.map(plain));
    if everything {
        planned.extend(plan_layout_cases(service, capabilities));
    } else {
        for case in planned.iter_mut().filter(|case| case.skip_reason().is_none() && case.needs_fast_server())
        {
            case.run.outcome = CaseOutcome::NotRun(format!("needs a fast server; runs with {NIGHTLY}=1"));
        }
    }
    planned
}

/// The cases that fail, or take minutes, if an overloaded server replies late.
const NEED_FAST_SERVER: [&str; 10] = [
    // A late or repeated request changes the counts of wake-ups and reads.
    "a_release_wakes_one_waiter",
    "a_release_wakes_only_the_granted_waiters",
    "a_release_wakes_two_at_most",
    "new_waiters_wake_only_the_first_waiter",
    // Needs a reply within the cohort's `max_time`.
    "an_uncontended_cohort_lingers_beyond_max_time",
    // Thousands of requests.
    "a_dropped_count_is_counted_at_most_once",
    "a_dropped_update_is_applied_at_most_once",
    "users_are_listed_and_leave_no_key",
    "a_listing_of_several_pages_is_whole",
    // A minute or more, with a request timeout of seconds.
    "a_burst_passes_a_slow_link",
];

/// The cases that do not apply to another client's layout, with the reasons.
const SKIPPED_IN_LAYOUTS: [(&str, &str); 3] = [
    ("faults::foreign_data_is_ignored", "this layout refuses data that the other client considers invalid"),
    ("names::bad_names_are_refused", "names follow the other client's rules"),
    ("names::hostile_names_are_kept_apart", "names follow the other client's rules"),
];

/// The cases that create an entry while replies are dropped. In the layouts of other ZooKeeper
/// clients, the create request is sent only after a read has returned.
const LOST_ENQUEUE_REPLY_CASES: [&str; 3] = [
    "faults::an_enqueue_with_a_lost_reply",
    "faults::a_cancelled_enqueue_with_a_lost_reply",
    "faults::orphaned_entry_of_a_lost_session_is_not_adopted",
];

/// Plans the mutex cases for each client layout that the backend supports. Semaphores are left out,
/// because they consist of more than a queue in these layouts.
fn plan_layout_cases(service: &str, capabilities: Capabilities) -> Vec<PlannedCase> {
    let profiles = ClientLayout::ALL.iter().copied().flat_map(|profile| {
        let spoken = move |exclusive: &MutexAdapter| {
            exclusive.name() != "semaphore"
                && capabilities.client_layouts.contains(&(profile, exclusive.kind()))
        };
        ADAPTERS.into_iter().filter(spoken).map(move |exclusive| (profile, exclusive))
    });
    let layouts: Vec<_> = profiles.collect();
    let mut planned = Vec::new();
    for case in mutex::CASES {
        for (profile, exclusive) in layouts.iter().copied() {
            let reason =
                SKIPPED_IN_LAYOUTS.iter().find(|(name, _)| *name == case.name).map(|(_, reason)| *reason);
            let looks = profile != ClientLayout::EtcdV3 && LOST_ENQUEUE_REPLY_CASES.contains(&case.name);
            let reason =
                reason.or(looks.then_some("this layout creates an entry only after a read has returned"));
            let skip_reason = case.skip_reason(exclusive).or(reason).map(str::to_owned);
            let PlannedCase { run, body } = plan_mutex_case(service, case, exclusive, skip_reason);
            let run = CaseRun {
                case: format!("in_{profile}::{}", run.case),
                backend: format!("{service}{LAYOUT_SEPARATOR}{profile}"),
                ..run
            };
            let body: Body = Box::new(move |test_service| {
                body(Arc::new(ForeignLayoutService::new(test_service, profile)))
            });
            planned.push(PlannedCase { run, body });
        }
    }
    planned
}

fn plan_mutex_case(
    service: &str,
    case: &'static mutex::MutexCase,
    exclusive: MutexAdapter,
    skip_reason: Option<String>,
) -> PlannedCase {
    let suite = match exclusive.name() {
        "mutex" => "mutex".to_owned(),
        other => format!("as_{other}"),
    };
    PlannedCase {
        run: CaseRun {
            case: format!("{suite}::{}", case.name),
            clauses: String::new(),
            behaviours: case.behaviours.to_vec(),
            backend: service.to_owned(),
            adapter: exclusive.name().to_owned(),
            outcome: skip_reason.map_or(CaseOutcome::Passed, CaseOutcome::NotRun),
        },
        body: Box::new(move |test_service| case.run(test_service, exclusive)),
    }
}

/// Returns `true` if the sample includes this pair of case and adapter.
///
/// Every case runs with the mutex and one further adapter, which rotates with the case index. The
/// length of the service name shifts the rotation, so different services cover different pairs.
/// etcd, ZooKeeper and Redis cover all pairs, so the SQL services leave the adapters to the night.
fn is_selected(service: &str, case: usize, adapter: usize) -> bool {
    let is_sampled = !matches!(service, "postgres" | "sqlite");
    adapter == 0 || is_sampled && (case + service.len()) % (ADAPTERS.len() - 1) == adapter - 1
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::time::Duration;

    use leasehold_core::backend::KeyKind;

    use super::*;

    fn unskipped_cases(service: &str, everything: bool) -> Vec<PlannedCase> {
        let mut planned = plan(service, Capabilities::full(Duration::ZERO, 1), everything);
        planned.retain(|planned| planned.skip_reason().is_none());
        planned
    }

    #[test]
    fn the_names_of_all_cases_differ() {
        let mut speaks = Capabilities::full(Duration::ZERO, 1);
        speaks.client_layouts =
            &[(ClientLayout::Curator, KeyKind::Mutex), (ClientLayout::Kazoo, KeyKind::Mutex)];
        let all = plan("x", speaks, true);
        let names: HashSet<_> = all.iter().map(|planned| &planned.run.case).collect();
        assert_eq!(names.len(), all.len());
    }

    #[test]
    fn the_selection_runs_each_case_over_the_mutex_and_one_more() {
        let mut all = unskipped_cases("redis", true);
        let is_sampled =
            |case: &PlannedCase| !NETWORK_SUITES.iter().any(|(suite, _)| case.run.case.starts_with(suite));
        all.retain(|case| !case.needs_fast_server() && is_sampled(case));
        let unskipped_cases = |service, everything| {
            unskipped_cases(service, everything).into_iter().filter(is_sampled).collect::<Vec<_>>()
        };
        for service in ["etcd", "redis", "zookeeper"] {
            let selected = unskipped_cases(service, false);
            let of = |planned: &[PlannedCase], adapter: &str| {
                planned.iter().filter(|planned| planned.run.adapter == adapter).count()
            };
            assert_eq!(of(&selected, ""), of(&all, ""));
            // Exactly one mutex case needs a fast server.
            assert_eq!(of(&selected, "mutex"), mutex::CASES.len() - 1);
            for exclusive in &ADAPTERS[1..] {
                let some = of(&selected, exclusive.name());
                let full = of(&all, exclusive.name());
                assert!(
                    some * 3 >= full - 3 && some < full,
                    "{service} as {}: {some} of {full}",
                    exclusive.name()
                );
            }
        }
        // Together, the three services cover every pair of case and adapter.
        let over_all: HashSet<String> = ["etcd", "redis", "zookeeper"]
            .iter()
            .flat_map(|service| unskipped_cases(service, false).into_iter().map(|planned| planned.run.case))
            .collect();
        assert_eq!(over_all.len(), all.len());
    }

    #[test]
    fn cases_that_need_a_fast_server_run_nightly_and_over_memory() {
        for name in NEED_FAST_SERVER {
            let runs = |service, nightly| {
                unskipped_cases(service, nightly).iter().any(|case| case.run.case.ends_with(name))
            };
            assert!(runs("memory", false) || name.contains("slow_link"), "{name}");
            assert!(runs("etcd", true) && !runs("etcd", false), "{name}");
        }
    }

    #[test]
    fn each_case_runs_in_all_supported_layouts() {
        let mut speaks = Capabilities::full(Duration::ZERO, 1);
        speaks.client_layouts = &[
            (ClientLayout::Curator, KeyKind::Mutex),
            (ClientLayout::Kazoo, KeyKind::Mutex),
            (ClientLayout::Kazoo, KeyKind::Election),
            (ClientLayout::Curator, KeyKind::Semaphore),
        ];
        let run = |everything| {
            let planned = plan("x", speaks, everything);
            let in_layouts = planned.iter().filter(|planned| planned.run.backend.contains(LAYOUT_SEPARATOR));
            in_layouts.filter(|planned| planned.skip_reason().is_none()).count()
        };
        let cases = mutex::CASES.len() - SKIPPED_IN_LAYOUTS.len() - LOST_ENQUEUE_REPLY_CASES.len();
        // One case does not apply to the election.
        assert_eq!((run(true), run(false)), (3 * cases - 1, 0));
        for name in SKIPPED_IN_LAYOUTS.map(|(name, _)| name).into_iter().chain(LOST_ENQUEUE_REPLY_CASES) {
            assert!(mutex::CASES.iter().any(|case| case.name == name), "{name}");
        }
    }

    #[test]
    fn an_operators_case_is_skipped_only_with_a_declared_reason() {
        let skipped = |service| {
            let mut planned = plan(service, Capabilities::full(Duration::ZERO, 1), false);
            planned.retain(|case| case.run.case.starts_with("operators::"));
            planned.iter().filter_map(|case| case.skip_reason().map(str::to_owned)).collect::<Vec<_>>()
        };
        assert_eq!(skipped("new"), [""; 0]);
        assert_eq!(skipped("etcd"), ["etcd has no connection limit"]);
    }

    #[test]
    fn case_for_undeclared_capability_is_skipped_with_reason() {
        let mut less = Capabilities::full(Duration::ZERO, 1);
        less.conditional_writes = false;
        let planned = plan("memory", less, true);
        let reason = |name: &str| {
            let case = planned.iter().find(|planned| planned.run.case.ends_with(name)).expect(name);
            case.skip_reason().map(str::to_owned)
        };
        assert_eq!(
            reason("conditional_write_succeeds_only_if_the_entry_exists").unwrap(),
            "the backend does not declare conditional_writes"
        );
        assert_eq!(reason("conditional_write_is_refused_if_unsupported"), None);
        assert!(reason("as_election::lifecycle::the_status_follows_the_session").is_some());
    }
}
