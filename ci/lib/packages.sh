#!/usr/bin/env bash
# The selections of packages for cargo. Source this file in the repository's root.
#
# Cargo unifies the features of the selected packages, so a different selection compiles again. So
# does a build without any test or example, which drops the features of the dev-dependencies.
# shellcheck disable=SC2034 # for the scripts that source this

# The data for incremental builds makes the first build of our crates take half as long again.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}

# The packages of ci/test.sh: no TLS, and no client but etcd's and ZooKeeper's.
readonly essentials=(--locked --package=leasehold-{core,memory,engine-tests,etcd,zookeeper,workspace-hack})
readonly workspace=(--locked --workspace --all-features)
readonly tools=(leasehold-{bench,chaos,fuzz,micro,simulation})
# The packages of all further tests.
readonly without_tools=("${workspace[@]}" "${tools[@]/#/--exclude=}")

# The folders that ci/test.sh tests completely, and its suites on etcd and ZooKeeper.
readonly essential_folders=(crates/leasehold-core crates/leasehold-memory tests/engine)
readonly essential_suites=(contract:: mutex::)

# programs_in FOLDER...: lists the integration tests that cargo finds in these packages.
programs_in() {
    local folder file
    for folder in "$@"; do
        for file in "$folder"/tests/*.rs "$folder"/tests/*/main.rs; do
            [ ! -e "$file" ] || basename "${file%/main.rs}" .rs
        done
    done
}
