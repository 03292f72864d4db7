#!/usr/bin/env bash
# Type-checks the published libraries for macOS and Windows, the CLI and tests for macOS, and some
# tests for Windows. The only test that runs is one for file identities on musl. Requires rustup.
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
    # `cargo check` doesn't use the C code in `ring`. This override skips its build script, which
    # would need a C compiler for the target.
    ring=$(cargo pkgid ring | sed 's/.*@//; s/\./_/g')
    cargo check --locked --lib --features "$features" --target "$target" "${arguments[@]}" \
        --config "target.$target.ring_core_${ring}_.rustc-cfg=[]"
done
# SQLite needs Unix.
cargo check --locked --package leasehold-sqlite --target aarch64-apple-darwin
cargo check --locked --package leasehold-cli --no-default-features --target aarch64-apple-darwin
# The tests must compile without the Linux-only fixtures. Since `cargo check` doesn't use C code,
# `true` can stand in for the compiler. The aws-lc build script would notice, so we skip it.
aws_lc=$(cargo pkgid aws-lc-sys | sed 's/.*@//; s/\./_/g')
TARGET_CC=true TARGET_AR=true cargo check "${without_tools[@]}" --tests --target aarch64-apple-darwin \
    --config="target.aarch64-apple-darwin.aws_lc_$aws_lc."{'include=""','rustc-cfg=["universal"]'}
# The tests that the workflow's Windows job runs.
cargo check --locked --package=leasehold-{memory,engine-tests} --tests --target x86_64-pc-windows-gnu

# The standard library can't read a file's creation time on musl.
musl=$(uname -m)-unknown-linux-musl
rustup target add "$musl"
cargo test --locked --package leasehold-core --lib --target "$musl" -- file_lock::tests::identity |
    awk '{ print } /^test result: ok. 1 passed/ { has_run = 1 } END { exit !has_run }'
