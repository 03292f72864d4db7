//! Stores test records as a directory of tab-separated files.
//!
//! # Implementation
//!
//! Every process appends to its own file with a single `write` per line, so lines from different
//! processes or threads never interleave.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{SystemTime, UNIX_EPOCH};

/// Joins the fields into a line.
pub fn join(fields: &[&str]) -> String {
    let whole: Vec<_> = fields.iter().map(|field| field.replace(['\t', '\n'], " ")).collect();
    whole.join("\t")
}

/// Appends `line` to the current process's file in `dir`.
///
/// # Panics
/// Panics if the write fails, because an incomplete record is useless.
pub fn append(dir: &Path, line: &str) {
    let file = dir.join(file_name());
    let written = fs::create_dir_all(dir)
        .and_then(|()| OpenOptions::new().append(true).create(true).open(&file))
        .and_then(|mut file| file.write_all(format!("{line}\n").as_bytes()));
    if let Err(error) = written {
        panic!("cannot record into {}: {error}", file.display());
    }
}

/// Returns the name of this process's file. Names sort by the time of the first write.
fn file_name() -> &'static str {
    static NAME: OnceLock<String> = OnceLock::new();
    NAME.get_or_init(|| {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        format!("{:020}-{}.tsv", since.as_millis(), std::process::id())
    })
}

/// Parses every line of the record files in `dir`, keeping the order within each file.
///
/// # Errors
/// Fails if a file cannot be read, or if `parse` rejects a line.
pub fn read<T>(dir: &Path, parse: impl Fn(&str) -> Option<T>) -> io::Result<Vec<T>> {
    let mut files: Vec<PathBuf> =
        fs::read_dir(dir)?.map(|file| Ok(file?.path())).collect::<io::Result<_>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "tsv"));
    files.sort();
    let mut parsed = Vec::new();
    for file in files {
        for line in fs::read_to_string(&file)?.lines() {
            let known = parse(line);
            parsed.push(known.ok_or_else(|| io::Error::other(format!("{}: {line:?}", file.display())))?);
        }
    }
    Ok(parsed)
}
