#!/usr/bin/env bash
# Runs a command with temporary etcd, PostgreSQL, Redis and ZooKeeper servers on free ports:
#
#     ci/with-servers.sh [--tmpfs|--disk] COMMAND [ARGUMENT...]
#
# The command gets LEASEHOLD_ETCD_URL, LEASEHOLD_POSTGRES_URL, LEASEHOLD_REDIS_URL,
# LEASEHOLD_ZOOKEEPER_URL, and a new file in LEASEHOLD_SQLITE_URL. The script returns the command's
# exit status.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
# Use all features, to reuse the build of the tests.
cargo build --quiet --locked --manifest-path "$root/Cargo.toml" --workspace --all-features --bin leasehold-with-servers
exec "${CARGO_TARGET_DIR:-$root/target}/debug/leasehold-with-servers" "$@"
