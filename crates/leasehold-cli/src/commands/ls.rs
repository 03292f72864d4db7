//! `leasehold ls`.

use std::io::{self, IsTerminal};
use std::time::{Duration, SystemTime};

use clap::Args;
use leasehold::admin::{Admin, ContenderInfo, QueueInfo};
use leasehold::{Coordinator, FencingToken};
use leasehold_core::backend::{Backoff, quoted};
use tokio::time::sleep;

use super::watch::print_update;
use crate::connection::{ConnectionArgs, close_session};
use crate::contender::{RecipeArg, queue_json};
use crate::denials::Denials;
use crate::exit::{CliError, CliResult, Exit, UNAVAILABLE};
use crate::output::{self, Format, format_duration, format_timestamp};
use crate::status_line::REFRESH_INTERVAL;
use crate::stored_names::StoredNames;

/// List the names that have a holder, a waiter or stored data
///
/// For each name, shows the first holder, how long ago it joined the queue, and the number of
/// waiters. A running leasehold once job appears as NAME/OCCURRENCE.
///
/// A second table shows the stored data: registers (including counters), barriers, latches and the
/// records of completed jobs. A job with more than 5 records is summarised on one line unless you
/// pass --json. Use leasehold get to see a register's value.
///
/// Only the URL's namespace is listed, and anything that you may not read is skipped with a
/// warning. Other programs' locks (--path and --layout) cannot be listed, because nothing marks
/// them as locks.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// List only names that start with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// List only names that use this recipe
    #[arg(long, value_enum, value_name = "RECIPE")]
    recipe: Option<RecipeArg>,
    /// Omit the stored data
    #[arg(long)]
    no_stored: bool,
    /// Poll all holders and waiters every second until interrupted. On a terminal, this shows a
    /// live view. Otherwise, the list is printed whenever it changes (as a single array with
    /// --json). Stored data is left out
    #[arg(long)]
    watch: bool,
    /// Always refused: other programs' locks cannot be listed
    #[arg(long, hide = true, value_name = "LAYOUT")]
    layout: Option<String>,
    #[command(flatten)]
    format: Format,
}

struct Queue {
    kind: RecipeArg,
    name: String,
    contenders: Vec<ContenderInfo>,
}

/// The parts that `--watch` compares. The ages are left out, because they always change.
#[derive(PartialEq)]
enum Fingerprint {
    /// Each contender's entry and token, and whether it holds the lock.
    Entries(Vec<(String, FencingToken, bool)>),
    /// The read has failed.
    Unreadable,
}

impl Fingerprint {
    fn of(queues: &Result<Vec<Queue>, CliError>) -> Self {
        let Ok(queues) = queues else { return Self::Unreadable };

        let entries = queues
            .iter()
            .flat_map(|queue| &queue.contenders)
            .map(|contender| (contender.entry.to_string(), contender.fencing_token, contender.holds()));
        Self::Entries(entries.collect())
    }

    fn is_empty(&self) -> bool {
        matches!(self, Self::Entries(entries) if entries.is_empty())
    }
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    if let Some(layout) = &arguments.layout {
        return Err(CliError::usage(format!(
            "the locks of {} cannot be listed, as nothing marks them; query a single lock: leasehold who --path \
             PATH --layout {layout}",
            quoted(layout)
        )));
    }

    let coordinator = connection.read_only()?.connect().await?;
    let outcome = if arguments.watch {
        watch(&coordinator, arguments).await
    } else {
        list(&coordinator, arguments).await
    };
    close_session(&coordinator).await;
    outcome
}

async fn list(coordinator: &Coordinator, arguments: &Arguments) -> CliResult {
    let admin = &coordinator.admin();
    let mut denials = Denials::default();
    let queues = read_queues(admin, arguments, &mut denials).await?;
    let stored = if arguments.no_stored {
        StoredNames::default()
    } else {
        StoredNames::read(admin, arguments.recipe, &arguments.prefix, &mut denials).await?
    };

    for warning in denials.into_warnings()? {
        output::note(&warning);
    }
    if queues.is_empty() && stored.is_empty() {
        note_empty(coordinator, arguments);
    }

    if arguments.format.json {
        for document in queues.iter().map(Queue::json).chain(stored.json()) {
            output::json(&document)?;
        }
    } else {
        let mut tables = Vec::new();
        if !queues.is_empty() {
            tables.push(table(&queues));
        }
        tables.extend(stored.table());
        output::write(&tables.join("\n"))?;
    }
    Ok(Exit::SUCCESS)
}

/// Mentions the namespace, in case it was mistyped.
fn note_empty(coordinator: &Coordinator, arguments: &Arguments) {
    let Arguments { prefix, recipe, no_stored, watch, .. } = arguments;
    let namespace = quoted(coordinator.namespace().as_str());

    output::note(&if *watch {
        format!(
            "no holder or waiter matches in the namespace {namespace}; --watch leaves out stored data, but \
             leasehold get --prefix --watch follows registers"
        )
    } else if !prefix.is_empty() || recipe.is_some() || *no_stored {
        format!("nothing matches in the namespace {namespace}")
    } else {
        format!("nothing to list in the namespace {namespace}")
    });
}

/// Polls, because the backends cannot watch a whole namespace.
async fn watch(coordinator: &Coordinator, arguments: &Arguments) -> CliResult {
    let admin = &coordinator.admin();
    let is_live = io::stdout().is_terminal() && !arguments.format.json;
    let show = |body: String| {
        let text = format!("names at {}\n{body}", format_timestamp(SystemTime::now()));
        print_update(&text, is_live)
    };

    let retry_backoff = || Backoff::new(Duration::from_millis(500), Duration::from_secs(8));
    let mut shown = None;
    let mut shown_warnings = Vec::new();
    let mut backoff = retry_backoff();
    loop {
        let mut denials = Denials::default();
        let queues = read_queues(admin, arguments, &mut denials).await;
        let warnings = if queues.is_ok() { denials.into_warnings()? } else { Vec::new() };
        if !is_live {
            for warning in warnings.iter().filter(|warning| !shown_warnings.contains(*warning)) {
                output::note(warning);
            }
        }

        let fingerprint = Fingerprint::of(&queues);
        if shown.is_none() && !is_live && fingerprint.is_empty() {
            note_empty(coordinator, arguments);
        }

        let needs_output = is_live || shown.as_ref() != Some(&fingerprint);
        match queues {
            Err(error) if error.status != UNAVAILABLE => return Err(error),
            _ if !needs_output => {}
            Err(error) if is_live => show(error.message)?,
            Err(error) => output::note(&error.message),
            Ok(queues) if arguments.format.json => output::json(&queues.iter().map(Queue::json).collect())?,
            Ok(queues) if is_live => show(table(&queues) + &warnings.join("\n"))?,
            Ok(queues) => show(table(&queues))?,
        }

        if fingerprint == Fingerprint::Unreadable {
            sleep(backoff.next_delay()).await;
        } else {
            backoff = retry_backoff();
            sleep(REFRESH_INTERVAL).await;
        }
        shown = Some(fingerprint);
        shown_warnings = warnings;
    }
}

async fn read_queues(
    admin: &Admin,
    arguments: &Arguments,
    denials: &mut Denials,
) -> Result<Vec<Queue>, CliError> {
    let mut queues = Vec::new();
    for kind in RecipeArg::or_all(arguments.recipe) {
        let listed = admin.queues(kind.recipe(), &arguments.prefix).await;
        for QueueInfo { name, contenders, .. } in
            denials.skip(format!("the {} names", kind.cli_name()), listed)?
        {
            let contenders =
                denials.skip(format!("the {} {}", kind.cli_name(), quoted(&name)), contenders)?;
            queues.push(Queue { kind, name, contenders });
        }
    }

    queues.retain(|queue| !queue.contenders.is_empty());
    Ok(queues)
}

fn table(queues: &[Queue]) -> String {
    let mut rows = vec![["RECIPE", "NAME", "HOLDER", "WAIT+HOLD", "WAITERS"].map(str::to_owned).to_vec()];
    rows.extend(queues.iter().map(Queue::row));
    output::table(&rows)
}

impl Queue {
    fn json(&self) -> serde_json::Value {
        queue_json(self.kind, &self.name, &self.contenders)
    }

    fn row(&self) -> Vec<String> {
        let (holders, waiters): (Vec<_>, Vec<_>) = self.contenders.iter().partition(|entry| entry.holds());

        let (mut holder, age) = match holders.first() {
            Some(ContenderInfo { details: Some(details), .. }) => {
                (format!("{}:{}", details.holder.host, details.holder.pid), format_duration(details.age))
            }
            Some(_) => ("?".to_owned(), "?".to_owned()),
            None => ("-".to_owned(), "-".to_owned()),
        };
        if holders.len() > 1 {
            holder += &format!(" +{}", holders.len() - 1);
        }

        vec![self.kind.cli_name(), self.name.clone(), holder, age, waiters.len().to_string()]
    }
}
