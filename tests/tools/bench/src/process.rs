//! The kernel's statistics of a process.

use std::collections::HashMap;
use std::fs;
use std::time::Duration;

use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;

use crate::Failure;

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Usage {
    pub(crate) time: Duration,
    pub(crate) wake_ups: u64,
}

/// The usage of each process of a server.
pub(crate) struct ServerUsage(HashMap<u32, Usage>);

impl ServerUsage {
    pub(crate) fn read(pid: u32) -> Result<Self, Failure> {
        let usage =
            |pid| Ok::<_, Failure>((pid, Usage { time: processor_time(pid)?, wake_ups: wake_ups(pid)? }));
        // A child may end after it was listed.
        let of_children = children(pid)?.into_iter().filter_map(|child| usage(child).ok());
        Ok(Self(of_children.chain([usage(pid)?]).collect()))
    }

    /// Returns the total usage since `before`, without processes that have ended.
    pub(crate) fn since(&self, before: &Self) -> Usage {
        let mut total = Usage::default();
        for (pid, now) in &self.0 {
            let start = before.0.get(pid).copied().unwrap_or_default();
            total.time += now.time.saturating_sub(start.time);
            total.wake_ups += now.wake_ups.saturating_sub(start.wake_ups);
        }
        total
    }
}

/// Returns the CPU time of all threads of a process, to the nanosecond.
pub(crate) fn processor_time(pid: u32) -> Result<Duration, Failure> {
    Ok(clock_gettime(clock_getcpuclockid(Pid::from_raw(pid.try_into()?))?)?.into())
}

/// Returns the voluntary context switches of this process's threads.
pub(crate) fn own_wake_ups() -> Result<u64, Failure> {
    wake_ups(std::process::id())
}

/// Returns the resident memory of a server's processes in kB. Counts shared pages once.
pub(crate) fn server_memory(pid: u32) -> Result<u64, Failure> {
    let memory = |pid| read_number(&format!("/proc/{pid}/smaps_rollup"), "Pss:");
    let own = memory(pid).ok_or_else(|| format!("cannot read the memory of process {pid}"))?;
    Ok(own + children(pid)?.into_iter().filter_map(memory).sum::<u64>())
}

/// Returns the bytes that all processes have sent over the loopback device, with TCP's headers.
pub(crate) fn loopback_bytes() -> Result<u64, Failure> {
    Ok(fs::read_to_string("/sys/class/net/lo/statistics/tx_bytes")?.trim().parse()?)
}

/// Returns the children of a process. PostgreSQL starts a child for each connection.
fn children(pid: u32) -> Result<Vec<u32>, Failure> {
    let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
    Ok(children.split_whitespace().map(str::parse).collect::<Result<_, _>>()?)
}

fn wake_ups(pid: u32) -> Result<u64, Failure> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    // A thread may end after it was listed.
    let counts = tasks.filter_map(|task| {
        read_number(&format!("{}/status", task.path().display()), "voluntary_ctxt_switches:")
    });
    Ok(counts.sum())
}

/// Reads the number after `label` in a file of `/proc`.
fn read_number(path: &str, label: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio, id};

    use super::*;

    #[test]
    fn memory_is_counted() {
        let before = server_memory(id()).unwrap();
        let much = std::hint::black_box(vec![1_u8; 64 << 20]);
        assert!(server_memory(id()).unwrap() > before + 32_000, "{}", much.len());
    }

    #[test]
    fn usage_includes_running_children() {
        // The shell starts a child, which ends when the shell's input is closed.
        let mut shell = Command::new("sh");
        shell.args(["-c", "exec 3<&0; cat <&3 & echo $!; wait"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = shell.spawn().unwrap();
        let child = BufReader::new(shell.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let usage = ServerUsage::read(shell.id()).unwrap();
        shell.wait().unwrap();
        assert!(usage.0[&shell.id()].time > Duration::ZERO);
        assert!(usage.0.contains_key(&child.parse().unwrap()));
    }

    #[test]
    fn an_ended_process_does_not_reduce_the_usage() {
        let of = |seconds| Usage { time: Duration::from_secs(seconds), wake_ups: seconds };
        let before = ServerUsage([(1, of(10)), (2, of(50))].into());
        assert_eq!(ServerUsage([(1, of(13)), (3, of(4))].into()).since(&before), of(7));
    }
}
