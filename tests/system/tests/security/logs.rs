//! A subscriber that scans all logs of this process for secrets.

use std::fmt::{Debug, Write};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, Once};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::fixture::SECRET;

static LEAKED: Mutex<Option<String>> = Mutex::new(None);
static SCANNED: AtomicUsize = AtomicUsize::new(0);

/// Returns the last log record containing a secret, if any.
pub(crate) fn leaked() -> Option<String> {
    LEAKED.lock().unwrap().clone()
}

/// Returns the number of scanned log records.
pub(crate) fn logged_count() -> usize {
    SCANNED.load(Ordering::Relaxed)
}

/// Installs the scanner, unless already installed.
pub(crate) fn start_capture() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| tracing::subscriber::set_global_default(SecretScanner).unwrap());
}

struct SecretScanner;

struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let _ = write!(self.0, " {}={value:?}", field.name());
    }
}

fn scan_for_secret(target: &str, record: impl FnOnce(&mut Text)) {
    let mut text = Text(String::new());
    record(&mut text);
    SCANNED.fetch_add(1, Ordering::Relaxed);
    if text.0.contains(SECRET) {
        *LEAKED.lock().unwrap() = Some(format!("{target}:{}", text.0));
    }
}

impl Subscriber for SecretScanner {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        scan_for_secret(span.metadata().target(), |text| span.record(text));
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, values: &Record<'_>) {
        scan_for_secret("span", |text| values.record(text));
    }

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        scan_for_secret(event.metadata().target(), |text| event.record(text));
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
