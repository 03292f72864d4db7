//! Fuzzes the decoders of the core, etcd, ZooKeeper and Redis crates. See the README.

#![cfg_attr(fuzzing, no_main)]

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    leasehold_core::properties::check(bytes);
    leasehold_etcd::properties::check(bytes);
    leasehold_redis::properties::check(bytes);
    leasehold_zookeeper::properties::check(bytes);
});

#[cfg(not(fuzzing))]
fn main() {
    eprintln!("run this program with `ci/nightly.sh fuzzing`, which builds it for fuzzing");
    std::process::exit(2);
}
