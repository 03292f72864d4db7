//! The event log of Redis: the append-only file, with every write of a script and every expiry.
//!
//! # Implementation
//!
//! 1. The commands between `MULTI` and `EXEC` form a transaction. An incomplete transaction waits
//!    for the next read, because a server restart may truncate it.
//! 2. A session ends when its key is deleted. Its entries then hold nothing, and the next script to
//!    find them removes them.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::sleep;

use super::{EventLog, ObservedEntry};

/// The delay between reads of the file.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Bytes per read.
const CHUNK: usize = 1 << 20;

/// Starts reading the file under the server's data directory.
pub(crate) fn start(data: PathBuf, event_log: &EventLog) {
    let mut reader = Reader { event_log: event_log.clone(), offset: 0, queues: HashMap::new() };
    event_log.reader(tokio::spawn(async move {
        loop {
            if let Some(file) = log(&data) {
                // Retry a failed read later. The checker detects events that stay missing.
                let _ = reader.read_more(&file);
            }
            sleep(POLL_INTERVAL).await;
        }
    }));
}

/// Returns the incremental append-only file, which is unique while rewrites are disabled.
fn log(data: &Path) -> Option<PathBuf> {
    let files = fs::read_dir(data.join("appendonlydir")).ok()?.flatten().map(|file| file.path());
    files.into_iter().find(|path| path.to_string_lossy().ends_with(".incr.aof"))
}

type Command = Vec<Vec<u8>>;

struct Reader {
    event_log: EventLog,
    offset: u64,
    /// The queue of each existing entry, by hash and attempt.
    queues: HashMap<(String, String), String>,
}

impl Reader {
    fn read_more(&mut self, file: &Path) -> io::Result<()> {
        let file = File::open(file)?;
        let mut bytes = vec![0; CHUNK];
        loop {
            let count = file.read_at(&mut bytes, self.offset)?;
            let mut rest = &bytes[..count];
            while let Some((commands, after)) = transaction(rest) {
                for command in &commands {
                    self.apply_command(command);
                }
                rest = after;
            }
            let read = count - rest.len();
            self.offset += read as u64;
            if read == 0 {
                return Ok(());
            }
        }
    }

    fn apply_command(&mut self, command: &Command) {
        // Only the values of entries can be binary.
        let words: Vec<&str> =
            command.iter().map(|word| std::str::from_utf8(word).unwrap_or_default()).collect();
        let start = format!("{{{}}}:", self.event_log.namespace());

        match words[..] {
            [name, key, attempt, header, ..]
                if is_command(name, "HSET") && key.starts_with(&start) && key.ends_with(":entries") =>
            {
                self.stored(key, attempt, header);
            }
            [name, key, ref attempts @ ..]
                if is_command(name, "HDEL") && key.starts_with(&start) && key.ends_with(":entries") =>
            {
                for attempt in attempts {
                    if let Some(lock) = self.queues.remove(&(key.to_owned(), (*attempt).to_owned())) {
                        self.event_log.removed(&lock, attempt);
                    }
                }
            }
            [name, ref keys @ ..] if is_command(name, "DEL") || is_command(name, "UNLINK") => {
                for key in keys.iter().filter(|key| key.starts_with(&start)) {
                    if let Some((_, session)) = key.split_once(":session:")
                        && !self.event_log.has_session_ended(session)
                    {
                        self.event_log.session_ended(session, false);
                    }
                }
            }
            _ => {}
        }
    }

    /// Records a write of an entry's header: `<order> <version> <session> <mode> <queue>`.
    fn stored(&mut self, key: &str, attempt: &str, header: &str) {
        let parts: Vec<&str> = header.split(' ').collect();
        let [order, version, session, mode, queue] = parts[..] else { return };
        let (Ok(order), Ok(version), Ok(mode)) = (order.parse::<u64>(), version.parse::<u64>(), mode.parse())
        else {
            return;
        };

        let lock = format!("{}/{queue}", self.event_log.namespace());
        if order != version {
            return self.event_log.changed(&lock, attempt, mode);
        }

        let entry = attempt.to_owned();
        let session = session.to_owned();
        self.queues.insert((key.to_owned(), entry.clone()), lock.clone());
        self.event_log.created(ObservedEntry {
            lock,
            entry,
            key: key.to_owned(),
            session,
            order,
            position: order,
            mode,
        });
    }
}

fn is_command(word: &str, name: &str) -> bool {
    word.eq_ignore_ascii_case(name)
}

/// Splits off the first command, or all from `MULTI` to `EXEC`. Returns `None` if incomplete.
fn transaction(bytes: &[u8]) -> Option<(Vec<Command>, &[u8])> {
    let (first, mut rest) = command(bytes)?;
    let names =
        |command: &Command, name: &[u8]| command.first().is_some_and(|word| word.eq_ignore_ascii_case(name));
    if !names(&first, b"MULTI") {
        return Some((vec![first], rest));
    }
    let mut commands = Vec::new();
    loop {
        let (next, after) = command(rest)?;
        rest = after;
        if names(&next, b"EXEC") {
            return Some((commands, rest));
        }
        commands.push(next);
    }
}

/// Splits off a command. An annotation (`#`) counts as an empty command.
fn command(bytes: &[u8]) -> Option<(Command, &[u8])> {
    let (head, mut rest) = line(bytes)?;
    if head.starts_with('#') {
        return Some((Vec::new(), rest));
    }
    let count: usize = head.strip_prefix('*')?.parse().ok()?;
    let mut words = Vec::with_capacity(count);
    for _ in 0..count {
        let (length, after) = line(rest)?;
        let length: usize = length.strip_prefix('$')?.parse().ok()?;
        let (word, after) = after.split_at_checked(length)?;
        words.push(word.to_vec());
        rest = after.strip_prefix(b"\r\n")?;
    }
    Some((words, rest))
}

fn line(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let end = bytes.windows(2).position(|two| two == b"\r\n")?;
    Some((std::str::from_utf8(&bytes[..end]).ok()?, &bytes[end + 2..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_is_parsed_only_when_complete() {
        let text = b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n#TS:1\r\n*1\r\n$5\r\nMULTI\r\n*2\r\n$3\r\nDEL\r\n$1\r\na\r\n*1\r\n$4\r\nEXEC\r\n";
        let (commands, rest) = transaction(text).unwrap();
        assert_eq!(commands, [[b"SELECT".to_vec(), b"0".to_vec()]]);
        let (commands, rest) = transaction(rest).unwrap();
        assert_eq!(commands, [Command::new()]);
        let (commands, end) = transaction(rest).unwrap();
        assert_eq!((commands, end), (vec![vec![b"DEL".to_vec(), b"a".to_vec()]], &b""[..]));
        for cut in 0..rest.len() {
            assert_eq!(transaction(&rest[..cut]), None, "{cut}");
        }
    }
}
