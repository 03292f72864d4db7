//! Where the samples are: in `samples/<release>/<service>`.

use std::path::{Path, PathBuf};

/// The first release whose data must open in all later ones.
const FIRST_RELEASE: &str = "0.4.0";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("samples")
}

/// Returns the directories of a service's samples.
///
/// # Panics
/// If the first release's sample is missing.
pub fn sample_dirs(service: &str) -> Vec<PathBuf> {
    let releases = root().read_dir().unwrap().map(|release| release.unwrap().path());
    let mut dirs: Vec<_> = releases.map(|release| release.join(service)).filter(|dir| dir.is_dir()).collect();
    dirs.sort();

    let first = root().join(FIRST_RELEASE).join(service);
    assert!(dirs.contains(&first), "{} is missing", first.display());
    dirs
}

/// Returns the directory for a sample that is written by this build.
pub fn new_sample_dir(service: &str) -> PathBuf {
    root().join(env!("CARGO_PKG_VERSION")).join(service)
}
