//! The kernel's statistics of a process.

use std::collections::HashMap;
use std::fs;
use std::time::Duration;

use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;

use crate::Failure;

/// The CPU time of each process of the servers.
pub(crate) struct ServerUsage(HashMap<u32, Duration>);

impl ServerUsage {
    pub(crate) fn read(servers: &[u32]) -> Result<Self, Failure> {
        // A child may exit after being listed.
        let times =
            with_children(servers)?.into_iter().filter_map(|pid| Some((pid, processor_time(pid).ok()?)));
        Ok(Self(times.collect()))
    }

    /// Returns the total time since `before`, excluding processes that have exited.
    pub(crate) fn since(&self, before: &Self) -> Duration {
        self.0
            .iter()
            .map(|(pid, now)| now.saturating_sub(before.0.get(pid).copied().unwrap_or_default()))
            .sum()
    }
}

/// Returns the CPU time of all threads of a process, to the nanosecond.
pub(crate) fn processor_time(pid: u32) -> Result<Duration, Failure> {
    Ok(clock_gettime(clock_getcpuclockid(Pid::from_raw(pid.try_into()?))?)?.into())
}

/// Returns the resident memory of the servers' processes in kB. Counts shared pages once.
pub(crate) fn server_memory(servers: &[u32]) -> Result<u64, Failure> {
    let memory = |pid| {
        let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
        text.lines()
            .find_map(|line| line.strip_prefix("Pss:"))?
            .split_whitespace()
            .next()?
            .parse::<u64>()
            .ok()
    };
    Ok(with_children(servers)?.into_iter().filter_map(memory).sum())
}

/// Returns the bytes that all processes have sent over the loopback device, with TCP's headers.
pub(crate) fn loopback_bytes() -> Result<u64, Failure> {
    Ok(fs::read_to_string("/sys/class/net/lo/statistics/tx_bytes")?.trim().parse()?)
}

/// Returns the processes and their children. PostgreSQL starts a child for each connection.
fn with_children(parents: &[u32]) -> Result<Vec<u32>, Failure> {
    let mut all = parents.to_vec();
    for pid in parents {
        for child in fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?.split_whitespace() {
            all.push(child.parse()?);
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio, id};

    use super::*;

    #[test]
    fn reported_memory_grows_after_an_allocation() {
        let before = server_memory(&[id()]).unwrap();
        let much = std::hint::black_box(vec![1_u8; 64 << 20]);
        assert!(server_memory(&[id()]).unwrap() > before + 32_000, "{}", much.len());
    }

    #[test]
    fn usage_includes_running_children() {
        // The shell starts a child, which exits when the shell's input is closed.
        let mut shell = Command::new("sh");
        shell.args(["-c", "exec 3<&0; cat <&3 & echo $!; wait"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = shell.spawn().unwrap();
        let child = BufReader::new(shell.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let usage = ServerUsage::read(&[shell.id()]).unwrap();
        shell.wait().unwrap();
        assert!(usage.0[&shell.id()] > Duration::ZERO);
        assert!(usage.0.contains_key(&child.parse().unwrap()));
    }

    #[test]
    fn exited_process_does_not_reduce_cpu_usage() {
        let of = Duration::from_secs;
        let before = ServerUsage([(1, of(10)), (2, of(50))].into());
        assert_eq!(ServerUsage([(1, of(13)), (3, of(4))].into()).since(&before), of(7));
    }
}
