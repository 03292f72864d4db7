//! Parsing of `memory://` URLs.

use std::sync::Arc;

use leasehold_core::backend::{BackendError, BackendErrorKind, LockBackend, Scheme, ServiceUrl};

use crate::service::MemoryService;

/// The `memory://NAME` URL scheme.
///
/// Within a process, all URLs with the same name refer to the same service. The name may be empty.
#[derive(Debug, Clone, Copy, Default)]
pub struct MemoryScheme;

impl Scheme for MemoryScheme {
    fn names(&self) -> &'static [&'static str] {
        &["memory"]
    }

    fn backend(&self, url: &mut ServiceUrl) -> Result<Arc<dyn LockBackend>, BackendError> {
        if url.user().is_some() || url.password().is_some() {
            return Err(invalid("memory:// does not accept a user or password"));
        }

        let name = match url.hosts() {
            [] => "",
            [name] => name,
            _ => return Err(invalid("memory:// takes one name, not several hosts")),
        };
        Ok(Arc::new(MemoryService::named(name).backend()))
    }
}

fn invalid(message: &str) -> BackendError {
    BackendError::new(BackendErrorKind::InvalidConfig, message)
}
