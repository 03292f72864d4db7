//! Output formats for contenders.

use clap::ValueEnum;
use leasehold::admin::{ClaimsInfo, ContenderInfo, Recipe};
use leasehold::backend::Mode;
use leasehold::config::HolderInfo;
use serde_json::{Value, json};

use crate::output::{escape_bytes, format_duration, format_timestamp};

/// A recipe's name on the command line and in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RecipeArg {
    Mutex,
    RwLock,
    Semaphore,
    Election,
    Group,
    Partition,
    DoubleBarrier,
    Once,
    Schedule,
}

impl RecipeArg {
    pub(crate) fn recipe(self) -> Recipe {
        match self {
            RecipeArg::Mutex => Recipe::Mutex,
            RecipeArg::RwLock => Recipe::RwLock,
            RecipeArg::Semaphore => Recipe::Semaphore,
            RecipeArg::Election => Recipe::Election,
            RecipeArg::Group => Recipe::Group,
            RecipeArg::Partition => Recipe::Partition,
            RecipeArg::DoubleBarrier => Recipe::DoubleBarrier,
            RecipeArg::Once => Recipe::Once,
            RecipeArg::Schedule => Recipe::Schedule,
        }
    }

    /// Returns the chosen recipe, or all recipes.
    pub(crate) fn or_all(chosen: Option<RecipeArg>) -> Vec<RecipeArg> {
        match chosen {
            Some(kind) => vec![kind],
            None => RecipeArg::value_variants().to_vec(),
        }
    }

    pub(crate) fn name_of(recipe: Recipe) -> String {
        let kind = RecipeArg::value_variants().iter().find(|kind| kind.recipe() == recipe);
        match kind {
            Some(kind) => kind.cli_name(),
            None => recipe.to_string(),
        }
    }

    pub(crate) fn cli_name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

/// Returns a contender's host, process id and purpose.
pub(crate) fn describe(contender: &ContenderInfo) -> String {
    let Some(details) = &contender.details else { return "another program".to_owned() };

    let HolderInfo { host, pid, purpose, .. } = &details.holder;
    let purpose = if purpose.is_empty() { String::new() } else { format!(" ({purpose})") };
    format!("{host} pid {pid}{purpose}")
}

/// The columns that a table only has if they are needed.
#[derive(Clone, Copy)]
struct OptionalColumns {
    claims: bool,
    entries: bool,
    values: bool,
}

/// Returns the column headers for [`row`].
fn column_headers(columns: OptionalColumns) -> Vec<String> {
    let mut headers = vec!["#", "STANDING"];
    if columns.claims {
        headers.extend(["STATE", "CLAIMS"]);
    }
    headers.extend(["HOST", "PID", "WAIT+HOLD", "MODE", "TOKEN"]);
    if columns.entries {
        headers.push("ENTRY");
    }
    if columns.values {
        headers.push("VALUE");
    }
    headers.push("PURPOSE");
    headers.into_iter().map(str::to_owned).collect()
}

/// Returns a contender's table row. `position` starts at 1.
fn row(position: usize, contender: &ContenderInfo, columns: OptionalColumns) -> Vec<String> {
    let mut row = vec![position.to_string(), contender.state.to_string()];
    if columns.claims {
        row.extend(claims_cells(contender));
    }

    match &contender.details {
        Some(details) => row.extend([
            details.holder.host.clone(),
            details.holder.pid.to_string(),
            format_duration(details.age),
        ]),
        None => row.extend(["?".to_owned(), "?".to_owned(), "?".to_owned()]),
    }

    row.extend([mode(contender.mode), contender.fencing_token.to_string()]);
    if columns.entries {
        row.push(contender.entry.to_string());
    }
    if columns.values {
        row.push(value_cell(contender));
    }
    row.push(purpose_cell(contender));
    row
}

/// Returns the value that a member or candidate has published.
fn value(contender: &ContenderInfo) -> &[u8] {
    contender.details.as_ref().map_or(&[], |details| &details.value)
}

/// Returns the start of a contender's value. `--json` has all of it.
fn value_cell(contender: &ContenderInfo) -> String {
    const MAX_BYTES: usize = 60;

    match value(contender) {
        [] => "-".to_owned(),
        value if value.len() > MAX_BYTES => escape_bytes(&value[..MAX_BYTES]) + "…",
        value => escape_bytes(value),
    }
}

/// Returns a contender's purpose, and who has asked for its lock or has taken it.
fn purpose_cell(contender: &ContenderInfo) -> String {
    let Some(details) = &contender.details else { return "(written by another program)".to_owned() };

    let mut text = details.holder.purpose.clone();
    if let Some(requester) = &details.asked_to_release {
        text += &format!(" (asked to release by {requester})");
    }
    if let Some(requester) = &details.released_by_force {
        text += &format!(" (broken by {requester})");
    }
    text
}

pub(crate) fn claims(contender: &ContenderInfo) -> Option<ClaimsInfo> {
    contender.details.as_ref()?.claims
}

/// Returns a partition member's state and claim count.
fn claims_cells(contender: &ContenderInfo) -> [String; 2] {
    let Some(claims) = claims(contender) else { return ["-", "-"].map(str::to_owned) };

    let suffix = if claims.is_new { ",new" } else { "" };
    [format!("{}{suffix}", claims.state), claims.count.to_string()]
}

fn mode(mode: Mode) -> String {
    match mode {
        Mode::Exclusive => "exclusive".to_owned(),
        Mode::Shared => "shared".to_owned(),
        Mode::Permits { count, limit, .. } => format!("{count}/{limit}"),
    }
}

pub(crate) fn contender_json(position: Option<usize>, contender: &ContenderInfo) -> Value {
    let mut document = json!({
        "entry": contender.entry.to_string(),
        "holds": contender.holds(),
        "mode": mode(contender.mode),
        "token": contender.fencing_token.to_string(),
    });

    if let Some(position) = position {
        document["place"] = position.into();
    }

    if let Some(details) = &contender.details {
        document["host"] = json!(details.holder.host);
        document["pid"] = json!(details.holder.pid);
        document["purpose"] = json!(details.holder.purpose);
        document["since"] = json!(format_timestamp(details.since));
        document["queued_seconds"] = json!(details.age.as_secs_f64());
        document["value"] = json!(String::from_utf8_lossy(&details.value));
        document["asked_to_release_by"] = json!(details.asked_to_release);
        document["released_by_force_by"] = json!(details.released_by_force);
    }

    if let Some(claims) = claims(contender) {
        let state = claims.state.to_string();
        document["claims"] = json!({ "state": state, "new": claims.is_new, "count": claims.count });
    }
    document
}

pub(crate) fn queue_json(kind: RecipeArg, name: &str, contenders: &[ContenderInfo]) -> Value {
    let queue = contenders.iter().enumerate();
    let queue: Vec<_> = queue.map(|(index, contender)| contender_json(Some(index + 1), contender)).collect();
    json!({ "recipe": kind.cli_name(), "name": name, "queue": queue })
}

pub(crate) fn table(contenders: &[ContenderInfo]) -> String {
    table_with(contenders, true)
}

/// Like [`table`], but without the entries' IDs, for a screen that cuts off long lines.
pub(crate) fn narrow_table(contenders: &[ContenderInfo]) -> String {
    table_with(contenders, false)
}

fn table_with(contenders: &[ContenderInfo], entries: bool) -> String {
    let columns = OptionalColumns {
        claims: contenders.iter().any(|contender| claims(contender).is_some()),
        entries,
        values: contenders.iter().any(|contender| !value(contender).is_empty()),
    };

    let mut rows = vec![column_headers(columns)];
    for (index, contender) in contenders.iter().enumerate() {
        rows.push(row(index + 1, contender, columns));
    }
    crate::output::table(&rows)
}
