//! This coordinator's own leadership. The state is in [`crate::client::local_leaders`].

use super::Election;
use crate::engine::held::Held;
use crate::error::Error;

impl Election {
    /// Returns `true` if this coordinator leads the election. Performs no I/O.
    ///
    /// A leadership counts from the return of its campaign until its release or loss. The campaign
    /// can be [`lead`](Election::lead), [`campaign`](Election::campaign) or a try, on any handle
    /// with the same name from this coordinator or its clones. Returns `false` for an invalid name.
    ///
    /// Each call checks the local deadline. So the result is `false` immediately after a long pause
    /// of the process, even if no task has run since. See [`Held::is_held`] for the limits of this
    /// check.
    ///
    /// ```
    /// # use leasehold_core::Coordinator;
    /// fn role(coordinator: &Coordinator) -> &'static str {
    ///     if coordinator.election("scheduler").is_leader() { "leader" } else { "follower" }
    /// }
    /// ```
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.held().is_some()
    }

    /// Returns the hold of this coordinator's leadership, or `None` unless
    /// [`is_leader`](Election::is_leader). Performs no I/O.
    ///
    /// The hold does not keep the leadership, and does not resume with a later leadership.
    ///
    /// ```
    /// # fn example(election: leasehold_core::Election) {
    /// if let Some(held) = election.held() {
    ///     println!("leading with token {}", held.fencing_token());
    /// }
    /// # }
    /// ```
    pub fn held(&self) -> Option<Held> {
        let path = self.key.path("held").ok()?;
        self.key.coordinator().local_leaders().held(&path)
    }

    /// Waits until this coordinator [leads](Election::is_leader), and returns the hold. Returns
    /// immediately if the coordinator already leads.
    ///
    /// **This method does not campaign.** Another task must call [`Election::lead`] or
    /// [`Election::campaign`]. A leadership that ends before the waiting task runs is skipped.
    ///
    /// ```
    /// # async fn example(election: leasehold_core::Election) {
    /// while let Ok(held) = election.wait_until_leader().await {
    ///     println!("leading with token {}", held.fencing_token());
    ///     println!("no longer leading: {}", held.lost().await);
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// - [`InvalidName`](crate::ErrorKind::InvalidName).
    /// - [`Closed`](crate::ErrorKind::Closed) once the coordinator's shutdown has begun, even if
    ///   the coordinator still leads.
    /// - [`DriverGone`](crate::ErrorKind::DriverGone) if the driver's runtime has shut down.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn wait_until_leader(&self) -> Result<Held, Error> {
        const OPERATION: &str = "wait_until_leader";
        let path = self.key.path(OPERATION)?;
        let coordinator = self.key.coordinator();

        tokio::select! {
            biased;
            () = coordinator.engine().stopped() => Err(self.key.closed_error(OPERATION)),
            held = coordinator.local_leaders().wait(&path) => Ok(held),
        }
    }
}
