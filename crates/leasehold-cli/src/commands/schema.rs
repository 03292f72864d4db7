//! `leasehold schema`.

use clap::Args;
use leasehold::postgres::schema;

use crate::exit::{CliError, CliResult, Exit};
use crate::output;

/// Print the SQL that sets up a PostgreSQL database
///
/// The SQL creates any missing parts of the leasehold schema, which consists of the lock tables and
/// the fence that rejects stale tokens. Existing parts are left unchanged. Add the SQL to a
/// migration, or run the following as the database owner:
///
/// leasehold schema --grant app | psql -v ON_ERROR_STOP=1 DATABASE
///
/// You do not need a URL or a server to print the SQL.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Create only the fence, for use with locks on another service
    #[arg(long)]
    fence_only: bool,
    /// Also grant the required permissions to this role. Can be repeated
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

    output::write_bytes(sql.as_bytes())?;
    Ok(Exit::SUCCESS)
}
