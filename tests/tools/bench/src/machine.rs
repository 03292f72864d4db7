//! Facts about the benchmark machine.

use std::fs;
use std::process::Command;

/// Pairs of name and value.
pub(crate) type Facts = Vec<(&'static str, String)>;

/// Describes the hardware, the kernel, the build and the command line.
pub(crate) fn facts() -> Facts {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let processor = field("/proc/cpuinfo", "model name").unwrap_or_else(|| "unknown".into());
    let memory = field("/proc/meminfo", "MemTotal").unwrap_or_else(|| "unknown".into());
    vec![
        ("processor", format!("{processor}, {cores} cores")),
        ("memory", memory),
        ("kernel", first_line("/proc/sys/kernel/osrelease")),
        ("compiler", first_output_line("rustc", &["--version"])),
        ("build", if cfg!(debug_assertions) { "debug" } else { "release" }.into()),
        ("day", first_output_line("date", &["--utc", "+%F"])),
        ("command", format!("`{}`", arguments())),
    ]
}

/// Returns the program's arguments as you would type them.
fn arguments() -> String {
    let quote = |word: String| if word.contains(' ') { format!("\"{word}\"") } else { word };
    std::env::args().skip(1).map(quote).collect::<Vec<_>>().join(" ")
}

/// A monitor of background load during a run.
pub(crate) struct LoadMonitor {
    load: String,
    ticks: CpuTicks,
}

impl LoadMonitor {
    pub(crate) fn begin() -> Self {
        Self { load: load(), ticks: CpuTicks::now() }
    }

    pub(crate) fn end(self) -> Facts {
        vec![
            ("load, before and after", format!("{} and {}", self.load, load())),
            ("taken by the host", self.ticks.taken_until(CpuTicks::now())),
        ]
    }
}

/// Returns the load average of the last minute.
fn load() -> String {
    first_line("/proc/loadavg").split(' ').next().unwrap_or("unknown").to_owned()
}

/// The CPU time requested by this machine so far.
#[derive(Clone, Copy, Default)]
struct CpuTicks {
    used: u64,
    /// Time that the host used for other work.
    stolen: u64,
}

impl CpuTicks {
    fn now() -> Self {
        Self::parse(&first_line("/proc/stat")).unwrap_or_default()
    }

    /// Parses the total line of all CPUs; see proc_stat(5).
    fn parse(line: &str) -> Option<Self> {
        let ticks: Vec<u64> = line.split_whitespace().skip(1).map_while(|ticks| ticks.parse().ok()).collect();
        let [user, nice, system, _idle, _waiting, interrupts, soft_interrupts, stolen, ..] = ticks[..] else {
            return None;
        };
        Some(Self { used: user + nice + system + interrupts + soft_interrupts, stolen })
    }

    fn taken_until(self, end: Self) -> String {
        let used = end.used - self.used;
        let stolen = end.stolen - self.stolen;
        let percent = (stolen * 100).checked_div(used + stolen);
        percent.map_or_else(|| "unknown".to_owned(), |percent| format!("{percent} % of the processors' time"))
    }
}

fn first_output_line(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    text.lines().next().unwrap_or("unknown").to_owned()
}

fn first_line(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default().lines().next().unwrap_or("unknown").to_owned()
}

fn field(path: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let line = text.lines().find(|line| line.starts_with(name))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_time_is_a_share_of_requested_cpu_time() {
        let at = |line| CpuTicks::parse(line).unwrap();
        let before = at("cpu  100 10 50 9000 300 0 40 20 0 0");
        assert_eq!((before.used, before.stolen), (200, 20));
        let after = at("cpu  160 10 70 9999 999 0 40 40 0 0");
        assert_eq!(before.taken_until(after), "20 % of the processors' time");
        assert_eq!(before.taken_until(before), "unknown");
        assert!(CpuTicks::parse("unknown").is_none());
    }
}
