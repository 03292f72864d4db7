//! `leasehold completions`.

use clap::{Args, CommandFactory};
use clap_complete::Shell;

use crate::args::Cli;
use crate::exit::{CliResult, Exit};
use crate::output;

/// Print a shell completion script
///
/// For bash: leasehold completions bash > /etc/bash_completion.d/leasehold
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The shell to generate completions for
    #[arg(value_enum)]
    shell: Shell,
}

pub(crate) fn run(arguments: &Arguments) -> CliResult {
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut Cli::command(), "leasehold", &mut script);
    output::write_bytes(&script)?;
    Ok(Exit::SUCCESS)
}
