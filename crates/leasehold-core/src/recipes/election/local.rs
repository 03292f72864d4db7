//! Checks whether this coordinator is the leader. The state lives in
//! [`crate::client::local_leaders`].

use super::Election;
use crate::engine::held::Held;
use crate::error::Error;

impl Election {
    /// Returns `true` if this coordinator is the leader, without contacting the service.
    ///
    /// The coordinator counts as the leader from the moment one of its campaigns succeeds until the
    /// leadership is released or lost. This applies to [`lead`](Election::lead),
    /// [`campaign`](Election::campaign) and the `try_` variants of `campaign`. You can call those
    /// methods on any `Election` handle with the same name, as long as the handle comes from this
    /// coordinator or one of its clones. If the name is invalid, the result is `false`.
    ///
    /// Every call compares the current time with the leadership's local deadline. If that deadline
    /// passes while the process is paused, you get `false` as soon as the process resumes, even if
    /// no other task has run yet. See [`Held::is_held`] for the limitations of this check.
    ///
    /// ```
    /// # use leasehold_core::Coordinator;
    /// fn role(coordinator: &Coordinator) -> &'static str {
    ///     if coordinator.election("scheduler").is_leader() { "leader" } else { "follower" }
    /// }
    /// ```
    #[doc(alias = "hasLeadership")]
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.held().is_some()
    }

    /// Returns the [`Held`] for the current term if this coordinator [is the
    /// leader](Election::is_leader), or `None` otherwise.
    ///
    /// This does not contact the service. The returned handle does not keep the leadership alive,
    /// nor does it become valid again if the coordinator is re-elected.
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

    /// Waits until this coordinator [is the leader](Election::is_leader) and returns the [`Held`]
    /// for that term.
    ///
    /// If the coordinator is already the leader, this returns immediately.
    ///
    /// **This method does not campaign.** Another task must call [`Election::lead`] or
    /// [`Election::campaign`]. If a term both starts and ends before your task is next
    /// polled, this call misses that term and keeps waiting.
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
    /// - [`InvalidName`](crate::ErrorKind::InvalidName) if the name is invalid.
    /// - [`Closed`](crate::ErrorKind::Closed) once the coordinator has started to shut down, even
    ///   if it is still the leader.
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
