#!/usr/bin/env bash
# Runs every example without a server, the workspace examples against each service, and the sqlx
# example against PostgreSQL. It then tests the data sync example under faults and checks the
# guide's walkthrough.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

. ci/lib/packages.sh

readonly target=${CARGO_TARGET_DIR:-target}
readonly timeout_seconds=90

# run EXAMPLE [ARGUMENT...]
run() {
    printf '\n-- %s\n' "$*" >&2
    timeout "$timeout_seconds" "$target/debug/examples/$1" "${@:2}"
}

# host_of URL
host_of() {
    local rest=${1#*://}
    echo "${rest%%[/?]*}"
}

if [ "${1:-}" != with-servers ]; then
    cargo build --quiet "${without_tools[@]}" --examples --bin leasehold
    # ci/verify.sh doesn't cover this workspace.
    cargo fmt --check --manifest-path examples/sqlx/Cargo.toml
    RUSTC_WORKSPACE_WRAPPER=$PWD/ci/lib/linted.sh \
        cargo build --quiet --examples --manifest-path examples/sqlx/Cargo.toml --target-dir "$target"
    ci/with-servers.sh ci/steps/examples.sh with-servers
    cargo test "${without_tools[@]}" --test system -- --ignored --test-threads=1 work::data_sync::
    exec timeout "$timeout_seconds" tests/examples/walkthrough.sh "$target/debug/examples/fenced_job"
fi

urls=("$LEASEHOLD_ZOOKEEPER_URL" "$LEASEHOLD_ETCD_URL" "$LEASEHOLD_REDIS_URL" "$LEASEHOLD_POSTGRES_URL" "$LEASEHOLD_SQLITE_URL")
for url in '' "${urls[@]}"; do
    for name in quickstart data_sync; do
        run "$name" ${url:+"$url"}
    done
    for name in work_queue configuration; do
        run "$name" "${url:-memory://}"
    done
done
for file in examples/*.rs; do
    name=$(basename "$file" .rs)
    [[ $name != own_* ]] || continue
    run "$name" memory://a memory://b memory://c
    case $name in
        migration | quorum_lock) run "$name" "${urls[@]:0:3}" ;;
        *) for url in "${urls[@]}"; do run "$name" "$url"; done ;;
    esac
done
run own_keys "$(host_of "$LEASEHOLD_ETCD_URL")"
run own_nodes "$(host_of "$LEASEHOLD_ZOOKEEPER_URL")"
"$target/debug/leasehold" schema --fence-only | psql -Xq -v ON_ERROR_STOP=1 "$LEASEHOLD_POSTGRES_URL"
DATABASE_URL=$LEASEHOLD_POSTGRES_URL run sqlx
run compare --workers 4 --rounds 40
for url in '' "${urls[@]}"; do
    timeout "$timeout_seconds" tests/examples/web_service.py "$target/debug/examples/web_service" ${url:+"$url"}
done
