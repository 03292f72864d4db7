//! Lists all cases and selects the ones to run.

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use leasehold_core::backend::Capabilities;
use leasehold_core::interop::ClientLayout;

use super::foreign_layout::ForeignLayoutService;
use super::limitation::Limitation;
use super::profile::Profile;
use super::record::{CaseOutcome, CaseRun};
use super::skip_reasons::{self, SkipReasons};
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
    /// The line to record. The outcome is `NotRun` for a skipped case and a placeholder otherwise.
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

    fn needs_fast_server(&self) -> bool {
        let name = &self.run.case;
        // Slow replies make the rounds both longer and more numerous. The mutex variant still runs
        // in the regular CI checks.
        let has_many_rounds = name.ends_with("dropped_at_every_poll") && !name.starts_with("mutex::");
        has_many_rounds || NEED_FAST_SERVER.iter().any(|suffix| name.ends_with(suffix))
    }
}

/// Returns the reason that `reasons` gives for one of a case's behaviours, if the case is optional.
pub(super) fn declared_reason(run: &CaseRun, reasons: SkipReasons) -> Option<&'static str> {
    if !needs_network(run) {
        return None;
    }
    run.behaviours.iter().find_map(|&behaviour| skip_reasons::find(reasons, behaviour))
}

fn needs_network(run: &CaseRun) -> bool {
    NETWORK_SUITES.iter().any(|(suite, _)| run.case.starts_with(suite))
}

/// Returns all planned cases, including skipped cases with their reasons.
///
/// With `everything`, the mutex cases run with all adapters and in all layouts. Otherwise each runs
/// with the mutex and the profile's sample of the adapters, and in no client layout.
///
/// The name of the `service` only labels the record.
pub(super) fn plan(
    service: &str,
    capabilities: Capabilities,
    profile: Profile,
    everything: bool,
) -> Vec<PlannedCase> {
    let sample = if everything { Sample::Everything } else { profile.sample };

    let contract = contract::CASES.iter().map(|case| (format!("contract::{}", case.name), case));
    let recipes = recipes::SUITES.iter().flat_map(|(suite, cases)| {
        cases.iter().map(move |case| (format!("recipes::{suite}::{}", case.name), case))
    });
    let plain = |(name, case): (String, &'static super::Case)| PlannedCase {
        run: CaseRun {
            case: name,
            clauses: case.clauses.to_owned(),
            behaviours: case.behaviours.to_vec(),
            backend: service.to_owned(),
            adapter: String::new(),
            outcome: CaseOutcome::Passed,
        },
        body: Box::new(case.run),
    };

    // These cases come first because they spend most of their time waiting.
    let over_network = NETWORK_SUITES
        .iter()
        .flat_map(|(suite, cases)| cases.iter().map(move |case| (format!("{suite}::{}", case.name), case)));
    let mut planned: Vec<PlannedCase> = over_network.map(plain).collect();
    for case in &mut planned {
        if let Some(reason) = declared_reason(&case.run, profile.skip_reasons) {
            case.run.outcome = CaseOutcome::NotRun(reason.to_owned());
        }
    }

    planned.extend(contract.map(plain));
    planned.extend(plan_mutex_cases(service, sample));
    planned.extend(recipes.map(plain));

    if sample == Sample::Everything {
        planned.extend(plan_layout_cases(service, capabilities));
    } else {
        for case in &mut planned {
            if case.skip_reason().is_none() && case.needs_fast_server() {
                case.run.outcome = CaseOutcome::NotRun(format!("needs a fast server; runs with {NIGHTLY}=1"));
            }
        }
    }
    planned
}

/// Marks the cases that `limitations` affect as skipped.
///
/// # Panics
/// If a limitation names a case that is unknown or mandatory.
pub(super) fn skip_limited_cases(planned: &mut [PlannedCase], limitations: &[Limitation]) {
    for limitation in limitations {
        for name in limitation.cases() {
            match planned.iter_mut().find(|case| case.run.case == *name) {
                Some(case) => case.run.outcome = CaseOutcome::NotRun(limitation.reason().to_owned()),
                // The optional suites only exist on Linux.
                None if NETWORK_SUITES.is_empty() => {}
                None => panic!("no case is named {name}"),
            }
        }
    }
}

/// The cases that fail, or take minutes, if an overloaded server replies late.
const NEED_FAST_SERVER: [&str; 10] = [
    // A late or repeated request changes the counts of wake-ups and reads.
    "a_release_wakes_one_waiter",
    "a_release_wakes_only_waiters_that_can_acquire",
    "a_release_wakes_at_most_two_waiters",
    "new_waiters_wake_only_the_first_waiter",
    // Needs a reply within the cohort's `max_time`.
    "an_uncontended_cohort_lingers_beyond_max_time",
    // Thousands of requests.
    "a_cancelled_count_down_is_applied_at_most_once",
    "a_dropped_update_is_applied_at_most_once",
    "stored_objects_can_be_listed_and_fully_deleted",
    "a_multi_page_listing_is_complete",
    // A minute or more, with a request timeout of seconds.
    "a_burst_of_acquisitions_succeeds_over_a_slow_link",
];

/// The cases that do not apply to another client's layout, with the reasons.
const SKIPPED_IN_LAYOUTS: [(&str, &str); 3] = [
    ("faults::foreign_data_is_ignored", "this layout refuses data that the other client considers invalid"),
    ("names::invalid_names_are_rejected", "names follow the other client's rules"),
    ("names::unusual_names_do_not_collide", "names follow the other client's rules"),
];

/// The cases that create an entry while replies are dropped. In the layouts of other ZooKeeper
/// clients, the create request is sent only after a read has returned.
const LOST_ENQUEUE_REPLY_CASES: [&str; 3] = [
    "faults::a_lost_enqueue_reply_does_not_duplicate_the_entry",
    "faults::cancelling_after_a_lost_enqueue_reply_leaves_no_entry",
    "faults::a_new_session_does_not_adopt_an_orphaned_entry",
];

/// Plans each mutex case with each adapter. The pairs outside `sample` are skipped.
fn plan_mutex_cases(service: &str, sample: Sample) -> Vec<PlannedCase> {
    // The cohort runs the same sample of cases as the first adapter after the mutex.
    let cohort = (MUTEX_INDEX + 1, MutexAdapter::Cohort);

    let mut planned = Vec::new();
    for (adapter_index, adapter) in ADAPTERS.into_iter().enumerate().chain([cohort]) {
        for (case_index, case) in mutex::CASES.iter().enumerate() {
            let skip_reason = if let Some(reason) = case.skip_reason(adapter) {
                Some(reason.to_owned())
            } else if sample.includes(case_index, adapter_index) {
                None
            } else {
                Some(format!("not in the sample for this adapter; set {NIGHTLY}=1 to run all adapters"))
            };

            planned.push(plan_mutex_case(service, case, adapter, skip_reason));
        }
    }
    planned
}

/// Plans the mutex cases for each client layout that the backend supports. Semaphores are left out,
/// because they consist of more than a queue in these layouts.
fn plan_layout_cases(service: &str, capabilities: Capabilities) -> Vec<PlannedCase> {
    let mut supported = Vec::new();
    for layout in ClientLayout::ALL.iter().copied() {
        for adapter in ADAPTERS {
            if adapter.name() != "semaphore"
                && capabilities.client_layouts.contains(&(layout, adapter.kind()))
            {
                supported.push((layout, adapter));
            }
        }
    }

    let mut planned = Vec::new();
    for case in mutex::CASES {
        for &(layout, adapter) in &supported {
            let reason = skip_reason_in_layout(case, layout);
            let skip_reason = case.skip_reason(adapter).or(reason).map(str::to_owned);
            let PlannedCase { run, body } = plan_mutex_case(service, case, adapter, skip_reason);

            let run = CaseRun {
                case: format!("in_{layout}::{}", run.case),
                backend: format!("{service}{LAYOUT_SEPARATOR}{layout}"),
                ..run
            };
            let body: Body =
                Box::new(move |test_service| body(Arc::new(ForeignLayoutService::new(test_service, layout))));
            planned.push(PlannedCase { run, body });
        }
    }
    planned
}

fn skip_reason_in_layout(case: &mutex::MutexCase, layout: ClientLayout) -> Option<&'static str> {
    if let Some((_, reason)) = SKIPPED_IN_LAYOUTS.iter().find(|(name, _)| *name == case.name) {
        return Some(reason);
    }

    let reads_first = layout != ClientLayout::EtcdV3;
    if reads_first && LOST_ENQUEUE_REPLY_CASES.contains(&case.name) {
        return Some("this layout creates an entry only after a read has returned");
    }
    None
}

fn plan_mutex_case(
    service: &str,
    case: &'static mutex::MutexCase,
    adapter: MutexAdapter,
    skip_reason: Option<String>,
) -> PlannedCase {
    let suite = match adapter.name() {
        "mutex" => "mutex".to_owned(),
        other => format!("as_{other}"),
    };

    PlannedCase {
        run: CaseRun {
            case: format!("{suite}::{}", case.name),
            clauses: String::new(),
            behaviours: case.behaviours.to_vec(),
            backend: service.to_owned(),
            adapter: adapter.name().to_owned(),
            outcome: skip_reason.map_or(CaseOutcome::Passed, CaseOutcome::NotRun),
        },
        body: Box::new(move |test_service| case.run(test_service, adapter)),
    }
}

/// The index of the mutex itself in [`ADAPTERS`]. The other adapters follow it.
const MUTEX_INDEX: usize = 0;
const OTHER_ADAPTERS: usize = ADAPTERS.len() - 1;

/// The adapters with which a service runs each mutex case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sample {
    /// Every adapter, and all other nightly cases too. This suits a service that runs in memory.
    Everything,
    /// Only the mutex itself.
    MutexOnly,
    /// The mutex and one other adapter, which rotates from case to case.
    Rotating {
        /// Where the rotation starts. Offsets 0, 1 and 2 together cover every case and adapter.
        offset: usize,
    },
}

impl Sample {
    /// Returns `true` if a case of [`mutex::CASES`] runs with an adapter of [`ADAPTERS`].
    fn includes(self, case_index: usize, adapter_index: usize) -> bool {
        let is_mutex = adapter_index == MUTEX_INDEX;
        match self {
            Self::Everything => true,
            Self::MutexOnly => is_mutex,
            Self::Rotating { offset } => {
                let other_index = MUTEX_INDEX + 1 + (case_index + offset) % OTHER_ADAPTERS;
                is_mutex || adapter_index == other_index
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::time::Duration;

    use leasehold_core::backend::KeyKind;

    use super::*;
    use crate::contract::MemoryTestService;

    fn capabilities() -> Capabilities {
        Capabilities::full(Duration::ZERO, 1)
    }

    fn unskipped_cases(sample: Sample) -> Vec<PlannedCase> {
        let mut planned = plan("x", capabilities(), Profile { sample, ..Profile::default() }, false);
        planned.retain(|planned| planned.skip_reason().is_none());
        planned
    }

    #[test]
    fn case_names_are_unique() {
        let mut capabilities = Capabilities::full(Duration::ZERO, 1);
        capabilities.client_layouts =
            &[(ClientLayout::Curator, KeyKind::Mutex), (ClientLayout::Kazoo, KeyKind::Mutex)];
        let all = plan("x", capabilities, Profile::default(), true);

        let names: HashSet<_> = all.iter().map(|planned| &planned.run.case).collect();
        assert_eq!(names.len(), all.len());
    }

    #[test]
    fn the_default_plan_samples_cases_only_for_non_mutex_adapters() {
        let mut all = unskipped_cases(Sample::Everything);
        all.retain(|case| !case.needs_fast_server());

        for offset in 0..3 {
            let selected = unskipped_cases(Sample::Rotating { offset });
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
                    "offset {offset} as {}: {some} of {full}",
                    exclusive.name()
                );
            }
        }

        // Together, the three offsets cover every pair of case and adapter.
        let over_all: HashSet<String> = (0..3)
            .flat_map(|offset| unskipped_cases(Sample::Rotating { offset }))
            .map(|planned| planned.run.case)
            .collect();
        assert_eq!(over_all.len(), all.len());
    }

    #[test]
    fn cases_that_need_a_fast_server_run_only_nightly_or_in_memory() {
        for name in NEED_FAST_SERVER {
            let runs = |sample, nightly| {
                let planned = plan("x", capabilities(), Profile { sample, ..Profile::default() }, nightly);
                planned.iter().any(|case| case.run.case.ends_with(name) && case.skip_reason().is_none())
            };
            let rotating = Sample::Rotating { offset: 0 };
            assert!(runs(Sample::Everything, false), "{name}");
            assert!(runs(rotating, true) && !runs(rotating, false), "{name}");
        }
    }

    #[test]
    fn each_case_runs_in_all_supported_layouts() {
        let mut capabilities = Capabilities::full(Duration::ZERO, 1);
        capabilities.client_layouts = &[
            (ClientLayout::Curator, KeyKind::Mutex),
            (ClientLayout::Kazoo, KeyKind::Mutex),
            (ClientLayout::Kazoo, KeyKind::Election),
            (ClientLayout::Curator, KeyKind::Semaphore),
        ];

        let run = |everything| {
            let planned = plan("x", capabilities, Profile::default(), everything);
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
    fn cases_in_the_operators_suite_are_skipped_only_with_a_declared_reason() {
        let skipped = |skip_reasons: SkipReasons| {
            let mut planned =
                plan("x", capabilities(), Profile { skip_reasons, ..Profile::default() }, false);
            planned.retain(|case| case.run.case.starts_with("operators::"));
            planned.iter().filter_map(|case| case.skip_reason().map(str::to_owned)).collect::<Vec<_>>()
        };

        assert_eq!(skipped(&[]), [""; 0]);
        assert_eq!(skipped(&[(88..=88, "no connection limit")]), ["no connection limit"]);
    }

    #[test]
    fn a_declared_reason_applies_only_to_optional_cases() {
        for case in unskipped_cases(Sample::Everything) {
            let is_optional =
                case.run.case.starts_with("operators::") || case.run.case.starts_with("costs::");
            let reason = declared_reason(&case.run, &[(0..=u32::MAX, "nothing applies")]);

            assert_eq!(reason.is_some(), is_optional, "{}", case.run.case);
        }
    }

    #[test]
    fn a_backend_inherits_nothing_from_a_built_in_backend_of_the_same_name() {
        let outcomes = |service| {
            let planned = plan(service, capabilities(), Profile::default(), false);
            planned.into_iter().map(|case| (case.run.case, case.run.outcome)).collect::<Vec<_>>()
        };

        for service in ["sqlite", "memory", "etcd"] {
            assert_eq!(outcomes(service), outcomes("new"), "{service}");
        }
    }

    #[test]
    fn the_memory_test_service_skips_only_the_cases_that_it_cannot_run() {
        let reasons = MemoryTestService::new().skip_reasons();
        let mut skipped = unskipped_cases(Sample::Everything);
        skipped.retain(|case| declared_reason(&case.run, reasons).is_some());

        let is_skipped = |name: &str| skipped.iter().any(|case| case.run.case == name);
        assert!(is_skipped("operators::connect_skips_an_unreachable_host"));
        assert!(!is_skipped("operators::holders_and_waiters_survive_full_storage"));
    }

    #[test]
    fn a_backend_limitation_is_reported_as_the_skip_reason() {
        for limitation in [Limitation::NoReadOnly, Limitation::Polling, Limitation::SeparateReads] {
            let mut planned = unskipped_cases(Sample::Everything);
            skip_limited_cases(&mut planned, &[limitation]);

            let reasons: Vec<_> = planned.iter().filter_map(PlannedCase::skip_reason).collect();
            assert_eq!(reasons, vec![limitation.reason(); limitation.cases().len()]);
        }
    }

    #[test]
    #[should_panic(expected = "can't be skipped")]
    fn a_safety_case_cannot_be_skipped() {
        let case = "contract::withdrawal::a_withdrawn_attempt_cannot_be_enqueued_again";
        let limitation = Limitation::Other { case, reason: "the backend has no tombstones" };

        skip_limited_cases(&mut unskipped_cases(Sample::Everything), &[limitation]);
    }

    #[test]
    fn a_case_that_does_not_apply_to_an_adapter_is_skipped() {
        let planned = plan("x", capabilities(), Profile::default(), true);
        let name = "as_election::lifecycle::status_reflects_the_session_state";

        let case = planned.iter().find(|planned| planned.run.case == name).expect(name);
        assert!(case.skip_reason().is_some());
    }
}
