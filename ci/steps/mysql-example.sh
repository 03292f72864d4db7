#!/usr/bin/env bash
# Lints the example backend for MariaDB and runs its tests, which include the demo and the
# conformance suite. The tests start their own servers.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")/mysql-example
export CARGO_TARGET_DIR=$target

# The example isn't a supported backend, so keep it out of the record that `tables` checks.
export LEASEHOLD_RECORD=$target/conformance

# Run the same cases as the command in the example's README. The large nightly workloads are meant
# for the supported backends.
unset LEASEHOLD_NIGHTLY

cd examples/mysql_backend
cargo fmt --check
cargo clippy --all-targets -- --deny warnings
cargo test --no-fail-fast -- --test-threads=8
