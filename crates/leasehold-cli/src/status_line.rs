//! A terminal line that is updated in place.

use std::io::{self, IsTerminal, Write, stderr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use leasehold_core::backend::escape_text;
use rustix::termios::{tcgetpgrp, tcgetwinsize};

use crate::process_group::own_group;

/// Interval for redrawing a display.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Whether stderr currently ends with a status line.
static IS_SHOWN: AtomicBool = AtomicBool::new(false);

/// A status line on stderr, shown only on a terminal. Cleared on drop.
pub(crate) struct StatusLine(());

impl StatusLine {
    pub(crate) fn new() -> Self {
        Self(())
    }

    pub(crate) fn is_visible(&self) -> bool {
        stderr().is_terminal()
    }

    /// Replaces the line. Does nothing in the background, where output would mix with typed input.
    pub(crate) fn show(&self, text: &str) {
        if !self.is_visible() || is_in_background() {
            return;
        }

        let columns = tcgetwinsize(stderr()).map_or(0, |size| size.ws_col);
        let text = truncate_to_width(&escape_text(text), columns);

        // Don't let a note slip in before the line is marked as shown.
        let _stderr = stderr().lock();

        // Go to the left margin, write the text, and clear the rest of the line.
        let _ = write_now(&format!("\r{text}\x1b[K"));
        IS_SHOWN.store(true, Ordering::Relaxed);
    }

    pub(crate) fn clear(&self) {
        erase();
    }
}

impl Drop for StatusLine {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Erases the status line, if one is shown, to make way for other output.
pub(crate) fn erase() {
    let was_shown = IS_SHOWN.swap(false, Ordering::Relaxed);
    if was_shown {
        let _ = write_now("\r\x1b[K");
    }
}

fn is_in_background() -> bool {
    tcgetpgrp(stderr()).is_ok_and(|foreground| Some(foreground) != own_group())
}

fn write_now(text: &str) -> io::Result<()> {
    let mut terminal = stderr().lock();
    terminal.write_all(text.as_bytes())?;
    terminal.flush()
}

/// Truncates `text`, because a wrapped line cannot be erased. A width of 0 means unknown.
pub(crate) fn truncate_to_width(text: &str, columns: u16) -> String {
    let Some(room) = usize::from(columns).checked_sub(1) else { return text.to_owned() };
    if text.chars().count() <= room {
        return text.to_owned();
    }

    let kept = text.chars().take(room.saturating_sub(1));
    kept.chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lines_are_truncated() {
        assert_eq!(truncate_to_width("abcdef", 7), "abcdef");
        assert_eq!(truncate_to_width("abcdef", 6), "abcd\u{2026}");
        assert_eq!(truncate_to_width("abcdef", 0), "abcdef");
        assert_eq!(truncate_to_width("\u{e4}\u{e4}", 3), "\u{e4}\u{e4}");
    }
}
