//! Hides the client crate's logs from the application's `tracing` subscriber.
//!
//! zookeeper-client logs every reconnection from the task that keeps the session alive, so a
//! subscriber that blocks or panics would cost us the session's locks. `tracing-subscriber` panics
//! if it can't write to stdout or stderr, as happens when the disk is full.
//!
//! # Implementation
//!
//! We override the thread's subscriber while polling the client, without affecting other logs:
//!
//! 1. Setting any subscriber, however briefly, permanently stops `tracing` from falling back to the
//!    `log` crate. We therefore only override a subscriber that already exists. We check on every
//!    poll, because the application may install one after connecting.
//! 2. `tracing` caches whether a callsite is enabled, and if just one subscriber is registered, it
//!    only asks the current one. With the unregistered `Dispatch::none()`, we would disable the
//!    callsites for the application's own ZooKeeper client too.
//! 3. Registering `NoSubscriber` would raise the process's maximum level to `trace`, which is why
//!    we have our own [`Discard`].

use std::future::poll_fn;
use std::pin::pin;
use std::sync::LazyLock;

use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Event, Metadata, Subscriber, dispatcher};

static DISCARD: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(Discard));

/// Runs `future`, discarding the events and spans that would reach the application's subscriber.
pub(super) async fn muted<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);

    poll_fn(|context| {
        let has_subscriber = dispatcher::get_default(|current| !current.is::<NoSubscriber>());
        if has_subscriber {
            dispatcher::with_default(&DISCARD, || future.as_mut().poll(context))
        } else {
            future.as_mut().poll(context)
        }
    })
    .await
}

/// A subscriber that enables nothing.
struct Discard;

impl Subscriber for Discard {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        false
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, _: &Event<'_>) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
