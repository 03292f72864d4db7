use std::ffi::OsString;
use std::net::Ipv4Addr;

use super::options::ServerOptions;
use super::watchdog::CommandLine;

/// Returns the address on which a cluster member listens.
pub(super) fn host(options: &ServerOptions, member: usize) -> Ipv4Addr {
    options.network.as_ref().map_or(Ipv4Addr::LOCALHOST, |network| network.address(member))
}

/// Wraps the command line to run in the member's network namespace, if a network is configured.
pub(super) fn in_namespace(options: &ServerOptions, member: usize, line: CommandLine) -> CommandLine {
    let Some(network) = &options.network else { return line };
    let mut words = network.command_prefix(member);
    words.push(line.program.into_os_string());
    words.extend(line.args);
    let program = words.remove(0).into();
    CommandLine { program, args: words, network: Some(network.clone()), ..line }
}

/// Returns the environment for a server that reads the time through libc.
pub(super) fn env(options: &ServerOptions) -> Vec<(OsString, OsString)> {
    let clock = options.wall_clock.iter().flat_map(|clock| clock.env());
    options.env.iter().cloned().chain(clock).collect()
}
