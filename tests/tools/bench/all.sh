#!/usr/bin/env bash
# Measures all results again: each service over the network and on loopback, and the load of groups
# and of held locks.
#
#     tests/tools/bench/all.sh [OPTION...]   for the first part; see `leasehold-bench run --help`
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

bench() { cargo run --locked --release --package leasehold-bench -- run "$@"; }

rm -f tests/tools/bench/results/*.jsonl
bench all --summary README.md "$@"
loopback=(all --loopback --kills 0 --locks none)
bench "${loopback[@]}" --contenders 8,32 --contentions 3 --seconds 0.5 --repetitions 9
idle=("${loopback[@]}" --repetitions 0 --contenders none --warm 0)
bench "${idle[@]}" --members 100
bench "${idle[@]}" --held 500 --only leasehold
bench "${idle[@]}" --held 10000 --only 'leasehold, one process'
