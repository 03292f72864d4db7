#!/usr/bin/env bash
# The gate, which every commit must pass. Installs missing packages, and edits only the target
# directory.
#
#     ci/verify.sh            all steps
#     ci/verify.sh STEP...    only these steps
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

. ci/lib/steps.sh
chosen=("$@")

# A CI job builds only once, so the data for incremental builds would be wasted.
[ -z "${CI:-}" ] || export CARGO_INCREMENTAL=0

# The crates of the services' clients. Only the feature of a service may add them to an application.
readonly client_crates='^(etcd-client|zookeeper-client|redis|tokio-postgres|rusqlite|kube|tonic|prost|rustls|ring|aws-lc|rsasl)([ -]|$)'
readonly most_quickstart_crates=55

scripts() {
    local script
    local scripts=(ci/*.sh ci/*/*.sh tests/examples/*.sh tests/tools/bench/*.sh .ci/run)
    for script in "${scripts[@]}"; do
        [ -x "$script" ] || { echo "$script is not executable" >&2; return 1; }
    done
    shellcheck "${scripts[@]}"
}

# crates CARGO-TREE-ARGUMENT...: lists the crates in a build of the package.
crates() {
    cargo tree --locked --edges normal,build --prefix none --format '{p}' "$@" |
        sed -e 's/ (\*)$//' -e 's/ (.*)$//' | sort -u
}

single_msrv() {
    local declared manifest
    declared=$(grep -rEn --include=Cargo.toml '^\s*rust-version\s*=' Cargo.toml crates examples tests || true)
    if [ "$(wc -l <<<"$declared")" -ne 1 ] || [[ $declared != Cargo.toml:* ]]; then
        printf 'only the workspace may set rust-version; found:\n%s\n' "$declared" >&2
        return 1
    fi
    for manifest in crates/*/Cargo.toml examples/Cargo.toml tests/Cargo.toml tests/*/Cargo.toml tests/tools/*/Cargo.toml; do
        if ! grep -q '^rust-version\.workspace = true$' "$manifest"; then
            echo "$manifest does not inherit rust-version from the workspace" >&2
            return 1
        fi
    done
    echo "$declared"
}

no_client_by_default() {
    local choice list found
    for choice in '' --no-default-features; do
        # shellcheck disable=SC2086 # an empty choice must add no argument
        list=$(crates --package leasehold $choice)
        if found=$(grep -E "$client_crates" <<<"$list"); then
            printf 'leasehold %s pulls in:\n%s\n' "${choice:-with default features}" "$found" >&2
            return 1
        fi
    done
    # Tests the check itself: the features of the services must add their clients.
    list=$(crates --package leasehold --features etcd,zookeeper,redis,postgres,sqlite,kubernetes)
    if [ "$(grep -cE '^(etcd-client|zookeeper-client|redis|tokio-postgres|rusqlite|kube) ' <<<"$list")" -ne 6 ]; then
        printf 'the features of the services do not add the expected clients:\n%s\n' "$list" >&2
        return 1
    fi
}

# A program fails to build if two crates select different versions.
no_kubernetes_version() {
    local features
    features=$(cargo tree --locked --package leasehold --all-features --edges normal --prefix none --format '{p} {f}' | grep '^k8s-openapi ')
    [[ $features != *v1_* ]] || { echo "a library selects a version of k8s-openapi: $features" >&2; return 1; }
}

small_quickstart() {
    local list count
    list=$(crates --package leasehold-examples)
    count=$(wc -l <<<"$list")
    echo "$count crates"
    if [ "$count" -gt "$most_quickstart_crates" ]; then
        printf 'the quickstart builds more than %d crates:\n%s\n' "$most_quickstart_crates" "$list" >&2
        return 1
    fi
}

manifests() {
    # ci/steps/release.sh is offline, and reads the manifests of the dependencies.
    cargo fetch --locked
    single_msrv
    no_client_by_default
    no_kubernetes_version
    small_quickstart
    ci/steps/release.sh
}

# Compiles with clippy's lints; `cargo doc` reuses the result.
linted() {
    RUSTC_WORKSPACE_WRAPPER=$PWD/ci/lib/linted.sh "$@"
}

lint() {
    linted cargo check "${workspace[@]}" --all-targets
    # The test programs that plain `cargo test` skips.
    linted cargo check "${workspace[@]}" --test '*'
}

documentation() {
    local doc=${CARGO_TARGET_DIR:-target}/doc
    local document=(cargo doc "${workspace[@]}" --no-deps)
    RUSTDOCFLAGS='--deny warnings' "${document[@]}"
    # rustdoc links only to crates with existing pages, so build the pages of leasehold again.
    rm "$doc/leasehold/index.html"
    RUSTDOCFLAGS='--deny warnings' "${document[@]}"
    ci/steps/links.py "$doc"
}

# The gate's test programs that need servers, or take long. Plain `cargo test` leaves them out.
readonly with_servers=(conformance_etcd conformance_postgres conformance_redis conformance_sqlite conformance_zookeeper security)

build() {
    cargo test "${workspace[@]}" --tests --no-run
    cargo test "${workspace[@]}" "${with_servers[@]/#/--test=}" --no-run
}

# with_server PROGRAM [ARGUMENT...]
with_server() {
    cargo test "${workspace[@]}" --test "$1" -- "${@:2}"
}

# Runs the quickstart without a server, and one example over each service.
run_examples() {
    local examples=${CARGO_TARGET_DIR:-target}/debug/examples
    cargo build "${workspace[@]}" --example quickstart --example compare
    "$examples/quickstart"
    ci/with-servers.sh "$examples/compare" --workers 4 --rounds 40
}

step install ci/install.sh gate
step scripts scripts
step format cargo fmt --all --check
step manifests manifests
step layers ci/steps/layers.py
step language ci/steps/language.py
step links ci/steps/links.py
step lint lint
step documentation linted documentation
step build build
# Two test programs at a time keep two cores busy. The background steps have a separate process
# group, which the trap ends after an interrupt.
set -m
{
    step zookeeper with_server conformance_zookeeper
    step etcd with_server conformance_etcd
    step sqlite with_server conformance_sqlite
    step security with_server security --test-threads=12
} &
set +m
trap 'kill -- "-$!" 2>/dev/null || true; rm -rf "$results"' EXIT
step unit cargo test "${workspace[@]}" --no-fail-fast --tests
# `--doc` ignores `doctest = false`, and would build these two large crates for no test.
step doc-tests cargo test "${workspace[@]}" --no-fail-fast --doc --exclude leasehold-chaos --exclude leasehold-simulation
step redis with_server conformance_redis
step postgres with_server conformance_postgres
wait
step examples run_examples

finish
