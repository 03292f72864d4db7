//! `leasehold watch`.

use std::io::{self, IsTerminal};
use std::time::{Duration, SystemTime};

use clap::Args;
use leasehold::admin::ContenderInfo;
use rustix::termios::{Winsize, tcgetwinsize};
use tokio::time::sleep;

use crate::connection::ConnectionArgs;
use crate::contender::{self, RecipeArg};
use crate::exit::{CliResult, Exit};
use crate::lock_target::LockTarget;
use crate::output::{self, Format, format_timestamp};
use crate::status_line::truncate_to_width;

/// Interval for updating the displayed ages.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Show a queue and its changes
///
/// On a terminal, shows a live view that is cut to the window. Otherwise prints the queue after
/// each change. Reads the queue twice per second, and runs until interrupted.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    lock_target: LockTarget,
    /// The recipe
    #[arg(long, value_enum, value_name = "RECIPE", default_value = "mutex")]
    recipe: RecipeArg,
    #[command(flatten)]
    format: Format,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    if arguments.lock_target.is_single_key() {
        return Err(arguments.lock_target.unsupported("watching", "use leasehold who"));
    }
    let coordinator = connection.read_only()?.connect().await?;
    let admin = arguments.lock_target.admin(&coordinator);
    let mut queue = admin.watch(arguments.recipe.recipe(), arguments.lock_target.name_or_path())?;
    let live = io::stdout().is_terminal() && !arguments.format.json;
    let mut seen: Option<Vec<ContenderInfo>> = None;
    loop {
        tokio::select! {
            state = queue.next() => match state {
                Some(state) => seen = Some(state),
                None => return Ok(Exit::SUCCESS),
            },
            () = sleep(REFRESH_INTERVAL), if live => {}
        }
        let Some(contenders) = &mut seen else { continue };
        update_ages(contenders);
        let text = render_queue(arguments, contenders);
        output::write(&if live { frame(&text, tcgetwinsize(io::stdout()).ok()) } else { text })?;
    }
}

fn update_ages(contenders: &mut [ContenderInfo]) {
    for details in contenders.iter_mut().filter_map(|contender| contender.details.as_mut()) {
        details.age = SystemTime::now().duration_since(details.since).unwrap_or_default();
    }
}

fn render_queue(arguments: &Arguments, contenders: &[ContenderInfo]) -> String {
    let kind = arguments.recipe;
    let name = arguments.lock_target.name_or_path();
    if arguments.format.json {
        return format!("{}\n", contender::queue_json(kind, name, contenders));
    }
    let body =
        if contenders.is_empty() { "no holder or waiter\n".to_owned() } else { contender::table(contenders) };
    format!("{} {name:?} at {}\n{body}", kind.cli_name(), format_timestamp(SystemTime::now()))
}

/// Returns output that replaces the screen with `text`, cut to the terminal's size.
pub(super) fn frame(text: &str, size: Option<Winsize>) -> String {
    let (rows, columns) = size.map_or((0, 0), |size| (usize::from(size.ws_row), size.ws_col));
    let mut lines: Vec<_> = text.lines().map(|line| truncate_to_width(line, columns)).collect();
    // The last line is reserved for the cursor.
    if let Some(room) = rows.checked_sub(1).filter(|room| (1..lines.len()).contains(room)) {
        let hidden = lines.len() - room + 1;
        lines.truncate(room - 1);
        lines.push(format!("… and {hidden} more"));
    }
    // Start at the top left. Clear the rest of each line, then the rest of the screen.
    let lines: String = lines.iter().map(|line| format!("{line}\x1b[K\n")).collect();
    format!("\x1b[H{lines}\x1b[J")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_fits_the_terminal() {
        let size = |rows, columns| Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        let shown = |size| frame("head\n1\n2\n3\n", size).replace("\x1b[K", "").replace("\x1b[J", "");
        assert_eq!(shown(None), "\x1b[Hhead\n1\n2\n3\n");
        assert_eq!(shown(Some(size(5, 80))), "\x1b[Hhead\n1\n2\n3\n");
        assert_eq!(shown(Some(size(4, 80))), "\x1b[Hhead\n1\n… and 2 more\n");
        assert_eq!(shown(Some(size(5, 4))), "\x1b[Hhe…\n1\n2\n3\n");
    }
}
