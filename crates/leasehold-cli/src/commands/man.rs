//! `leasehold man`, which generates a single page for all subcommands from the help text.

use std::io;

use clap::{Command, CommandFactory};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

use crate::args::Cli;
use crate::exit::{CliError, CliResult, EXIT_STATUS_HELP, Exit};
use crate::output;

const ENVIRONMENT: &str = "\
LEASEHOLD_URL         the service to use if --url is not given
LEASEHOLD_NAME        set for the command: the name of the lock
LEASEHOLD_TOKEN       set for the command: the fencing token
LEASEHOLD_JOB         set for the command: ids used by leasehold why
LEASEHOLD_OCCURRENCE  set by once: the occurrence
LEASEHOLD_DUE         set by cron: the due time
LEASEHOLD_ATTEMPT     set by cron: the attempt number, starting at 1";

const EXAMPLES: &str = "\
export LEASEHOLD_URL=etcd://127.0.0.1:2379/prod
leasehold run nightly --wait 30s -- ./backup.sh
leasehold cron report --schedule '30 2 * * *' --zone UTC -- ./report.sh
leasehold schedule ls
leasehold once etl --occurrence \"$(date +%F)\" --retention 90d -- ./etl.sh
leasehold history etl --within 26h
leasehold forget etl --occurrence 2026-01-31
leasehold run table --shared -- ./report.sh
leasehold run exports --permits 1/3 --max-hold 1h -- ./export.sh
leasehold elect boss --value \"$HOSTNAME\" -- ./serve.sh
leasehold who nightly
leasehold why nightly
leasehold run --path /app/lock --layout etcd-v3 -- ./beside-etcdctl.sh
leasehold doctor";

pub(crate) fn run() -> CliResult {
    let page = page().map_err(|error| CliError::os("cannot write the manual page", error))?;
    output::write_bytes(&page)?;
    Ok(Exit::SUCCESS)
}

fn page() -> io::Result<Vec<u8>> {
    let mut command = Cli::command();
    command.build();

    let mut page = Vec::new();
    let man = Man::new(command.clone());
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;

    for subcommand in command.get_subcommands() {
        if !subcommand.is_hide_set() && subcommand.get_name() != "help" {
            subcommand_section(&mut page, subcommand)?;
        }
    }

    for (title, text) in [("EXIT STATUS", statuses()), ("ENVIRONMENT", ENVIRONMENT), ("EXAMPLES", EXAMPLES)] {
        section(&mut page, title, text)?;
    }
    man.render_version_section(&mut page)?;
    Ok(page)
}

/// Writes the section of a subcommand.
fn subcommand_section(page: &mut Vec<u8>, subcommand: &Command) -> io::Result<()> {
    let name = subcommand.get_name();
    let title = format!("LEASEHOLD {}", name.to_uppercase());
    let mut heading = Roff::new();
    heading.control("SH", [title.as_str()]);
    heading.to_writer(page)?;

    let man = Man::new(subcommand.clone().bin_name(format!("leasehold {name}")));
    let mut sections = Vec::new();
    man.render_synopsis_section(&mut sections)?;
    man.render_description_section(&mut sections)?;
    man.render_options_section(&mut sections)?;

    // Turn the sections into subsections of the subcommand.
    let sections = String::from_utf8_lossy(&sections).replace(".SH ", ".SS ");
    page.extend_from_slice(sections.as_bytes());
    Ok(())
}

/// Returns the exit status help without its heading.
fn statuses() -> &'static str {
    EXIT_STATUS_HELP.split_once('\n').map_or(EXIT_STATUS_HELP, |(_, lines)| lines)
}

/// Writes a section of preformatted lines.
fn section(page: &mut Vec<u8>, title: &str, lines: &str) -> io::Result<()> {
    let mut roff = Roff::new();
    roff.control("SH", [title]).control("nf", []);
    for line in lines.lines() {
        roff.text([roman(line)]);
    }
    roff.control("fi", []);
    roff.to_writer(page)
}
