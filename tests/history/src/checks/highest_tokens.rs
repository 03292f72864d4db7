//! The two marks of a fence, with the events that raised them.

use leasehold_core::FencingToken;

/// The highest tokens so far, each with its event.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct HighestTokens {
    exclusive: Option<(FencingToken, usize)>,
    shared: Option<(FencingToken, usize)>,
}

impl HighestTokens {
    pub(super) fn raise(&mut self, token: FencingToken, shared: bool, event: usize) {
        let mark = if shared { &mut self.shared } else { &mut self.exclusive };
        if mark.is_none_or(|(highest, _)| highest < token) {
            *mark = Some((token, event));
        }
    }

    /// Returns the event that fences `token` off. Any higher token fences off an exclusive token.
    /// Only a higher exclusive token fences off a shared token.
    pub(super) fn fenced_by(&self, token: FencingToken, shared: bool) -> Option<usize> {
        let highest = if shared { self.exclusive } else { self.exclusive.max(self.shared) };
        highest.filter(|(highest, _)| *highest > token).map(|(_, event)| event)
    }
}
