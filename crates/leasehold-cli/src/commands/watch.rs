//! `leasehold watch`.

use std::io::{self, IsTerminal};
use std::time::{Duration, SystemTime};

use clap::Args;
use futures_util::future::{join_all, select_all};
use leasehold::admin::{Admin, ContenderInfo};
use leasehold_core::backend::quoted;
use rustix::termios::{Winsize, tcgetwinsize};
use tokio::time::sleep;

use crate::connection::ConnectionArgs;
use crate::contender::{self, RecipeArg};
use crate::exit::{CliError, CliResult, Exit};
use crate::lock::target::LockTarget;
use crate::output::{self, Format, escape_lines, format_timestamp, json_text};
use crate::status_line::truncate_to_width;

/// Interval for updating the displayed ages.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Watch a queue for changes
///
/// On a terminal, shows a live view that is truncated to fit the window. Otherwise, the queue is
/// printed whenever it changes. Like leasehold who, this covers every recipe with the given name
/// unless you pass --recipe. It reads each queue twice a second and runs until interrupted.
///
/// For a leasehold once job, NAME selects the occurrences that are running when you start watching.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    lock_target: LockTarget,
    /// Show only this recipe's queue
    #[arg(long, value_enum, value_name = "RECIPE")]
    recipe: Option<RecipeArg>,
    #[command(flatten)]
    format: Format,
}

/// The queue of a recipe, as last seen.
struct Queue {
    kind: RecipeArg,
    name: String,
    contenders: Vec<ContenderInfo>,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    let Arguments { lock_target, recipe, .. } = arguments;
    if lock_target.is_single_key() {
        return Err(lock_target.unsupported("watching", "use leasehold who"));
    }

    let coordinator = connection.read_only()?.connect().await?;
    let admin = lock_target.admin(&coordinator);

    let recipe = recipe.unwrap_or(RecipeArg::Mutex).recipe();
    tokio::select! {
        outcome = follow(&admin, arguments) => outcome,
        error = lock_target.wait_unrecognised(&admin, recipe) => Err(error.into()),
    }
}

/// Prints the queues whenever one of them changes.
async fn follow(admin: &Admin, arguments: &Arguments) -> CliResult {
    let Arguments { lock_target, recipe, format } = arguments;

    let mut queues = Vec::new();
    let mut watchers = Vec::new();
    for (kind, name) in lock_target.locks(admin, *recipe).await? {
        watchers.push(admin.watch(kind.recipe(), &name)?);
        queues.push(Queue { kind, name, contenders: Vec::new() });
    }

    let first_states = join_all(watchers.iter_mut().map(|watcher| watcher.next())).await;
    for (queue, state) in queues.iter_mut().zip(first_states) {
        queue.contenders = state.unwrap_or_default();
    }

    let is_live = io::stdout().is_terminal() && !format.json;
    let mut changed: Option<usize> = None;
    loop {
        for queue in &mut queues {
            update_ages(&mut queue.contenders);
        }

        let shown = match changed {
            Some(index) if format.json => vec![&queues[index]],
            _ => queues_in_use(&queues),
        };
        let text: String = shown.into_iter().map(|queue| render_queue(arguments, queue)).collect();
        print_update(&text, is_live)?;

        let changes = select_all(watchers.iter_mut().map(|watcher| Box::pin(watcher.next())));
        tokio::select! {
            (state, index, _) = changes => {
                let Some(contenders) = state else { return Ok(Exit::SUCCESS) };
                queues[index].contenders = contenders;
                changed = Some(index);
            }
            () = sleep(REFRESH_INTERVAL), if is_live => {}
        }
    }
}

/// Returns the queues with contenders, or else the first queue.
fn queues_in_use(queues: &[Queue]) -> Vec<&Queue> {
    let in_use: Vec<_> = queues.iter().filter(|queue| !queue.contenders.is_empty()).collect();
    if in_use.is_empty() { vec![&queues[0]] } else { in_use }
}

fn update_ages(contenders: &mut [ContenderInfo]) {
    for details in contenders.iter_mut().filter_map(|contender| contender.details.as_mut()) {
        details.age = SystemTime::now().duration_since(details.since).unwrap_or_default();
    }
}

fn render_queue(arguments: &Arguments, Queue { kind, name, contenders }: &Queue) -> String {
    if arguments.format.json {
        return json_text(&contender::queue_json(*kind, name, contenders)) + "\n";
    }

    let now = format_timestamp(SystemTime::now());
    if !contenders.is_empty() {
        format!("{} {} at {now}\n{}", kind.cli_name(), quoted(name), contender::narrow_table(contenders))
    } else if arguments.recipe.is_some() {
        format!("{} {} at {now}\nno holder or waiter\n", kind.cli_name(), quoted(name))
    } else {
        format!("{} at {now}\nno holder or waiter\n", quoted(name))
    }
}

/// Replaces the screen with `text` if `is_live` is set, and otherwise appends it to the output.
pub(super) fn print_update(text: &str, is_live: bool) -> Result<(), CliError> {
    if !is_live {
        return output::write(text);
    }

    let screen = frame(&escape_lines(text), tcgetwinsize(io::stdout()).ok());
    output::write_bytes(screen.as_bytes())
}

/// Returns output that replaces the screen with `text`, truncated to fit the terminal.
fn frame(text: &str, size: Option<Winsize>) -> String {
    let (rows, columns) = match size {
        Some(size) => (usize::from(size.ws_row), size.ws_col),
        None => (0, 0),
    };
    let mut lines: Vec<_> = text.lines().map(|line| truncate_to_width(line, columns)).collect();

    // The last line is reserved for the cursor.
    let room = rows.saturating_sub(1);
    if room > 0 && lines.len() > room {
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
