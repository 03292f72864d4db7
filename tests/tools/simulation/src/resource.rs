//! The resource that a lock protects.

use leasehold_core::FencingToken;
use leasehold_core::backend::sync::Mutex;
use leasehold_core::fencing::{Fence, StaleToken};

/// A versioned value behind a fence.
pub(crate) struct Resource(Mutex<ResourceState>);

struct ResourceState {
    /// With `None`, every access is accepted.
    fence: Option<Fence>,
    content: Content,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) version: u64,
    pub(crate) value: u64,
}

impl Resource {
    pub(crate) fn new(fenced: bool) -> Self {
        let fence = fenced.then(Fence::new);
        Self(Mutex::new(ResourceState { fence, content: Content::default() }))
    }

    pub(crate) fn read(&self, token: FencingToken, shared: bool) -> Result<Content, StaleToken> {
        let mut state = self.0.lock();
        if let Some(fence) = &mut state.fence {
            if shared { fence.check_shared(token) } else { fence.check_exclusive(token) }?;
        }
        Ok(state.content)
    }

    /// Writes `value` and returns the overwritten version.
    pub(crate) fn write(&self, token: FencingToken, value: u64) -> Result<u64, StaleToken> {
        let mut state = self.0.lock();
        if let Some(fence) = &mut state.fence {
            fence.check_exclusive(token)?;
        }
        let version = state.content.version;
        state.content = Content { version: version + 1, value };
        Ok(version)
    }

    /// Reads the content without a token.
    pub(crate) fn content(&self) -> Content {
        self.0.lock().content
    }
}
