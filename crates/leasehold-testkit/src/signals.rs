//! Signals to processes that this process owns.

use std::str::FromStr;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use rustix::process::{Pid, Signal, kill_process};

/// The time allowed for the kernel to stop all threads of a busy process.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn send(number: u32, signal: Signal) -> io::Result<()> {
    let pid = i32::try_from(number).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::InvalidInput)?;
    Ok(kill_process(pid, signal)?)
}

/// Sends SIGSTOP and waits until the process has stopped, because the signal is asynchronous.
pub(crate) fn stop(number: u32) -> io::Result<()> {
    send(number, Signal::STOP)?;
    let deadline = Instant::now() + STOP_TIMEOUT;
    while !matches!(state(number), Some('T' | 't' | 'Z' | 'X') | None) {
        if Instant::now() > deadline {
            return Err(io::Error::new(io::ErrorKind::TimedOut, format!("process {number} does not stop")));
        }
        thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

/// Returns `true` if the process is running or stopped, `false` if it is a zombie or is missing.
pub fn is_running(number: u32) -> bool {
    !matches!(state(number), None | Some('Z' | 'X'))
}

/// Returns the ids of a process's children.
pub(crate) fn children(parent: u32) -> io::Result<Vec<u32>> {
    let all = fs::read_dir("/proc")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    Ok(all.filter(|number| stat_field(*number, 1) == Some(parent)).collect())
}

fn state(number: u32) -> Option<char> {
    stat_field(number, 0)
}

/// Returns a field of `/proc/<pid>/stat`, counted from the end of the name. The name is in
/// parentheses and may itself contain parentheses.
fn stat_field<T: FromStr>(number: u32, index: usize) -> Option<T> {
    let stat = fs::read_to_string(format!("/proc/{number}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.split(' ').nth(index)?.parse().ok()
}
