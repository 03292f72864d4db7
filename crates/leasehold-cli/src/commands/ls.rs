//! `leasehold ls`.

use clap::Args;
use serde_json::json;

use crate::connection::{ConnectionArgs, close_session};
use crate::contender::RecipeArg;
use crate::exit::{CliError, CliResult, Exit};
use crate::output::{self, Format};

/// List the names that have a holder or a waiter
///
/// Lists only the URL's namespace. Other programs' locks (--path and --layout) cannot be listed,
/// because nothing marks them as locks.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Only names that begin with this text
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Only names of this recipe
    #[arg(long, value_enum, value_name = "RECIPE")]
    recipe: Option<RecipeArg>,
    /// Always refused: other programs' locks cannot be listed
    #[arg(long, hide = true, value_name = "LAYOUT")]
    layout: Option<String>,
    #[command(flatten)]
    format: Format,
}

pub(crate) async fn run(connection: &ConnectionArgs, arguments: &Arguments) -> CliResult {
    if let Some(layout) = &arguments.layout {
        return Err(CliError::usage(format!(
            "the locks of {layout:?} cannot be listed, as nothing marks them; query a single lock: leasehold who --path \
             PATH --layout {layout}"
        )));
    }
    let coordinator = connection.connect(None, None).await?;
    let admin = coordinator.admin();
    let mut rows = vec![["RECIPE", "NAME"].map(str::to_owned).to_vec()];
    for kind in RecipeArg::or_all(arguments.recipe) {
        for name in admin.names(kind.recipe(), &arguments.prefix).await? {
            if arguments.format.json {
                output::json(&json!({ "recipe": kind.cli_name(), "name": name }))?;
            } else {
                rows.push(vec![kind.cli_name(), name.escape_debug().to_string()]);
            }
        }
    }
    if rows.len() > 1 {
        output::write(&output::table(&rows))?;
    }
    close_session(&coordinator).await;
    Ok(Exit::SUCCESS)
}
