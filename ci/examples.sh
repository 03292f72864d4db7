#!/usr/bin/env bash
# Runs the examples, which check their own results. All run without a server first, then on etcd,
# ZooKeeper and Redis where supported.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# The timeout of an example, in seconds.
readonly patience=90
readonly fenced_job_log="$PWD/target/fenced_job.log"

readonly built=${CARGO_TARGET_DIR:-target}/debug

# run EXAMPLE [ARGUMENT...]: runs the example's latest build.
run() {
    local name=$1
    shift
    printf '\n-- %s\n' "$name${*:+ $*}"
    case $name in
        compare) set -- --workers 4 --rounds 40 "$@" ;;
    esac
    timeout "$patience" "$built/examples/$name" "$@"
}

# build CARGO-BUILD-ARGUMENT...
build() {
    cargo build --quiet --locked "$@"
}

without_a_server() {
    local name names
    unset LEASEHOLD_ETCD_URL LEASEHOLD_ZOOKEEPER_URL LEASEHOLD_REDIS_URL
    names=$(sed -n '/^\[\[example\]\]$/,/^name/s/^name = "\(.*\)"$/\1/p' examples/Cargo.toml)
    build --package leasehold-examples --examples
    for name in $names; do
        # `metrics` needs an optional exporter, and `fenced_job` its own servers.
        [[ $name != metrics && $name != fenced_job ]] || continue
        run "$name"
    done
}

over_services() {
    local name url
    # These find the services in the environment.
    for name in rolling_job paused_holder migration compare quorum_lock; do
        run "$name"
    done
    printf '\n-- interop\n'
    timeout "$patience" examples/interop.sh "$built/leasehold"
    for name in examples/*.rs; do
        grep -q 'url_argument()?' "$name" || continue
        name=$(basename "$name" .rs)
        for url in "$LEASEHOLD_ETCD_URL" "$LEASEHOLD_ZOOKEEPER_URL" "$LEASEHOLD_REDIS_URL"; do
            run "$name" --url "$url"
        done
    done
}

case ${1:-} in
    '')
        without_a_server
        # Use all features, to reuse the build of the tests.
        build --workspace --all-features --examples --bin leasehold
        run metrics
        # In the background, because this example mostly waits and has its own servers.
        timeout "$patience" examples/fenced_job.sh "$built/examples/fenced_job" >"$fenced_job_log" 2>&1 &
        fenced_job=$!
        trap 'kill "$fenced_job" 2>/dev/null || true' EXIT
        ci/with-servers.sh "${BASH_SOURCE[0]}" over-services
        printf '\n-- fenced_job\n'
        wait "$fenced_job" || { cat "$fenced_job_log"; exit 1; }
        cat "$fenced_job_log"
        ;;
    # Internal.
    over-services)
        over_services
        ;;
    *)
        echo "usage: ci/examples.sh" >&2
        exit 2
        ;;
esac
