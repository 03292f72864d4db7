//! Writes a service's sample with this build of leasehold, unless the sample already exists.
//!
//! ```sh
//! cargo run -p leasehold-stored-data --example write_sample -- etcd
//! ```

mod records;
mod services;

use std::fs;
use std::process::ExitCode;

use leasehold_stored_data::new_sample_dir;

const USAGE: &str = "usage: write_sample etcd|kubernetes|postgres|redis|sqlite|zookeeper";

#[tokio::main]
async fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [service] = &arguments[..] else { return fail(USAGE) };

    let dir = new_sample_dir(service);
    if dir.exists() {
        return fail(&format!(
            "{} already exists, and is never regenerated; a new format needs a new version of leasehold",
            dir.display()
        ));
    }

    let file = match service.as_str() {
        "etcd" => services::etcd().await,
        "kubernetes" => services::kubernetes().await,
        "postgres" => services::postgres().await,
        "redis" => services::redis().await,
        "sqlite" => services::sqlite().await,
        "zookeeper" => services::zookeeper().await,
        _ => return fail(USAGE),
    };

    let path = dir.join(file.name);
    fs::create_dir_all(&dir).unwrap();
    fs::write(&path, &file.bytes).unwrap();
    println!("wrote {} ({} bytes)", path.display(), file.bytes.len());
    ExitCode::SUCCESS
}

fn fail(message: &str) -> ExitCode {
    eprintln!("{message}");
    ExitCode::FAILURE
}
