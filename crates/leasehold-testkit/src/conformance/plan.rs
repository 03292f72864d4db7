//! Which cases there are, and which of them are run.

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use leasehold_core::{Capabilities, ClientLayout};

use super::record::{CaseOutcome, CaseRun};
use crate::contract::{self, TestService};
use crate::mutex::adapters::{ADAPTERS, AsCohort, MutexAdapter};
use crate::services::ForeignLayoutService;
use crate::{mutex, recipes};

/// The environment variable that has everything run.
const NIGHTLY: &str = "LEASEHOLD_NIGHTLY";

/// Whether everything is to be run, with large numbers: if the environment says `LEASEHOLD_NIGHTLY=1`.
pub fn is_nightly() -> bool {
    std::env::var_os(NIGHTLY).is_some_and(|value| value == "1")
}

/// A case over one backend.
pub(super) struct PlannedCase {
    /// What it cites, where it runs; the outcome is that of not running it, where there is a reason.
    pub(super) run: CaseRun,
    pub(super) body: Body,
}

type Body = Box<dyn FnOnce(Arc<dyn TestService>) -> LocalBoxFuture<'static, ()> + Send>;

/// What stands in the record between a service and a client layout.
pub(super) const LAYOUT_SEPARATOR: &str = " in ";

impl PlannedCase {
    /// Why it is not run; `None` if it is.
    pub(super) fn skip_reason(&self) -> Option<&str> {
        match &self.run.outcome {
            CaseOutcome::NotRun(reason) => Some(reason),
            CaseOutcome::Passed | CaseOutcome::Failed => None,
        }
    }
}

/// Returns the planned cases, each with the reason if it is not run.
///
/// With `everything`, the mutex's cases run over all adapters and in all layouts. Without it, each of them runs over the mutex and one other adapter, and the
/// layouts are left out. The memory service is fast, so it always has everything.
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
    let mut planned: Vec<PlannedCase> = contract.map(plain).collect();
    // The cohort is selected as the first of the others is.
    let cohort: (usize, &dyn MutexAdapter) = (1, &AsCohort);
    for (adapter_index, exclusive) in ADAPTERS.into_iter().enumerate().chain([cohort]) {
        for (index, case) in mutex::CASES.iter().enumerate() {
            let skip_reason = case.skip_reason(exclusive).map(str::to_owned);
            let skip_reason = skip_reason.or_else(|| {
                (!everything && !is_selected(service, index, adapter_index)).then(|| {
                    format!("of the adapters this case runs over another here, and over all with {NIGHTLY}=1")
                })
            });
            planned.push(plan_mutex_case(service, case, exclusive, skip_reason));
        }
    }
    planned.extend(recipes.map(plain));
    if everything {
        planned.extend(plan_layout_cases(service, capabilities));
    }
    planned
}

/// The cases that say nothing of another client's layout, or something else than is so there, and the reason.
const SKIPPED_IN_LAYOUTS: [(&str, &str); 3] = [
    ("faults::foreign_data_is_ignored", "what the other client would not take for sound is refused there"),
    ("names::bad_names_are_refused", "a name is what the other client calls it"),
    ("names::hostile_names_are_kept_apart", "a name is what the other client calls it"),
];

/// The cases in which a creation is sent while no reply arrives. In a directory of ZooKeeper's other clients it is sent only after a look.
const LOST_ENQUEUE_REPLY_CASES: [&str; 3] = [
    "faults::an_enqueue_whose_reply_is_lost",
    "faults::a_cancelled_enqueue_whose_reply_is_lost",
    "faults::orphaned_entry_of_a_lost_session_is_not_adopted",
];

/// The cases of the mutex in the layouts of other clients, as far as the backend speaks them. A semaphore there is more than a queue,
/// and is not among them.
fn plan_layout_cases(service: &str, capabilities: Capabilities) -> Vec<PlannedCase> {
    let profiles = ClientLayout::ALL.into_iter().flat_map(|profile| {
        let spoken = move |exclusive: &&dyn MutexAdapter| {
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
            let reason = reason.or(looks.then_some("nothing is created there before a look was answered"));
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
    exclusive: &'static dyn MutexAdapter,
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

/// The selection: every case runs over the mutex and over one of the others. Which one goes round with the cases, and begins elsewhere for a service
/// whose name has another length, so that several services have each case over several of them.
fn is_selected(service: &str, case: usize, adapter: usize) -> bool {
    adapter == 0 || (case + service.len()) % (ADAPTERS.len() - 1) == adapter - 1
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::time::Duration;

    use leasehold_core::Kind;

    use super::*;

    fn unskipped_cases(service: &str, everything: bool) -> Vec<PlannedCase> {
        let mut planned = plan(service, Capabilities::full(Duration::ZERO, 1), everything);
        planned.retain(|planned| planned.skip_reason().is_none());
        planned
    }

    #[test]
    fn the_names_of_all_cases_differ() {
        let mut speaks = Capabilities::full(Duration::ZERO, 1);
        speaks.client_layouts = &[(ClientLayout::Curator, Kind::Lock), (ClientLayout::Kazoo, Kind::Lock)];
        let all = plan("x", speaks, true);
        let names: HashSet<_> = all.iter().map(|planned| &planned.run.case).collect();
        assert_eq!(names.len(), all.len());
    }

    #[test]
    fn the_selection_runs_each_case_over_the_mutex_and_one_more() {
        let all = unskipped_cases("redis", true);
        for service in ["etcd", "redis", "zookeeper"] {
            let selected = unskipped_cases(service, false);
            let of = |planned: &[PlannedCase], adapter: &str| {
                planned.iter().filter(|planned| planned.run.adapter == adapter).count()
            };
            assert_eq!(of(&selected, ""), of(&all, ""));
            assert_eq!(of(&selected, "mutex"), mutex::CASES.len());
            for exclusive in &ADAPTERS[1..] {
                let (some, full) = (of(&selected, exclusive.name()), of(&all, exclusive.name()));
                assert!(
                    some * 3 >= full - 3 && some < full,
                    "{service} as {}: {some} of {full}",
                    exclusive.name()
                );
            }
        }
        // The three services together leave out nothing.
        let over_all: HashSet<String> = ["etcd", "redis", "zookeeper"]
            .iter()
            .flat_map(|service| unskipped_cases(service, false).into_iter().map(|planned| planned.run.case))
            .collect();
        assert_eq!(over_all.len(), all.len());
    }

    #[test]
    fn each_case_runs_in_all_supported_layouts() {
        let mut speaks = Capabilities::full(Duration::ZERO, 1);
        speaks.client_layouts = &[
            (ClientLayout::Curator, Kind::Lock),
            (ClientLayout::Kazoo, Kind::Lock),
            (ClientLayout::Kazoo, Kind::Election),
            (ClientLayout::Curator, Kind::Semaphore),
        ];
        let run = |everything| {
            let planned = plan("x", speaks, everything);
            let in_layouts = planned.iter().filter(|planned| planned.run.backend.contains(LAYOUT_SEPARATOR));
            in_layouts.filter(|planned| planned.skip_reason().is_none()).count()
        };
        let cases = mutex::CASES.len() - SKIPPED_IN_LAYOUTS.len() - LOST_ENQUEUE_REPLY_CASES.len();
        // One of them says nothing of an election.
        assert_eq!((run(true), run(false)), (3 * cases - 1, 0));
        for name in SKIPPED_IN_LAYOUTS.map(|(name, _)| name).into_iter().chain(LOST_ENQUEUE_REPLY_CASES) {
            assert!(mutex::CASES.iter().any(|case| case.name == name), "{name}");
        }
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
            "it does not declare conditional_writes"
        );
        assert_eq!(reason("conditional_write_is_refused_if_unsupported"), None);
        assert!(reason("as_election::lifecycle::the_status_follows_the_session").is_some());
    }
}
