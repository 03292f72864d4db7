//! A pseudo-terminal for typing input and reading output.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcgetpgrp, tcsetwinsize};
use tokio::runtime::Handle;

use crate::fixture::{BINARY, TEST_TIMEOUT};
use crate::job::wait_until;

pub(crate) const CTRL_C: &str = "\x03";
pub(crate) const CTRL_Z: &str = "\x1a";

/// A shell with job control on its own terminal, without echo. Killed on drop.
pub(crate) struct Shell {
    terminal: File,
    shell: Child,
    output: Arc<(Mutex<String>, Condvar)>,
    /// Bytes of `output` already consumed.
    read_offset: usize,
}

impl Shell {
    /// Starts Bash with `leasehold` in the search path and this URL in its environment.
    pub(crate) fn start(url: &str) -> Self {
        let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
        grantpt(&terminal).unwrap();
        unlockpt(&terminal).unwrap();
        tcsetwinsize(&terminal, Winsize { ws_row: 24, ws_col: 100, ws_xpixel: 0, ws_ypixel: 0 }).unwrap();

        let name = ptsname(&terminal, Vec::new()).unwrap();
        let end =
            rustix::fs::open(name, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty()).unwrap();
        let stdio = |end: &OwnedFd| Stdio::from(end.try_clone().unwrap());

        let directory = std::path::Path::new(BINARY).parent().unwrap().display();
        // Tests started in the background ignore terminal signals, and the shell would inherit
        // this.
        let shell = Command::new("env")
            .args(["--default-signal", "setsid", "--ctty"])
            .args(["bash", "--norc", "--noprofile", "--noediting", "-i"])
            .env("LEASEHOLD_URL", url)
            .env("PATH", format!("{directory}:{}", std::env::var("PATH").unwrap_or_default()))
            .env("PS1", "$ ")
            .stdin(stdio(&end))
            .stdout(stdio(&end))
            .stderr(stdio(&end))
            .spawn()
            .expect("setsid (Debian package util-linux) and bash are there");

        let terminal = File::from(terminal);
        let seen = Arc::<(Mutex<String>, Condvar)>::default();
        let mut reader = terminal.try_clone().unwrap();
        let writer = seen.clone();
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            // Reading stops when the last process closes the terminal.
            while let Ok(count @ 1..) = reader.read(&mut bytes) {
                writer.0.lock().unwrap().push_str(&String::from_utf8_lossy(&bytes[..count]));
                writer.1.notify_all();
            }
        });

        let mut shell = Self { terminal, shell, output: seen, read_offset: 0 };
        shell.type_line("stty -echo; echo quiet-$((1+1))");
        shell.expect("quiet-2");
        shell
    }

    pub(crate) fn type_text(&mut self, text: &str) {
        self.terminal.write_all(text.as_bytes()).unwrap();
    }

    pub(crate) fn type_line(&mut self, line: &str) {
        self.type_text(&format!("{line}\n"));
    }

    /// Types Ctrl-C and waits for the prompt, because the terminal may drop earlier input. Returns
    /// the output before the prompt.
    pub(crate) fn interrupt(&mut self) -> String {
        self.type_text(CTRL_C);
        self.expect("$ ")
    }

    /// Waits for `text` in the unconsumed output, and returns the output before it.
    pub(crate) fn expect(&mut self, text: &str) -> String {
        let deadline = Instant::now() + TEST_TIMEOUT;
        let mut seen = self.output.0.lock().unwrap();
        loop {
            if let Some(found) = seen[self.read_offset..].find(text) {
                let before = seen[self.read_offset..self.read_offset + found].to_owned();
                self.read_offset += found + text.len();
                return before;
            }
            let left = deadline.saturating_duration_since(Instant::now());
            assert!(!left.is_zero(), "expected {text:?}, got {:?}", &seen[self.read_offset..]);
            seen = self.output.1.wait_timeout(seen, left.min(Duration::from_secs(1))).unwrap().0;
        }
    }

    /// Waits until `process` reads from the terminal and leasehold sleeps. An earlier Ctrl-Z could
    /// arrive while the process is stopped for lack of the terminal. SIGCONT would then cancel the
    /// Ctrl-Z, as in every shell.
    pub(crate) fn wait_until_reading(&self, process: u32) {
        let watchdog = state(process).unwrap().1;
        let leasehold = state(watchdog).unwrap().1;
        self.wait_until_handed_over(leasehold);
        wait_for("the process reads", || [process, watchdog, leasehold].into_iter().all(is_sleeping));
    }

    /// Waits until `leasehold` has given the terminal to its job, and sleeps.
    pub(crate) fn wait_until_handed_over(&self, leasehold: u32) {
        let owner = || tcgetpgrp(&self.terminal).ok()?.as_raw_pid().try_into().ok();
        let grandparent = || Some(state(state(owner()?)?.1)?.1);
        wait_for("the job has the terminal", || grandparent() == Some(leasehold) && is_sleeping(leasehold));
    }

    /// Returns the last command's status and the output so far.
    pub(crate) fn status(&mut self) -> (i32, String) {
        self.type_line("echo status:$?:");
        let before = self.expect("status:");
        (self.expect(":").parse().unwrap(), before)
    }
}

fn wait_for(what: &str, condition: impl Fn() -> bool) {
    tokio::task::block_in_place(|| Handle::current().block_on(wait_until(what, condition)));
}

pub(crate) fn is_sleeping(process: u32) -> bool {
    matches!(state(process), Some(('S', _)))
}

/// Returns the letter for the state of the process, and its parent's id.
pub(crate) fn state(process: u32) -> Option<(char, u32)> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut fields = fields.split(' ');
    Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
}

impl Drop for Shell {
    fn drop(&mut self) {
        // The shell's children get a hangup when the terminal closes.
        let _ = self.shell.kill();
        let _ = self.shell.wait();
    }
}
