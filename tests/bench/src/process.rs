//! The kernel's statistics of a process.

use std::fs;
use std::time::Duration;

use crate::Failure;

/// The tick rate reported to processes, independent of the kernel's real rate.
const TICKS_PER_SECOND: u64 = 100;

/// Returns the CPU time of all threads of a process. `None` means this process.
pub(crate) fn processor_time(pid: Option<u32>) -> Result<Duration, Failure> {
    let pid = pid.unwrap_or_else(std::process::id);
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let ticks = ticks(&stat).ok_or_else(|| format!("/proc/{pid}/stat says {stat:?}"))?;
    Ok(Duration::from_millis(ticks * 1_000 / TICKS_PER_SECOND))
}

/// Returns the sum of user and kernel ticks.
fn ticks(stat: &str) -> Option<u64> {
    // The name is in parentheses, and may itself contain parentheses.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    Some(fields.next()?.parse::<u64>().ok()? + fields.next()?.parse::<u64>().ok()?)
}

/// Returns the resident memory of a process in kB. `None` means this process.
pub(crate) fn memory(pid: Option<u32>) -> Result<u64, Failure> {
    let pid = pid.unwrap_or_else(std::process::id);
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kilobytes = line.and_then(|size| size.trim().strip_suffix(" kB")?.parse().ok());
    kilobytes.ok_or_else(|| format!("/proc/{pid}/status says {status:?}").into())
}

/// Returns the voluntary context switches of this process's threads.
pub(crate) fn own_wake_ups() -> Result<u64, Failure> {
    let mut sum = 0;
    for task in fs::read_dir("/proc/self/task")? {
        // A thread may have ended since.
        let Ok(status) = fs::read_to_string(task?.path().join("status")) else { continue };
        let line = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        sum += line.and_then(|count| count.trim().parse::<u64>().ok()).unwrap_or(0);
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_parser_accepts_any_process_name() {
        let stat = "42 (a) b) S 1 2 3 4 5 6 7 8 9 10 500 70 0 0 20 0 1";
        assert_eq!(ticks(stat), Some(570));
        assert_eq!(ticks("nothing"), None);
    }

    #[test]
    fn memory_is_counted() {
        let before = memory(None).unwrap();
        let much = vec![1_u8; 64 << 20];
        assert!(memory(None).unwrap() > before + 32_000, "{}", much.len());
    }

    #[test]
    fn busy_process_uses_processor_time() {
        let before = processor_time(None).unwrap();
        let began = std::time::Instant::now();
        while processor_time(None).unwrap() == before {
            assert!(began.elapsed() < Duration::from_secs(20), "no time is counted");
        }
    }
}
