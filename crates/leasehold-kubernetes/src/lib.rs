//! The Kubernetes backend of leasehold: locks and leader election over `Lease` objects.
//!
//! Enable the feature `kubernetes` of the crate `leasehold`. Like every program with `kube`, yours
//! must select a version of `k8s-openapi`. The page `leases` of leasehold's guide shows the setup.
//!
//! ```no_run
//! # async fn example() -> Result<(), leasehold::Error> {
//! let coordinator = leasehold::connect("kubernetes://locks/billing").await?;
//! # Ok(()) }
//! ```
//!
//! # URLs
//!
//! `kubernetes://NAMESPACE/PREFIX` names an existing Kubernetes namespace. The prefix is what
//! leasehold calls a namespace on other services, and defaults to `leasehold`.
//!
//! | Option | Default |
//! |---|---|
//! | `kubeconfig` | `KUBECONFIG`, else `~/.kube/config`, else the Pod's service account |
//! | `context` | the current context |
//!
//! `ttl` (at least 2 s), `connect_timeout`, `request_timeout` and `epoch` work as for every
//! service. A token file is read for each request, and the kubeconfig again after a failure. A
//! credential plugin runs again when its credential expires or is refused.
//!
//! The backend needs an installed provider of rustls, or installs that of leasehold's feature
//! `ring` or `aws-lc-rs`.
//!
//! # Guarantees
//!
//! * **No lock passes on before the holder's local deadline.** A holder is removed only by a
//!   process that has seen no renewal for the holder's TTL, on a monotonic clock.
//! * **Grants are in FIFO order, and tokens rise**, also after a deletion of the namespace. A token
//!   is a resource version, which [KEP-5504] makes comparable.
//! * **A guarded write takes effect only while its entry exists.**
//! * **Foreign Leases are never changed.** Foreign labels, annotations and finalizers, and edits of
//!   `spec`, end no hold. They can raise the version of a register.
//! * **A session has its own connections**, and renewals wait for no other request. This does not
//!   apply to [`KubernetesBackend::from_client`].
//!
//! # Limits
//!
//! * **Only living sessions remove a dead session**, and a new session needs the dead session's TTL
//!   for that. If such a holder blocks a try, the try waits that long. So does any try while over
//!   100 dead holders remain. The timeouts of cohorts, single flights, multi-locks and quorum
//!   locks are not extended, so give them more than the TTL in a short-lived process.
//! * A new session removes up to 64 overdue sessions without entries at once. If dead holders fill
//!   a `ResourceQuota`, a process must try to connect for their TTL: use `connect_lazy`, a longer
//!   `connect_timeout`, or the command's `--wait`.
//! * **Deleting a Lease, or editing a `leasehold/…` label or annotation, is a forced release.**
//!   For a session's Lease, this applies to all its holds. The next holder can start before the
//!   former holder is told. If the edit is undone, the entry counts again until a session has
//!   deleted it. A register with a damaged annotation fails with `Corrupt`. Without its labels, a
//!   register is not listed until its next write.
//! * **The locks depend on the control plane.** An outage of two thirds of the TTL can end all
//!   holds, and so can a full etcd. With a single API server, allow for its upgrades in the TTL.
//! * **After a restore of etcd, restart the API servers.** Otherwise their watches skip events,
//!   which the backend detects in most cases, but not in all. Raise the epoch unless the restore
//!   used `--bump-revision`, and also after a move to another cluster.
//! * **Grants rely on the watch.** The backend lists again after each break, and after a silence of
//!   250 ms. A proxy that drops single events from a busy watch can cause two holders.
//! * A value has at most 64 KiB. Every user with access to the Leases can read it.
//! * The locks do not exclude the elections of client-go.
//!
//! # Costs
//!
//! | Operation | Requests |
//! |---|---|
//! | A grant and its release | 3: a creation, a patch and a deletion |
//! | … first in a session, or after 250 ms without any change under the prefix | also a listing |
//! | … with a wait, and a hold of over a second | also a patch of the text for `kubectl` |
//! | A write of a register; a guarded write | 1 to 3; 5 |
//! | A session, three times per TTL | a renewal; with locks, also a listing and a few reads |
//!
//! Each session receives all changes under its prefix. A listing makes the server scan the Leases
//! of the Kubernetes namespace, including all records of `Once`. Before Kubernetes 1.31, this scan
//! [reads etcd][KEP-2340]. So keep many records apart from many sessions.
//!
//! [KEP-2340]: https://kep.k8s.io/2340
//! [KEP-5504]: https://kep.k8s.io/5504

mod backend;
mod cache;
mod config;
mod connection;
mod diagnostics;
mod layout;
mod lease;
mod store;

pub use backend::{KubernetesBackend, KubernetesScheme};
pub use config::KubernetesConfig;

type Result<T> = std::result::Result<T, leasehold_core::backend::BackendError>;
