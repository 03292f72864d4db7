#!/usr/bin/env bash
# Measures all results again: each service in memory and on disk, ZooKeeper with a patched client
# crate, and the load of many held locks.
#
#     tests/bench/all.sh [OPTION...]     options of `leasehold-bench run`
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)

cd "$here/../.."
cargo run --locked --release --package leasehold-bench -- run all "$@"
"$here/patched.sh" "$@"
"$here/patched.sh" --disk "$@"

# Measures more held locks than the default, as a basis for capacity estimates.
held() {
    local service=$1 locks=$2 who=$3
    shift 3
    cargo run --locked --release --package leasehold-bench -- run "$service" "$@" \
        --repetitions 0 --locks none --contenders none --held "$locks" --only "$who"
}
for service in redis etcd zookeeper; do
    held "$service" 2000 leasehold "$@"
done
held etcd 100000 'leasehold, one coordinator' "$@"
