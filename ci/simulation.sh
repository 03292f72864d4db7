#!/usr/bin/env bash
# Simulates the engine and the recipes: ci/simulation.sh [SEEDS]. Also accepts the options of
# leasehold-simulation, such as `--seed 17 --verbose` for a single run.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Needed to seed tokio's select! and channels. No other build uses this flag.
export RUSTFLAGS="${RUSTFLAGS:-} --cfg tokio_unstable"
readonly build=(--quiet --locked --profile release-assertions --package leasehold-simulation)

case ${1:-} in
--*)
    cargo run "${build[@]}" -- "$@"
    ;;
*)
    cargo test "${build[@]}" --test simulation -- --include-ignored
    cargo run "${build[@]}" -- --seeds "${1:-20000}"
    ;;
esac
