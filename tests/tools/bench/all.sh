#!/usr/bin/env bash
# Installs and benchmarks the current servers, then regenerates the pages and charts in `results`.
#
#     tests/tools/bench/all.sh [PART...] [-- OPTION...]
#
# Without a part, this measures everything, which takes over an hour on an idle machine. A part is:
#
#     SERVICE/RUN  one run, which replaces only its own rows of the service's page:
#                    etcd, zookeeper  network, recipes, names, cluster, packets, loopback,
#                                     sessions, held
#                    postgres, redis  network, loopback, sessions, held
#                    kubernetes       network, sessions
#     SERVICE      the whole page of one of those services, or of sqlite
#     compare      the page of the `compare` example
#     readme       the runs behind the etcd and ZooKeeper figures in the project's README
#
# The `packets` runs require root. Options are passed to `leasehold-bench run`, and override those
# of the part. Set LEASEHOLD_BENCH_RESULTS to work on a copy of the results in another directory.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

# The clients' versions are in programs/curator/pom.xml, programs/requirements.txt, Cargo.lock, and
# the go.mod of tests/peers/go/benchmark and tests/peers/go/election.
readonly servers=('etcd 3.7.5' 'zookeeper 3.10.0' 'postgres 18.6' 'redis 8.8.0' 'kubernetes 1.34.3')
# No two parts measure the same workload in the same setting.
readonly all=(
    {etcd,zookeeper}/{network,recipes,names,cluster,packets,loopback,sessions,held}
    {postgres,redis}/{network,loopback,sessions,held}
    kubernetes/{network,sessions}
    sqlite
    compare
)
readonly readme=({etcd,zookeeper}/{network,names} zookeeper/loopback compare)
readonly results=${LEASEHOLD_BENCH_RESULTS:-tests/tools/bench/results}

usage() {
    sed -n '4,18s/^# \?//p' tests/tools/bench/all.sh >&2
    exit 2
}

names=() parts=() failed=()
while [ $# -gt 0 ] && [ "$1" != -- ]; do
    if [ "$1" = readme ]; then
        names+=("${readme[@]}")
    elif [[ $1 != *' '* && " ${all[*]} " == *" $1"[/\ ]* ]]; then
        names+=("$1")
    else
        usage
    fi
    shift
done
options=("${@:2}")

for part in "${all[@]}"; do
    if [[ ${#names[@]} -eq 0 || " ${names[*]} " == *" $part "* || " ${names[*]} " == *" ${part%/*} "* ]]; then
        parts+=("$part")
    fi
done

bench() { cargo run --quiet --locked --release --package leasehold-bench -- "$@"; }

run() { bench run "${part%/*}" "$@" --results "$results" "${options[@]}" >/dev/null; }

compare() {
    local output jar version
    output=$(ci/compare.sh) || return
    jar=$(basename "${LEASEHOLD_ZOOKEEPER_CLASSPATH%\*}"zookeeper-[0-9]*.jar .jar)
    version=$(cargo pkgid --package leasehold)
    cat >"$results/compare.md" <<PAGE
# The \`compare\` example

This is the output of \`ci/compare.sh\` from $(date --utc +%F), on $(nproc) cores, over loopback, with data on disk.
It measured leasehold ${version##*[#@]} with etcd $("$LEASEHOLD_ETCD_BIN" --version | sed -n 's/^etcd Version: //p') and ZooKeeper ${jar#*-}.

$(grep '^|' <<<"$output")

\`\`\`text
$(tac <<<"$output" | sed '/^|/,$d' | tac | tail -n +2)
\`\`\`
PAGE
}

measure() {
    # A mutex has only 8 grants per second with delayed packets, so a turn must be long.
    local packets=(--setting packets --measure 'contention,permits' --contenders 8 --work 100)
    packets+=(--seconds 8 --turns 2 --only leasehold)

    case $part in
        # The API server cannot serve 1,000 locks at once within the request timeout.
        kubernetes/network) run --measure free,contention,permits,handoff,takeover --contenders 2,8,32 --work 0 ;;
        */network) run --measure free,contention,permits,takeover,at-once ;;
        etcd/recipes) run --measure recipes ;;
        etcd/names) run --measure new-names,at-once-new ;;
        zookeeper/recipes) run --measure recipes --only leasehold --only Curator ;;
        zookeeper/names) run --measure new-names,at-once-new --only leasehold --only Curator --only 'the floor' ;;
        */cluster) run --setting cluster --contenders 8 ;;
        etcd/packets) run "${packets[@]}" --only 'Go client' ;;
        zookeeper/packets) run "${packets[@]}" --only Curator ;;
        */loopback) run --setting loopback --measure free,contention,group --contenders 8 --work 0 --turns 3 ;;
        # Each idle measurement gets a new server, because we measure how much its memory grows.
        kubernetes/sessions) run --setting loopback --measure sessions --only leasehold --sessions 30,100 ;;
        */sessions | */held) run --setting loopback --measure "${part#*/}" --only leasehold --warm 0 ;;
        sqlite) run --measure free,contention,permits,handoff,takeover,at-once --contenders 2,8,32 ;;
        compare) compare ;;
    esac
}

is_needed() { # SERVER
    case $1 in
        etcd) [[ ${parts[*]} =~ etcd|kubernetes|compare ]] ;;
        zookeeper) [[ ${parts[*]} =~ zookeeper|compare ]] ;;
        *) [[ ${parts[*]} == *"$1"* ]] ;;
    esac
}

ci/install.sh test
. ci/lib/installed.sh
for server in "${servers[@]}"; do
    if is_needed "${server% *}"; then
        selected=$(ci/lib/servers.sh "${server% *}" "${server#* }")
        export "${selected?}"
    fi
done
cargo build --locked --release --package leasehold-bench

mkdir -p "$results"
[ -e "$results/README.md" ] || cp tests/tools/bench/results/* "$results"

# A failed part keeps its old results, and does not stop the others.
for part in "${parts[@]}"; do
    echo "== $part, after $((SECONDS / 60)) minutes" >&2
    measure || failed+=("$part")
done
bench summarize --results "$results" || failed+=('the overview')

if [ ${#failed[@]} -gt 0 ]; then
    printf 'failed: %s\n' "${failed[@]}" >&2
    exit 1
fi
