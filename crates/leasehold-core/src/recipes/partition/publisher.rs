//! Publishes a member's claims.
//!
//! # Implementation
//!
//! ```text
//! idle → writing → pausing → idle
//! ```
//!
//! 1. At most one write is in flight, and the published claims only change once it is acknowledged.
//! 2. The publisher pauses after every write, and for longer after a rejected one. Claims are never
//!    queued, because the member makes a new plan after the pause.
//! 3. The write and pause futures are stored here, so dropping [`Publisher::advance`] has no
//!    effect.
//! 4. Because the service can lose a write and an operator can damage the entry, the claims are
//!    written again if the member's own view of the group keeps showing different ones.

use std::future::pending;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::client::held_guard::HeldGuard;
use crate::client::key_handle::KeyHandle;
use crate::engine::claims::Claims;
use crate::engine::hold_task::EntryPatch;
use crate::engine::stall::Stall;
use crate::error::{Error, ErrorKind};

/// The delay between writes, each of which costs every member a read.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

/// How long a write may take to appear in our view of the group.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

enum State<'a> {
    Idle,
    Writing(Claims, BoxFuture<'a, Result<(), Error>>),
    Pausing(BoxFuture<'a, ()>),
}

/// The claims were rejected as too large by a server whose limit is lower than the backend's.
pub(super) struct TooManyClaims {
    pub(super) count: usize,
    pub(super) error: Error,
}

pub(super) struct Publisher<'a> {
    group: &'a KeyHandle,
    membership: &'a HeldGuard,
    published: Claims,
    published_at: Instant,
    state: State<'a>,
    stall: Stall,
}

impl<'a> Publisher<'a> {
    /// `published` are the claims that the member joined with.
    pub(super) fn new(group: &'a KeyHandle, membership: &'a HeldGuard, published: Claims) -> Self {
        let stall = Stall::new(group.coordinator().engine());
        Self { group, membership, published, published_at: Instant::now(), state: State::Idle, stall }
    }

    pub(super) fn published(&self) -> &Claims {
        &self.published
    }

    /// Returns `true` if the claims must be written again. `seen` holds the claims shown in our
    /// view of the group.
    pub(super) fn needs_repair(&self, seen: Option<&Claims>) -> bool {
        self.published_at.elapsed() >= PROPAGATION_TIMEOUT && seen != Some(&self.published)
    }

    /// Starts writing `claims` if they need to be written and the publisher is idle.
    pub(super) fn propose(&mut self, claims: Claims, seen: Option<&Claims>) {
        if !matches!(self.state, State::Idle) {
            return;
        }
        if claims == self.published && !self.needs_repair(seen) {
            self.stall.end();
            return;
        }

        let patch = EntryPatch { claims: Some(claims.encode().into()), ..EntryPatch::default() };
        self.state = State::Writing(claims, Box::pin(self.membership.change("run", patch)));
    }

    /// Waits for the current write or pause to finish.
    pub(super) async fn advance(&mut self) -> Result<(), TooManyClaims> {
        match &mut self.state {
            State::Idle => pending().await,
            State::Writing(claims, write) => {
                let outcome = write.await;
                let claims = claims.clone();
                self.end_write(claims, outcome)
            }
            State::Pausing(pause) => {
                pause.await;
                self.state = State::Idle;
                Ok(())
            }
        }
    }

    fn end_write(&mut self, claims: Claims, outcome: Result<(), Error>) -> Result<(), TooManyClaims> {
        let Err(error) = outcome else {
            self.published = claims;
            self.published_at = Instant::now();
            self.stall.end();
            self.pause_for(WRITE_INTERVAL);
            return Ok(());
        };

        let pause = self.stall.next_delay();
        self.pause_for(pause);

        match error.kind() {
            ErrorKind::TooLarge => return Err(TooManyClaims { count: claims.keys.len(), error }),
            // The member is about to join again.
            ErrorKind::Lost => {}
            _ => self.stall.record(&error),
        }
        Ok(())
    }

    fn pause_for(&mut self, time: Duration) {
        self.state = State::Pausing(Box::pin(self.group.sleep(time)));
    }
}
