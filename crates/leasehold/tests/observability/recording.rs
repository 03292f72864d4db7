//! A subscriber and a recorder that keep everything.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, ThreadId};

use leasehold_core::backend::sync::Mutex;
use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Subscriber};
use tracing_core::span::Current;

/// Fields by name, each as text.
pub(crate) type Fields = BTreeMap<&'static str, String>;

#[derive(Debug, Clone)]
pub(crate) struct RecordedEvent {
    pub(crate) level: Level,
    pub(crate) fields: Fields,
}

#[derive(Debug, Clone)]
pub(crate) struct RecordedSpan {
    pub(crate) name: &'static str,
    pub(crate) fields: Fields,
    /// The name of the parent span.
    pub(crate) parent: Option<&'static str>,
    pub(crate) closed: bool,
    references: u32,
    metadata: &'static tracing::Metadata<'static>,
}

/// The recorded spans and events.
#[derive(Default)]
pub(crate) struct Trace {
    events: Mutex<Vec<RecordedEvent>>,
    spans: Mutex<BTreeMap<u64, RecordedSpan>>,
    entered: Mutex<HashMap<ThreadId, Vec<u64>>>,
    last: AtomicU64,
}

impl Trace {
    pub(crate) fn all_events(&self) -> Vec<RecordedEvent> {
        self.events.lock().clone()
    }

    pub(crate) fn all_spans(&self) -> Vec<RecordedSpan> {
        self.spans.lock().values().cloned().collect()
    }

    /// Returns the events named `name`.
    pub(crate) fn events(&self, name: &str) -> Vec<RecordedEvent> {
        self.all_events().into_iter().filter(|event| event.fields["message"] == name).collect()
    }

    /// Returns the only event named `name`.
    pub(crate) fn event(&self, name: &str) -> RecordedEvent {
        let mut events = self.events(name);
        assert_eq!(events.len(), 1, "of the events {name:?} in {:?}", self.events.lock());
        events.remove(0)
    }

    pub(crate) fn spans(&self, name: &str) -> Vec<RecordedSpan> {
        self.all_spans().into_iter().filter(|span| span.name == name).collect()
    }

    /// Accesses the calling thread's entered spans.
    fn with_entered<T>(&self, access: impl FnOnce(&mut Vec<u64>) -> T) -> T {
        access(self.entered.lock().entry(thread::current().id()).or_default())
    }

    /// Returns the text of all fields.
    pub(crate) fn everything(&self) -> String {
        format!("{:?} {:?}", self.events.lock(), self.spans.lock())
    }
}

struct FieldVisitor<'a>(&'a mut Fields);

impl Visit for FieldVisitor<'_> {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }
}

impl Subscriber for Trace {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        metadata.target() == "leasehold" || metadata.target() == "application"
    }

    fn new_span(&self, attributes: &Attributes<'_>) -> Id {
        let mut fields = Fields::new();
        attributes.record(&mut FieldVisitor(&mut fields));
        let parent = match attributes.parent() {
            Some(parent) => Some(parent.into_u64()),
            None if attributes.is_contextual() => self.with_entered(|entered| entered.last().copied()),
            None => None,
        };
        let parent = parent.and_then(|parent| self.spans.lock().get(&parent).map(|span| span.name));
        let name = attributes.metadata().name();
        let metadata = attributes.metadata();
        let id = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        let span = RecordedSpan { name, fields, parent, closed: false, references: 1, metadata };
        self.spans.lock().insert(id, span);
        Id::from_u64(id)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut fields = Fields::new();
        event.record(&mut FieldVisitor(&mut fields));
        self.events.lock().push(RecordedEvent { level: *event.metadata().level(), fields });
    }

    fn enter(&self, id: &Id) {
        self.with_entered(|entered| entered.push(id.into_u64()));
    }

    fn exit(&self, id: &Id) {
        assert_eq!(self.with_entered(Vec::pop), Some(id.into_u64()), "spans are left in order");
    }

    fn current_span(&self) -> Current {
        let id = self.with_entered(|entered| entered.last().copied());
        id.map_or_else(Current::none, |id| Current::new(Id::from_u64(id), self.spans.lock()[&id].metadata))
    }

    fn clone_span(&self, id: &Id) -> Id {
        self.spans.lock().entry(id.into_u64()).and_modify(|span| span.references += 1);
        id.clone()
    }

    fn try_close(&self, id: Id) -> bool {
        let mut spans = self.spans.lock();
        let Some(span) = spans.get_mut(&id.into_u64()) else { return false };
        span.references -= 1;
        span.closed = span.references == 0;
        span.closed
    }
}

/// The sum and the sample count of each series, keyed by `name{label="value",…}`.
#[derive(Default)]
pub(crate) struct RecordedMetrics {
    values: Arc<Mutex<BTreeMap<String, (f64, u64)>>>,
    described: Mutex<Vec<String>>,
}

impl RecordedMetrics {
    /// Returns the sum and the sample count of a series.
    pub(crate) fn get(&self, series: &str) -> (f64, u64) {
        self.values.lock().get(series).copied().unwrap_or_default()
    }

    /// Returns the sum of a series.
    pub(crate) fn value(&self, series: &str) -> f64 {
        self.get(series).0
    }

    /// Returns the names of all series.
    pub(crate) fn series(&self) -> Vec<String> {
        self.values.lock().keys().cloned().collect()
    }

    pub(crate) fn described(&self) -> Vec<String> {
        self.described.lock().clone()
    }

    fn measure(&self, key: &Key) -> Arc<MetricHandle> {
        let labels = key.labels().map(|label| format!("{}={:?}", label.key(), label.value()));
        let series = format!("{}{{{}}}", key.name(), labels.collect::<Vec<_>>().join(","));
        Arc::new(MetricHandle { series, values: self.values.clone() })
    }
}

struct MetricHandle {
    series: String,
    values: Arc<Mutex<BTreeMap<String, (f64, u64)>>>,
}

impl MetricHandle {
    fn add(&self, value: f64) {
        let mut values = self.values.lock();
        let (sum, count) = values.entry(self.series.clone()).or_default();
        *sum += value;
        *count += 1;
    }
}

impl CounterFn for MetricHandle {
    fn increment(&self, value: u64) {
        self.add(value as f64);
    }

    fn absolute(&self, _: u64) {
        panic!("{} is counted", self.series);
    }
}

impl GaugeFn for MetricHandle {
    fn increment(&self, value: f64) {
        self.add(value);
    }

    fn decrement(&self, value: f64) {
        self.add(-value);
    }

    fn set(&self, _: f64) {
        panic!("{} is counted up and down: several coordinators share it", self.series);
    }
}

impl HistogramFn for MetricHandle {
    fn record(&self, value: f64) {
        self.add(value);
    }
}

impl Recorder for RecordedMetrics {
    fn describe_counter(&self, key: KeyName, _: Option<Unit>, _: SharedString) {
        self.described.lock().push(key.as_str().to_owned());
    }

    fn describe_gauge(&self, key: KeyName, _: Option<Unit>, _: SharedString) {
        self.described.lock().push(key.as_str().to_owned());
    }

    fn describe_histogram(&self, key: KeyName, _: Option<Unit>, _: SharedString) {
        self.described.lock().push(key.as_str().to_owned());
    }

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.measure(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.measure(key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(self.measure(key))
    }
}
