#!/usr/bin/env bash
# Package selections for cargo. Source this file from the repository root.
#
# Cargo unifies features across the selected packages, so changing the selection triggers a rebuild.
# Building without any test or example does too, because it drops the dev-dependencies' features.
# shellcheck disable=SC2034 # for the scripts that source this

# Incremental compilation makes the first build of our crates take 50% longer.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}

# The packages for ci/test.sh: only the etcd and ZooKeeper clients, without TLS.
readonly essentials=(--locked --package=leasehold-{core,memory,engine-tests,etcd,zookeeper,workspace-hack})
readonly workspace=(--locked --workspace --all-features)
readonly tools=(leasehold-{bench,chaos,fuzz,micro,simulation})
# The packages for all other tests.
readonly without_tools=("${workspace[@]}" "${tools[@]/#/--exclude=}")

# The folders that ci/test.sh tests in full, and the suites it runs on etcd and ZooKeeper.
readonly essential_folders=(crates/leasehold-core crates/leasehold-memory tests/engine)
readonly essential_suites=(contract:: mutex::)

# test_binaries_in FOLDER...: lists the integration tests that cargo finds in these packages.
test_binaries_in() {
    local folder file
    for folder in "$@"; do
        for file in "$folder"/tests/*.rs "$folder"/tests/*/main.rs; do
            [ ! -e "$file" ] || basename "${file%/main.rs}" .rs
        done
    done
}
