#!/usr/bin/env bash
# Runs the CI checks that every commit must pass. Apart from installing missing packages, it only
# writes to the target directory.
#
#     ci/verify.sh            the three stages below
#     ci/verify.sh test       ci/test.sh
#     ci/verify.sh checks     format, manifests, mutant patches, lint and documentation
#     ci/verify.sh rest       the remaining tests that are not ignored, except for tests/tools
#     ci/verify.sh STEP...    only these steps; each test program of the last stage is a step
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

. ci/lib/packages.sh
. ci/lib/steps.sh
choose "$@"

# Client crates, which an application must only pull in if it enables that service's feature.
readonly client_crates='^(etcd-client|zookeeper-client|redis|tokio-postgres|rusqlite|kube|tonic|prost|rustls|ring|aws-lc|rsasl)([ -]|$)'
readonly max_quickstart_crates=55

scripts() {
    local file
    local scripts=(ci/*.sh ci/*/*.sh tests/examples/*.sh tests/tools/bench/*.sh .ci/run)
    for file in "${scripts[@]}"; do
        [ -x "$file" ] || { echo "$file is not executable" >&2; return 1; }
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
    for manifest in crates/*/Cargo.toml examples/Cargo.toml tests/*/Cargo.toml tests/tools/*/Cargo.toml; do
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
    # Test the check itself: enabling the service features must pull in their clients.
    list=$(crates --package leasehold --features etcd,zookeeper,redis,postgres,sqlite,kubernetes)
    if [ "$(grep -cE '^(etcd-client|zookeeper-client|redis|tokio-postgres|rusqlite|kube) ' <<<"$list")" -ne 6 ]; then
        printf 'the features of the services do not add the expected clients:\n%s\n' "$list" >&2
        return 1
    fi
}

# With two providers enabled, rustls panics unless the program installs one. zookeeper-client always
# enables one.
no_crypto_provider() {
    local list
    list=$(crates --package leasehold --features etcd-tls,redis-tls,postgres-tls,kubernetes)
    if grep -E '^(ring|aws-lc-rs) ' <<<"$list"; then
        echo 'only the features ring and aws-lc-rs may add a crypto provider' >&2
        return 1
    fi
}

# ring can't connect to `etcd --auto-tls`. The tests wouldn't notice, because they enable all
# features.
cli_uses_aws_lc() {
    local features
    features=$(cargo tree --locked --package leasehold-cli --edges normal --prefix none --format '{p} {f}' | grep '^leasehold-tls ')
    [[ $features == *aws-lc-rs* ]] || { echo "the default CLI does not use aws-lc-rs: $features" >&2; return 1; }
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
    if [ "$count" -gt "$max_quickstart_crates" ]; then
        printf 'the quickstart builds more than %d crates:\n%s\n' "$max_quickstart_crates" "$list" >&2
        return 1
    fi
}

# Cargo must find every test, and the output must say why a test did not run.
no_hidden_tests() {
    local hidden
    hidden=$(cargo metadata --locked --no-deps --format-version 1 | python3 -c '
import json, sys
for package in json.load(sys.stdin)["packages"]:
    for target in package["targets"]:
        if target["kind"] in (["lib"], ["test"]) and not target["test"]:
            print(target["name"], "has test = false")')
    hidden+=$(grep -rnF --include='*.rs' '#[ignore]' crates tests || true)
    [ -z "$hidden" ] || { printf 'use #[ignore = "the reason"]:\n%s\n' "$hidden" >&2; return 1; }
}

# features CARGO-TREE-ARGUMENT...: lists the crates in a build of the tests, with their features.
features() {
    {
        cargo tree --edges normal,build,dev --prefix none --format '{p} [{f}]' "$@"
        # In that list, a crate's features in a build script can hide those in the tests.
        cargo tree --edges normal,dev,no-proc-macro --prefix none --format '{p} [{f}] in the tests' "$@"
    } | sed 's/ (\*)$//' | sort -u
}

# A dependency with other features would make cargo compile these crates for each selection.
compiled_once() {
    local shared different
    shared=$(crates --package=leasehold-{workspace-hack,testkit,etcd} | grep -Ev '^(leasehold-etcd |$)')
    different=$(comm -23 <(features "${essentials[@]}") <(features "${rest[@]}") | grep -wF "$shared" || true)
    [ -n "$different" ] || return 0

    printf 'ci/test.sh builds:\n%s\nadd the features that are missing to tests/workspace-hack:\n' "$different" >&2
    features "${rest[@]}" | grep -wF "$(cut -d' ' -f1,2 <<<"$different")" >&2
    return 1
}

manifests() {
    # ci/steps/release.sh runs offline but needs the dependencies' manifests.
    cargo fetch --locked
    single_msrv
    no_client_by_default
    no_crypto_provider
    cli_uses_aws_lc
    no_kubernetes_version
    small_quickstart
    no_hidden_tests
    compiled_once
    ci/steps/release.sh
}

# Compiles with clippy's lints; `cargo doc` reuses the result.
linted() {
    RUSTC_WORKSPACE_WRAPPER=$PWD/ci/lib/linted.sh "$@"
}

documentation() {
    local doc=${CARGO_TARGET_DIR:-target}/doc crate
    # rustdoc only links to crates that already have a folder. Cargo removes a crate's folder while
    # documenting it, so we can't run jobs in parallel.
    for crate in crates/*; do mkdir -p "$doc/$(basename "${crate//-/_}")"; done
    # The example is only there to keep the features of the dev-dependencies, as in the lint step.
    RUSTDOCFLAGS='--deny warnings' cargo doc "${without_tools[@]}" --lib --example quickstart --no-deps --jobs 1
    ci/steps/links.py "$doc"
}

# The test binaries that ci/test.sh does not run in full.
mapfile -t programs < <(test_binaries_in tests/* crates/* | grep -vxFf <(test_binaries_in "${essential_folders[@]}"))
# ci/test.sh already covers the unit tests for the core and the memory backend.
readonly rest=("${without_tools[@]}" --exclude=leasehold-{core,memory}) units=(--lib --bin leasehold)

# run_test_binary NAME: the tests mostly wait, so they get more threads than there are cores.
run_test_binary() {
    local skipped=()
    # A binary that is selected by name also reruns the suites covered by ci/test.sh.
    if [[ $1 == conformance_@(etcd|zookeeper) && " ${chosen[*]} " != *" $1 "* ]]; then
        skipped=("${essential_suites[@]/#/--skip=}")
    fi
    RUST_TEST_THREADS=8 cargo test "${rest[@]}" --test "$1" -- "${skipped[@]}"
}

# Runs the quickstart without a server, and one example against each service.
run_examples() {
    local examples=${CARGO_TARGET_DIR:-target}/debug/examples
    cargo build "${rest[@]}" --example quickstart --example compare
    "$examples/quickstart"
    ci/with-servers.sh "$examples/compare" --workers 4 --rounds 40
}

step --shown test ci/test.sh
[ "${chosen[*]}" = test ] || ci/install.sh gate
. ci/lib/installed.sh

begin_stage checks
step format cargo fmt --all --check
step lint linted cargo check "${workspace[@]}" --all-targets
# Each of the remaining checks uses a single core.
concurrent step documentation linted documentation
step scripts scripts
step manifests manifests
step layers ci/steps/layers.py
step comment-width ci/steps/comment_width.py
step links ci/steps/links.py
step figures ci/steps/figures.py
step mutant-patches ci/steps/mutants.sh --check
wait

begin_stage rest
step build cargo test "${rest[@]}" --no-run "${units[@]}" "${programs[@]/#/--test=}"
! has_failed build || finish
# A conformance binary keeps all cores busy, and its connections time out if another binary runs
# alongside it. Those for Redis and SQLite only need about one core each.
for program in "${programs[@]}"; do
    [[ $program != conformance_* || $program == conformance_@(redis|sqlite) ]] || step "$program" run_test_binary "$program"
done
for program in conformance_{redis,sqlite}; do
    concurrent step "$program" run_test_binary "$program"
done
wait
for program in "${programs[@]}"; do
    [[ $program == conformance_* ]] || concurrent step "$program" run_test_binary "$program"
done
concurrent step doc-tests cargo test "${without_tools[@]}" --no-fail-fast --doc
concurrent step remaining-units cargo test "${rest[@]}" --no-fail-fast "${units[@]}"
concurrent step examples run_examples

finish
