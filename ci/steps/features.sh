#!/usr/bin/env bash
# Checks leasehold with one feature at a time: `ci/steps/features.sh FEATURE...`, where '' means
# none. No code depends on a combination of features, so there is no need to check pairs.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

for feature in "$@"; do
    echo "features: ${feature:-none}"
    cargo clippy --quiet --locked --package leasehold --lib --no-default-features --features "$feature" -- --deny warnings
done
