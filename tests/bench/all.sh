#!/usr/bin/env bash
# Measures all results again: each service in memory and on disk, and the load of held locks.
#
#     tests/bench/all.sh [OPTION...]     options for the first part; see `leasehold-bench --help`
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

bench() { cargo run --locked --release --package leasehold-bench -- run "$@"; }

rm -f tests/bench/results/*.jsonl
bench all --held none "$@"
for service in redis etcd zookeeper postgres; do
    idle=("$service" --repetitions 0 --locks none --contenders none)
    bench "${idle[@]}" --held 500 --only leasehold
    for locks in 10000 100000; do
        bench "${idle[@]}" --held "$locks" --only 'leasehold, one process'
    done
done
