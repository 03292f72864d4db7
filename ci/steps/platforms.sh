#!/usr/bin/env bash
# Type-checks the published libraries for macOS and Windows, the command and the tests for macOS,
# and some tests for Windows. Nothing is linked or run. Needs rustup.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

. ci/lib/packages.sh
. ci/lib/published.sh

# All features but `zookeeper-tls` and `kubernetes`, which need a C compiler for the target.
features=etcd-tls,zookeeper-sasl,redis-tls,postgres-tls,blocking,metrics,serde,signal,tracing
arguments=()
for crate in $published; do
    [[ $crate == leasehold-@(cli|sqlite|kubernetes) ]] || arguments+=(--package "$crate")
done
for target in aarch64-apple-darwin x86_64-pc-windows-gnu; do
    rustup target add "$target"
    # A check does not use the C code of `ring`. This override skips its build script, which would
    # need a C compiler for the target.
    ring=$(cargo pkgid ring | sed 's/.*@//; s/\./_/g')
    cargo check --locked --lib --features "$features" --target "$target" "${arguments[@]}" \
        --config "target.$target.ring_core_${ring}_.rustc-cfg=[]"
done
# SQLite needs Unix.
cargo check --locked --package leasehold-sqlite --target aarch64-apple-darwin
cargo check --locked --package leasehold-cli --no-default-features --target aarch64-apple-darwin
# The tests must compile without the fixtures' Linux parts. A check uses no C code, so `true` can
# replace the compiler. The build script of aws-lc would notice, and is skipped.
aws_lc=$(cargo pkgid aws-lc-sys | sed 's/.*@//; s/\./_/g')
TARGET_CC=true TARGET_AR=true cargo check "${without_tools[@]}" --tests --target aarch64-apple-darwin \
    --config="target.aarch64-apple-darwin.aws_lc_$aws_lc."{'include=""','rustc-cfg=["universal"]'}
# The tests of the workflow's job on Windows.
cargo check --locked --package=leasehold-{memory,engine-tests} --tests --target x86_64-pc-windows-gnu
