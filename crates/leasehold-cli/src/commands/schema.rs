//! `leasehold schema`.

use clap::Args;
use leasehold::postgres::schema;

use crate::exit::{CliError, CliResult, Exit};
use crate::output;

/// Print the SQL that sets up a PostgreSQL database
///
/// The SQL creates the missing parts of the schema leasehold: the tables of the locks, and the
/// fence that rejects stale tokens. Existing parts stay unchanged. Add the SQL to a migration, or
/// run as the database's owner:
///
/// leasehold schema --grant app | psql -v ON_ERROR_STOP=1 DATABASE
///
/// This command needs no URL and no server.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Only the fence, for locks on a different service
    #[arg(long)]
    fence_only: bool,
    /// Also grant the needed rights to this role; can be repeated
    #[arg(long, value_name = "ROLE")]
    grant: Vec<String>,
}

pub(crate) fn run(arguments: &Arguments) -> CliResult {
    let mut sql = if arguments.fence_only { schema::fence_creation_sql() } else { schema::creation_sql() };
    for role in &arguments.grant {
        let grant =
            if arguments.fence_only { schema::fence_grant_sql(role) } else { schema::grant_sql(role) };
        sql += &grant.map_err(|error| CliError::usage(format!("--grant: {error}")))?;
    }

    output::write(&sql)?;
    Ok(Exit::SUCCESS)
}
