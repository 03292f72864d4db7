#!/usr/bin/env bash
# Runs worker processes on real clusters with real faults, and checks their history:
#
#     ci/chaos.sh [--minutes M]   random faults on every service; M in total (10)
#     ci/chaos.sh --service etcd --fault pause-leader --seed 7 --minutes 2
#                                 a run with one fault, two (NAME+NAME) or random faults (all)
#     ci/chaos.sh --each          each fault on each service, and random pairs; M per run (2)
#     ci/chaos.sh --service etcd --scenario load|endurance|member
#     ci/chaos.sh --list          lists the faults
#
# Writes histories, a report and a timeline page to target/chaos. If it finds a violation, the
# script prints the command to repeat the run and exits with status 1.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

. ci/lib/packages.sh

# The first binary launches the other two. Including the example and excluding the benchmark gives
# this build the same features as the one in ci/verify.sh.
cargo build --quiet "${workspace[@]}" --exclude leasehold-bench --example quickstart \
    --bin leasehold-chaos --bin leasehold-chaos-worker --bin leasehold-chaos-resource
target=${CARGO_TARGET_DIR:-target}
exec "$target/debug/leasehold-chaos" --dir "$target/chaos" "$@"
