//! The runner of the application's work, and the signal that stops the work.
//!
//! Work that stops on request often returns `Ok`, like finished work. A hold cannot see the
//! difference, but knows whether the work could have seen a request.
//!
//! # Implementation
//!
//! 1. Every kind of hold has a [`StopSignal`]. The signal records that its cancellation token was
//!    taken, and that a release request or an early warning was returned to the application.
//!    The application gets only children of the token, so it cannot cancel the signal.
//! 2. Work can also use further locks. So a task-local [`Observer`] exists while the work is
//!    polled. The observer records a [`Use`] of each signal, so a mark covers only its own hold.
//!    The work may have got the token of an enclosing runner, so these signals count from the
//!    start. If nested work has stopped on request, its runner tells the outer observer. Failing
//!    renewals endanger the outer holds too, so their warning counts as a warning of these holds.
//! 3. A release cancels the token too, but is no request to stop. So a release first records
//!    whether the token is already cancelled. A reader checks the token first, and the record next.
//! 4. The flags are read after the work has returned, so work that has acted on a request has also
//!    set its flag. A request clears an earlier mark as finished.
//! 5. The caller's future polls the work. A drop or a panic drops the work, and then the guard.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;

use super::Held;
use crate::contract::loss::LossReason;
use crate::engine::hold::work_while_held;
use crate::error::Error;
use crate::util::sync::Mutex;

tokio::task_local! {
    static OBSERVER: Arc<Observer>;
}

/// The way in which work under a hold has ended.
pub(crate) enum Ending<T> {
    Finished(T),
    /// The work has returned after it could see a request to stop, and may be half done.
    Stopped(T),
    /// The hold has ended first. The work was dropped, or never called.
    Lost(Error),
}

/// The holds with requests that count for the work.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// For endless work, in which an inner lock covers a single step.
    OwnHold,
    AnyHold,
}

#[derive(Debug, Default)]
struct Flags {
    asked_to_stop: AtomicBool,
    finished: AtomicBool,
}

impl Flags {
    fn record_request(&self) {
        self.finished.store(false, Ordering::Release);
        self.asked_to_stop.store(true, Ordering::Release);
    }
}

struct Observer {
    own: StopSignal,
    outer: Option<Arc<Observer>>,
    uses: Mutex<Vec<Use>>,
    /// Set if a use that has left `uses` has stopped the work.
    was_stopped: AtomicBool,
}

impl Observer {
    /// Returns this observer and the enclosing observers.
    fn chain(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |inner| inner.outer.as_deref())
    }
}

/// The dealings of the work with a single hold.
struct Use {
    signal: StopSignal,
    has_token: bool,
    is_asked: bool,
    is_marked: bool,
}

impl Use {
    fn new(signal: &StopSignal) -> Self {
        Self { signal: signal.clone(), has_token: false, is_asked: false, is_marked: false }
    }

    fn stops_work(&self) -> bool {
        !self.is_marked && (self.is_asked || self.has_token && self.signal.is_interrupting())
    }
}

/// The cancellation token of a hold, with a record of the requests to stop that the work has seen.
/// For authors of a [`Hold`](crate::Hold).
///
/// The recipes read the record, so that [work that stops early](crate::Once#interrupted-work) does
/// not count as complete. Create a signal per hold. Clones share the record.
///
/// ```
/// use leasehold_core::backend::StopSignal;
/// use tokio_util::sync::CancellationToken;
///
/// let ended = CancellationToken::new();
/// let signal = StopSignal::new(ended.clone());
/// let stop = signal.cancellation_token(); // in `Hold::cancellation_token`
/// signal.record_release(); // in the guard's `release` and `drop`
/// ended.cancel();
/// assert!(stop.is_cancelled());
/// ```
#[derive(Debug, Clone)]
pub struct StopSignal(Arc<SignalState>);

#[derive(Debug, Default)]
struct SignalState {
    token: CancellationToken,
    token_taken: AtomicBool,
    flags: Flags,
    /// Empty until the release.
    cancelled_before_release: OnceLock<bool>,
}

impl StopSignal {
    /// Creates a signal. The hold cancels `token` at its end, or earlier to ask the work to stop.
    pub fn new(token: CancellationToken) -> Self {
        Self(Arc::new(SignalState { token, ..SignalState::default() }))
    }

    /// Returns a child token for the application, and records that the work can see a cancellation.
    pub fn cancellation_token(&self) -> CancellationToken {
        self.0.token_taken.store(true, Ordering::Release);
        self.observe(|used| used.has_token = true);
        self.0.token.child_token()
    }

    /// Records that the guard releases the hold, so a later cancellation is no request to stop.
    /// Call this method before the release cancels the token, and not after a loss.
    pub fn record_release(&self) {
        self.0.cancelled_before_release.get_or_init(|| self.0.token.is_cancelled());
    }

    /// Records that [`Hold::expiring`](crate::Hold::expiring) completes. Call this method in the
    /// returned future. Has no effect after a release.
    pub fn record_warning(&self) {
        if self.0.cancelled_before_release.get().is_none() {
            self.record_request();
            let _ = OBSERVER
                .try_with(|observer| observer.chain().for_each(|each| each.own.0.flags.record_request()));
        }
    }

    /// Records that the application has seen a request to stop.
    pub(super) fn record_request(&self) {
        self.0.flags.record_request();
        self.observe(|used| {
            used.is_asked = true;
            used.is_marked = false;
        });
    }

    /// Returns the token for the library's own use.
    pub(crate) fn token(&self) -> &CancellationToken {
        &self.0.token
    }

    /// Cancels the token, because the hold has ended.
    pub(super) fn end(&self, reason: LossReason) {
        if reason == LossReason::Released {
            self.record_release();
        }
        self.0.token.cancel();
    }

    /// Changes the use of this signal by the work that is being polled, if any.
    fn observe(&self, change: fn(&mut Use)) {
        let _ = OBSERVER.try_with(|observer| {
            let mut uses = observer.uses.lock();
            // A signal without its hold cannot change, and endless work must not collect them.
            for ended in uses.extract_if(.., |used| Arc::strong_count(&used.signal.0) == 1) {
                observer.was_stopped.fetch_or(ended.stops_work(), Ordering::Release);
            }
            let known = uses.iter().position(|used| Arc::ptr_eq(&used.signal.0, &self.0));
            let index = known.unwrap_or_else(|| {
                uses.push(Use::new(self));
                uses.len() - 1
            });
            change(&mut uses[index]);
        });
    }

    /// Returns `true` if the token was taken, and cancelled for any reason but the release.
    fn is_interrupting(&self) -> bool {
        self.0.token_taken.load(Ordering::Acquire)
            && self.0.token.is_cancelled()
            && self.0.cancelled_before_release.get() != Some(&false)
    }
}

impl Held {
    /// Declares that the work is complete, even after a request to stop. Call this method after the
    /// last step of the work. If the work sees a further warning or request, the mark is void.
    ///
    /// [`Once`](crate::Once#interrupted-work) then records the run, and neither
    /// [`lead`](crate::Election::lead) nor a [partition](crate::group::Partition::run) calls the
    /// work again. In the task of a `Once`, the mark of an inner lock covers only the token and
    /// the release requests of that lock.
    pub fn mark_finished(&self) {
        let signal = self.state.stop_signal();
        signal.0.flags.finished.store(true, Ordering::Release);
        signal.observe(|used| used.is_marked = true);
    }

    /// Runs `work` while the hold lasts, and asks the work to stop when `stop` resolves.
    pub(crate) async fn run_work<F, W>(&self, scope: Scope, stop: impl Future, work: F) -> Ending<W::Output>
    where
        F: FnOnce(Held) -> W,
        W: Future,
    {
        let own = self.state.stop_signal();
        let outer = OBSERVER.try_with(Arc::clone).ok();
        let enclosing = outer.iter().flat_map(|outer| outer.chain());
        let uses = Mutex::new(enclosing.map(|each| Use { has_token: true, ..Use::new(&each.own) }).collect());
        let observer =
            Arc::new(Observer { own: own.clone(), outer, uses, was_stopped: AtomicBool::default() });
        let mut working = pin!(OBSERVER.scope(observer.clone(), work_while_held(self, work)));
        let outcome = tokio::select! {
            biased;
            outcome = &mut working => outcome,
            _ = stop => {
                own.token().cancel();
                working.await
            }
        };
        let is_set = |flag: &AtomicBool| flag.load(Ordering::Acquire);
        let mut is_asked = own.is_interrupting() || is_set(&own.0.flags.asked_to_stop);
        let is_marked = is_set(&own.0.flags.finished);
        if scope == Scope::AnyHold {
            is_asked |= is_set(&observer.was_stopped) || observer.uses.lock().iter().any(Use::stops_work);
        }
        match outcome {
            Ok(output) if is_asked && !is_marked => {
                // Outside the scope, this call reaches the outer observer.
                own.record_request();
                Ending::Stopped(output)
            }
            Ok(output) => Ending::Finished(output),
            Err(lost) => Ending::Lost(lost),
        }
    }
}
