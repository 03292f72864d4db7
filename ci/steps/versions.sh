#!/usr/bin/env bash
# Runs the conformance suites and two minutes of chaos testing against server versions other than
# Debian's, then records those versions on the guide's service pages:
#
#     ci/steps/versions.sh                      all versions below, and the tables
#     ci/steps/versions.sh SERVICE VERSION      one version, without the tables
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

. ci/lib/packages.sh

# etcd: the newest release of each series; Debian has the oldest supported version. ZooKeeper: the
# oldest supported version and the two newest. Redis, Valkey and PostgreSQL: conda-forge's versions.
readonly versions='etcd 3.5.36
etcd 3.6.17
etcd 3.7.5
zookeeper 3.6.4
zookeeper 3.9.6
zookeeper 3.10.0
redis 8.8.0
valkey 9.1.0
postgres 18.6'

# A table follows the marker and ends with an empty line.
readonly guide=crates/leasehold/src/guide
readonly marker='<!-- ci/steps/versions.sh writes this table. -->'

# test_version SERVICE VERSION: runs the tests against this server.
test_version() {
    local service=$1 selected skipped=()
    [ "$service" != valkey ] || service=redis
    selected=$(ci/lib/servers.sh "$1" "$2")
    printf '\n== %s %s\n' "$1" "$2"
    if [[ "$1 $2" == 'zookeeper 3.6.'* ]]; then
        echo 'Skipping the cases of a full service: hard quotas need ZooKeeper 3.7.'
        skipped=(--skip full_storage)
    fi
    # Run the same subset of cases as ci/verify.sh, so that each version takes only a few minutes.
    env LEASEHOLD_NIGHTLY=0 "$selected" cargo test "${without_tools[@]}" --test "conformance_$service" -- "${skipped[@]}"
    env "$selected" cargo test "${without_tools[@]}" --test stored_data -- "$service::"
    case $service in
        etcd)
            # Debian's etcd has a bug that can fail the compaction test.
            env "$selected" cargo test "${without_tools[@]}" --test etcd_backend -- \
                shared_cluster:: cancelled_by_a_compaction --include-ignored
            ;;
        zookeeper)
            env "$selected" cargo test "${without_tools[@]}" --test zookeeper_backend -- \
                shared_cluster:: sasl_watches:: low_limit_on_multi_reads --include-ignored
            ;;
    esac
    env "$selected" ci/chaos.sh --service "$service" --minutes 2
}

# row NAME SERVICE
row() {
    local tested
    tested=$(sed -n "s/^$2 //p" <<<"$versions" | paste -sd, | sed 's/,/, /g')
    echo "| $1 | $tested |"
}

# write_table PAGE ROW...
write_table() {
    local document=$guide/$1.md table
    table=$(
        echo "| Server | Also passed the conformance suites and a chaos run |"
        printf '%s\n' '|---|---|' "${@:2}"
    )
    grep -qFx -- "$marker" "$document" || { echo "$document has no line $marker" >&2; return 1; }
    awk -v marker="$marker" -v table="$table" '
        $0 == marker { print; print table; skip = 1; next }
        skip && NF { next }
        { skip = 0; print }
    ' "$document" >"$document.new"
    mv "$document.new" "$document"
    echo "$table"
}

case $# in
    0)
        while read -r service version; do
            test_version "$service" "$version" </dev/null
        done <<<"$versions"
        write_table etcd "$(row etcd etcd)"
        write_table zookeeper "$(row ZooKeeper zookeeper)"
        write_table postgres "$(row PostgreSQL postgres)"
        write_table redis "$(row Redis redis)" "$(row Valkey valkey)"
        ;;
    2) test_version "$1" "$2" ;;
    *)
        echo 'usage: ci/steps/versions.sh [SERVICE VERSION]' >&2
        exit 2
        ;;
esac
