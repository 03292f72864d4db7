#!/usr/bin/env bash
# Installs and starts etcd and ZooKeeper, then runs the `compare` example against them:
#
#     ci/compare.sh [--workers N] [--rounds N]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

ci/install.sh test
. ci/lib/installed.sh
readonly example=(--locked --release --package leasehold-examples --features 'etcd,zookeeper' --example compare)
cargo build "${example[@]}"
exec ci/with-servers.sh --disk --etcd --zookeeper cargo run --quiet "${example[@]}" -- "$@"
