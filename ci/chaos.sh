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
# Histories, a report and a page with a timeline go to target/chaos. After a violation, the script
# prints the command that repeats the run, and exits with status 1.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

. ci/lib/packages.sh

# The first program starts the other two. With the example and without the benchmark, the build has
# the features of the gate's build.
cargo build --quiet "${workspace[@]}" --exclude leasehold-bench --example quickstart \
    --bin leasehold-chaos --bin leasehold-chaos-worker --bin leasehold-chaos-resource
target=${CARGO_TARGET_DIR:-target}
exec "$target/debug/leasehold-chaos" --dir "$target/chaos" "$@"
