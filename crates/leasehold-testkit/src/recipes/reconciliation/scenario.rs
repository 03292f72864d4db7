//! Concurrent scenarios that share the faults of a test service.
//!
//! # Implementation
//!
//! 1. The scenarios of a case run in a single task, each in its own namespace.
//! 2. All scenarios call the same fault methods in the same order. A call waits for all scenarios.
//!    The last caller injects the fault, and then all scenarios continue.
//! 3. A panic only aborts its own scenario, which lets the case report every failure. If it happens
//!    before a fault, the other scenarios time out waiting for that fault.

use std::cell::RefCell;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{LocalBoxFuture, join_all};
use leasehold_core::backend::KeyKind;
use leasehold_core::{Coordinator, CoordinatorBuilder, Mutex};
use tokio::sync::Barrier;
use tokio::time::sleep;

use super::helpers::NAME;
use crate::contract::TestService;
use crate::fixture::{Fixture, WATCH_SETUP_TIME, soon};

/// The pause between listings. A listing opens a connection, and a wait can last many seconds.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the scenario functions with fixtures that `$prepare` has adjusted.
macro_rules! run_scenarios {
    ($service:expr, $prepare:path, [$($scenario:ident),+ $(,)?]) => {
        $crate::recipes::reconciliation::scenario::run(
            &$service,
            $prepare,
            &[$((stringify!($scenario), |scenario| Box::pin($scenario(scenario)))),+],
        )
        .await
    };
}

pub(super) use run_scenarios;

type Body = for<'a> fn(&'a Scenario) -> LocalBoxFuture<'a, ()>;

/// Runs the named scenarios. Panics if a scenario panics or loses a session.
pub(super) async fn run(
    service: &Arc<dyn TestService>,
    prepare: fn(Fixture) -> Fixture,
    all: &[(&str, Body)],
) {
    let barrier = Arc::new(Barrier::new(all.len()));
    let failures = join_all(all.iter().map(async |(name, body)| {
        let fixture = prepare(Fixture::new(service));
        let scenario = Scenario { fixture, barrier: barrier.clone(), sessions: RefCell::default() };
        let checked = body(&scenario).map(|()| scenario.assert_sessions_survived());
        let panic = AssertUnwindSafe(checked).catch_unwind().await.err()?;
        let message = panic.downcast_ref::<String>().map(String::as_str);
        let message = message.or(panic.downcast_ref::<&str>().copied());
        Some(format!("{name}: {}", message.unwrap_or_default()))
    }));
    let failures: Vec<String> = failures.await.into_iter().flatten().collect();
    assert!(failures.is_empty(), "failed scenarios:\n{}", failures.join("\n"));
}

/// A fixture that checks that its sessions survive and shares its faults with all scenarios.
pub(super) struct Scenario {
    fixture: Fixture,
    barrier: Arc<Barrier>,
    /// The coordinators with their first sessions.
    sessions: RefCell<Vec<(Coordinator, Option<String>)>>,
}

impl Deref for Scenario {
    type Target = Fixture;

    fn deref(&self) -> &Fixture {
        &self.fixture
    }
}

impl Scenario {
    /// Connects a coordinator. Its session must last until the end of the scenario.
    pub(super) async fn coordinator(&self) -> Coordinator {
        self.coordinator_from(self.builder()).await
    }

    /// Like `coordinator`, with other options.
    pub(super) async fn coordinator_from(&self, builder: CoordinatorBuilder) -> Coordinator {
        self.track(self.connect(builder).await)
    }

    /// Like `coordinator`, but not affected by network faults.
    pub(super) async fn direct_coordinator(&self) -> Coordinator {
        self.track(self.fixture.direct_coordinator().await)
    }

    pub(super) fn track(&self, coordinator: Coordinator) -> Coordinator {
        let session = coordinator.status().borrow().session.clone();
        self.sessions.borrow_mut().push((coordinator.clone(), session));
        coordinator
    }

    fn assert_sessions_survived(&self) {
        for (coordinator, first) in self.sessions.borrow().iter() {
            assert_eq!(&coordinator.status().borrow().session, first, "the session survives");
        }
    }

    /// Returns a mutex in leasehold's layout, and a mutex in each supported client layout.
    pub(super) fn mutex_in_each_layout(&self, coordinator: &Coordinator) -> Vec<Mutex> {
        let layouts =
            coordinator.capabilities().client_layouts.iter().filter(|(_, kind)| *kind == KeyKind::Mutex);
        let foreign = layouts.map(|(layout, _)| {
            let path = format!("/{layout}/{}", self.namespace.as_str());
            coordinator.at(*layout, path).mutex().expect("a supported layout")
        });
        [coordinator.mutex(NAME)].into_iter().chain(foreign).collect()
    }

    /// Polls until `condition` holds.
    pub(super) async fn poll_until(&self, what: &str, condition: impl AsyncFn() -> bool) {
        soon(what, async {
            while !condition().await {
                sleep(POLL_INTERVAL).await;
            }
        })
        .await;
    }

    /// Returns the number of this scenario's entries on the server.
    pub(super) async fn entry_count(&self) -> usize {
        self.list_keys().await.len()
    }

    pub(super) async fn wait_for_entries(&self, count: usize) {
        let what = format!("the server has {count} entries");
        self.poll_until(&what, async || self.entry_count().await == count).await;
    }

    /// Returns `true` if the scenario's register exists on the server.
    pub(super) async fn is_register_stored(&self) -> bool {
        !self.service.list_keys(self.path_of(KeyKind::Register, NAME).as_str()).await.is_empty()
    }

    pub(super) async fn back_up(&self) {
        self.inject(self.service.back_up()).await;
    }

    /// Restores the backup once all waiters have read the newer state.
    pub(super) async fn restore(&self) {
        self.inject(sleep(WATCH_SETUP_TIME).then(|()| self.service.restore())).await;
    }

    /// Stops the notifications once all waiters have set up their watches.
    pub(super) async fn drop_notifications(&self) {
        self.inject(sleep(WATCH_SETUP_TIME).then(|()| self.service.drop_notifications())).await;
    }

    pub(super) async fn hold_replies(&self) {
        self.inject(self.service.hold_replies()).await;
    }

    pub(super) async fn heal(&self) {
        self.inject(self.service.heal()).await;
    }

    async fn inject(&self, fault: impl Future<Output = ()>) {
        if soon("all scenarios are ready for the fault", self.barrier.wait()).await.is_leader() {
            fault.await;
        }
        soon("the fault is injected", self.barrier.wait()).await;
    }
}
