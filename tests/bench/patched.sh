#!/usr/bin/env bash
# Runs the benchmark with patches/zookeeper-client-nodelay.patch, and adds the rows to the results:
#
#     tests/bench/patched.sh [--disk] [OPTION...]
#
# The patched crate is in the target directory. Cargo.lock is restored on exit.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
root=$(cd "$here/../.." && pwd)
target=${CARGO_TARGET_DIR:-$root/target}
crate=$target/patched/zookeeper-client

cd "$root"
# Find the downloaded source of the crate.
manifest=$(cargo metadata --locked --format-version 1 |
    grep -o '"manifest_path":"[^"]*/zookeeper-client-[0-9.]*/Cargo.toml"' | head -1 | cut -d'"' -f4)
[ -n "$manifest" ] || { echo "patched.sh: zookeeper-client is not a dependency" >&2; exit 1; }

rm -rf "$crate.new"
mkdir -p "${crate%/*}"
cp -r "${manifest%/*}" "$crate.new"
patch --directory="$crate.new" --strip=1 --quiet <"$here/patches/zookeeper-client-nodelay.patch"
# Keep an unchanged copy, to avoid a rebuild.
if ! diff --recursive --brief "$crate.new" "$crate" >/dev/null 2>&1; then
    rm -rf "$crate"
    mv "$crate.new" "$crate"
fi
rm -rf "$crate.new"

kept=$(mktemp)
cp Cargo.lock "$kept"
trap 'cp "$kept" Cargo.lock; rm -f "$kept"' EXIT
cargo run --release --package leasehold-bench \
    --config "patch.crates-io.zookeeper-client.path=\"$crate\"" -- \
    run zookeeper --as 'TCP_NODELAY' --only leasehold --only 'leasehold, one coordinator' --only zookeeper-client "$@"
