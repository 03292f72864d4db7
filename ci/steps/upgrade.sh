#!/usr/bin/env bash
# Runs the previous and current builds side by side on the same locks, with random faults:
#
#     ci/steps/upgrade.sh --service etcd --minutes 10     takes the options of ci/chaos.sh
#
# The previous build is the last tag before HEAD or, if there are no tags yet, the commit that was
# released as 0.6.0. This requires a clone with its history.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

previous=$(git describe --tags --abbrev=0 --match 'v[0-9]*' HEAD~ 2>/dev/null || echo 475c2670)
dir=$(realpath -m "${CARGO_TARGET_DIR:-target}/previous")
worker=$dir/worker-$(git rev-parse --short "$previous")
git log -1 --format='previous build: %h %s' "$previous"

mkdir -p "$dir"
(
    # Concurrent callers share a single build.
    flock 9
    if ! [ -x "$worker" ]; then
        rm -rf "$dir/source"
        git archive --prefix=source/ "$previous" | tar --extract --touch --directory "$dir"
        cargo build --quiet --locked --manifest-path "$dir/source/Cargo.toml" --target-dir "$dir/target" \
            --workspace --all-features --bin leasehold-chaos-worker
        cp "$dir/target/debug/leasehold-chaos-worker" "$worker"
    fi
) 9>"$dir/lock"
exec ci/chaos.sh --previous "$worker" "$@"
