//! A fixture with a memory service, a coordinator, a subscriber and a recorder.

use std::sync::Arc;
use std::time::Duration;

use leasehold::Coordinator;
use leasehold::config::Namespace;
use leasehold::memory::{MemoryBackend, MemoryService};
use leasehold::observability::Alerts;
use leasehold_core::backend::{KeyKind, KeyPath};
use metrics::LocalRecorderGuard;
use tokio::runtime::Handle;
use tracing::subscriber::DefaultGuard;

use crate::recording::{RecordedEvent, RecordedMetrics, Trace};

pub(crate) const TTL: Duration = Duration::from_secs(12);

/// Advances paused time so that background tasks can finish.
pub(crate) async fn run_until_idle() {
    tokio::time::sleep(Duration::from_millis(200)).await;
}

pub(crate) struct TestService {
    pub(crate) service: MemoryService,
    pub(crate) trace: Arc<Trace>,
    pub(crate) metrics: &'static RecordedMetrics,
    _subscriber: DefaultGuard,
    _recorder: LocalRecorderGuard<'static>,
}

impl TestService {
    pub(crate) fn new() -> Self {
        let trace = Arc::new(Trace::default());
        let metrics = &*Box::leak(Box::<RecordedMetrics>::default());
        Self {
            service: MemoryService::with_tokio_time(),
            _subscriber: tracing::subscriber::set_default(trace.clone()),
            _recorder: metrics::set_default_local_recorder(metrics),
            trace,
            metrics,
        }
    }

    pub(crate) async fn connect(&self, backend: MemoryBackend) -> Coordinator {
        Coordinator::builder(backend).ttl(TTL).runtime(Handle::current()).connect().await.unwrap()
    }

    pub(crate) async fn coordinator(&self) -> Coordinator {
        self.connect(self.service.backend()).await
    }

    pub(crate) async fn coordinator_with(&self, backend: MemoryBackend, alerts: Alerts) -> Coordinator {
        let builder = Coordinator::builder(backend).ttl(TTL).runtime(Handle::current());
        builder.alerts(alerts).connect().await.unwrap()
    }

    /// Removes all entries of a mutex, as an administrator would.
    pub(crate) fn remove_entries(&self, mutex: &str) {
        let path = KeyPath::new(&Namespace::default(), KeyKind::Mutex, mutex).unwrap();
        let entries = self.service.entries(&path);
        assert!(!entries.is_empty());
        assert!(entries.iter().all(|entry| self.service.remove_entry(&path, entry.attempt)));
    }
}

impl Drop for TestService {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            crate::names::check(&self.trace, &self.metrics.series());
            crate::dashboard::check(self.metrics);
        }
    }
}

impl RecordedEvent {
    /// Parses a field as a time in seconds.
    pub(crate) fn seconds(&self, field: &str) -> f64 {
        self.fields[field].parse().unwrap()
    }
}
