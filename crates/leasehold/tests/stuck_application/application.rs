//! A global subscriber, a global recorder and an alert hook. Each blocks or panics on command.

use std::cell::RefCell;
use std::sync::{Arc, Condvar, LazyLock, Mutex, PoisonError};
use std::thread;

use leasehold::observability::{Alert, Alerts};
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Subscriber};
use tracing_core::span::Current;

use crate::recording::{RecordedMetrics, Trace};

/// The behaviour of a part of the application.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Behaviour {
    Work,
    Block,
    Panic,
}

/// The switch for the behaviour of a part of the application.
pub(crate) struct Switch(Mutex<Behaviour>, Condvar);

pub(crate) static LOG: Switch = Switch::new();
static RECORDER: Switch = Switch::new();
static HOOK: Switch = Switch::new();

pub(crate) static TRACE: LazyLock<Trace> = LazyLock::new(Trace::default);
pub(crate) static METRICS: LazyLock<RecordedMetrics> = LazyLock::new(RecordedMetrics::default);
pub(crate) static ALERTS: Mutex<Vec<Alert>> = Mutex::new(Vec::new());

thread_local! {
    /// The subscriber's current span.
    pub(crate) static CURRENT: RefCell<Option<tracing::Span>> = const { RefCell::new(None) };
}

impl Switch {
    const fn new() -> Self {
        Self(Mutex::new(Behaviour::Work), Condvar::new())
    }

    pub(crate) fn set(&self, behaviour: Behaviour) {
        *self.0.lock().unwrap() = behaviour;
        self.1.notify_all();
    }

    fn apply(&self) {
        let behaviour = *self.1.wait_while(self.0.lock().unwrap(), |now| *now == Behaviour::Block).unwrap();
        if behaviour == Behaviour::Panic {
            // Prints nothing, unlike `panic!`.
            std::panic::resume_unwind(Box::new(()));
        }
    }
}

pub(crate) fn set_all(behaviour: Behaviour) {
    [&LOG, &RECORDER, &HOOK].iter().for_each(|switch| switch.set(behaviour));
}

/// Installs the subscriber and the recorder. Other tests wait until the returned value is dropped.
pub(crate) fn install() -> impl Sized {
    static TURN: LazyLock<Mutex<()>> = LazyLock::new(|| {
        tracing::subscriber::set_global_default(Application).unwrap();
        assert!(metrics::set_global_recorder(Application).is_ok());
        Mutex::new(())
    });
    let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    set_all(Behaviour::Work);
    turn
}

/// Returns a hook recording in [`ALERTS`]. Its destructor is also controlled by [`HOOK`].
pub(crate) fn alerts() -> Alerts {
    struct Captured;

    impl Drop for Captured {
        fn drop(&mut self) {
            if !thread::panicking() {
                HOOK.apply();
            }
        }
    }

    let captured = Arc::new(Captured);
    Alerts::new(move |alert| {
        let _ = &captured;
        HOOK.apply();
        ALERTS.lock().unwrap().push(alert);
    })
}

struct Application;

fn trace() -> &'static Trace {
    LOG.apply();
    &TRACE
}

impl Subscriber for Application {
    fn register_callsite(&self, _: &'static tracing::Metadata<'static>) -> Interest {
        Interest::sometimes()
    }

    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        trace().enabled(metadata)
    }

    fn new_span(&self, attributes: &Attributes<'_>) -> Id {
        trace().new_span(attributes)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        Subscriber::event(trace(), event);
    }

    fn enter(&self, id: &Id) {
        trace().enter(id);
    }

    fn exit(&self, id: &Id) {
        TRACE.exit(id);
        LOG.apply();
    }

    fn current_span(&self) -> Current {
        let current =
            CURRENT.with_borrow(|span| Some(Current::new(span.as_ref()?.id()?, span.as_ref()?.metadata()?)));
        current.unwrap_or_else(Current::none)
    }

    fn clone_span(&self, id: &Id) -> Id {
        TRACE.clone_span(id)
    }

    fn try_close(&self, id: Id) -> bool {
        trace().try_close(id)
    }
}

impl Recorder for Application {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        RECORDER.apply();
        METRICS.register_counter(key, metadata)
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        RECORDER.apply();
        METRICS.register_gauge(key, metadata)
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        RECORDER.apply();
        METRICS.register_histogram(key, metadata)
    }
}
