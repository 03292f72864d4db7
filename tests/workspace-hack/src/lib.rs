//! An empty crate. Its manifest enables features of shared dependencies.
//!
//! `ci/test.sh` builds a few packages, and `ci/verify.sh` then builds the rest. Cargo compiles a
//! crate again if any of its dependencies has different features. Both scripts select this crate,
//! so tokio, the core, the testkit and etcd's client are compiled once. No crate depends on it.
//!
//! If a feature is missing here, `ci/verify.sh manifests` fails and names it.
