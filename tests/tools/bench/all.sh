#!/usr/bin/env bash
# Installs and benchmarks the current servers, then generates all the pages and charts in `results`.
# Takes over an hour on an idle machine.
#
#     tests/tools/bench/all.sh [PART...] [-- OPTION...]
#
# The parts are etcd, zookeeper, postgres, redis, sqlite, kubernetes, clusters, loopback, idle,
# compare, highlights, recipes and packets. Each replaces only its own results. The last four don't
# depend on samples from other parts, and `packets` requires root. `summary` only regenerates the
# overview. Options are passed to `leasehold-bench run`. Set LEASEHOLD_BENCH_RESULTS to write the
# results to a different directory.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

# The clients' versions are in programs/curator/pom.xml, programs/requirements.txt, Cargo.lock, and
# the go.mod of tests/peers/go/benchmark and tests/peers/go/election.
readonly servers=('etcd 3.7.5' 'zookeeper 3.10.0' 'postgres 18.6' 'redis 8.8.0' 'kubernetes 1.34.3')
# These parts have their own pages, and their own sections of the overview.
readonly sections=(highlights recipes packets)
readonly all=(etcd zookeeper postgres redis sqlite kubernetes clusters loopback idle compare "${sections[@]}")
readonly results=${LEASEHOLD_BENCH_RESULTS:-tests/tools/bench/results}

parts=() options=() failed=()
while [ $# -gt 0 ] && [ "$1" != -- ]; do
    [[ " ${all[*]} summary " == *" $1 "* ]] || { sed -n '5,11s/^# \?//p' tests/tools/bench/all.sh >&2; exit 2; }
    parts+=("$1")
    shift
done
options=("${@:2}")

bench() { cargo run --quiet --locked --release --package leasehold-bench -- "$@"; }

# A failed run does not stop the other runs.
run() { bench run "$@" --results "$results" "${options[@]}" >/dev/null || failed+=("$part: run $*"); }

compare() {
    local output jar
    output=$(ci/compare.sh) || return
    jar=$(basename "${LEASEHOLD_ZOOKEEPER_CLASSPATH%\*}"zookeeper-[0-9]*.jar .jar)
    cat >"$results/compare.md" <<PAGE
# The \`compare\` example

This is the output of \`ci/compare.sh\` from $(date --utc +%F), on $(nproc) cores, over loopback, with data on disk.
The servers were etcd $("$LEASEHOLD_ETCD_BIN" --version | sed -n 's/^etcd Version: //p') and ZooKeeper ${jar#*-}.

$(grep '^|' <<<"$output")

\`\`\`text
$(tac <<<"$output" | sed '/^|/,$d' | tac | tail -n +2)
\`\`\`
PAGE
}

measure() {
    local service
    case $part in
        etcd | zookeeper) run "$part" ;;
        postgres | redis) run "$part" --measure free,contention,permits,takeover,at-once ;;
        sqlite) run sqlite --measure free,contention,permits,handoff,takeover,at-once --contenders 2,8,32 ;;
        # The API server cannot serve 1,000 locks at once within the request timeout.
        kubernetes) run kubernetes --measure free,contention,permits,handoff,takeover --contenders 2,8,32 --work 0 ;;
        clusters) for service in etcd zookeeper; do run "$service" --setting cluster --contenders 8; done ;;
        loopback)
            for service in etcd zookeeper postgres redis; do
                run "$service" --setting loopback --measure free,contention,group --contenders 8 --work 0 --turns 3
            done
            ;;
        # Each measurement gets a new server, because we measure how much its memory grows.
        idle)
            for service in etcd zookeeper postgres redis; do
                run "$service" --setting loopback --measure sessions --only leasehold --warm 0
                run "$service" --setting loopback --measure held --only leasehold --warm 0
            done
            run kubernetes --setting loopback --measure sessions --only leasehold --sessions 30,100
            ;;
        compare) compare || failed+=(compare) ;;
        highlights)
            local highlights=(--section highlights --work 5 --only leasehold)
            highlights+=(--measure 'free,contention,permits,takeover,at-once')
            run etcd "${highlights[@]}" --only "Go client" --only "etcd's lock call" --contenders 8,128
            run zookeeper "${highlights[@]}" --only Curator --contenders 8
            run zookeeper --section highlights --only leasehold --only Curator --setting loopback --measure group --turns 3
            ;;
        recipes)
            local recipes=(--section recipes --measure 'recipes,permits,new-names')
            run etcd "${recipes[@]}"
            run zookeeper "${recipes[@]}" --only leasehold --only Curator --only 'the floor'
            ;;
        # A mutex has only 8 grants per second here, so a turn must be long.
        packets)
            local packets=(--section packets --setting packets --measure 'contention,permits')
            packets+=(--contenders 8 --work 100 --seconds 8 --turns 2 --only leasehold)
            run etcd "${packets[@]}" --only "Go client"
            run zookeeper "${packets[@]}" --only Curator
            ;;
    esac
}

# Succeeds if the requested parts need only etcd and ZooKeeper, and no samples from other parts.
are_standalone() {
    local part
    for part in "${parts[@]:-all}"; do
        [[ " compare ${sections[*]} " == *" $part "* ]] || return 1
    done
}

ci/install.sh test
. ci/lib/installed.sh
for server in "${servers[@]}"; do
    if are_standalone && [[ $server != etcd* && $server != zookeeper* ]]; then
        continue
    fi
    selected=$(ci/lib/servers.sh "${server% *}" "${server#* }")
    export "${selected?}"
done
cargo build --locked --release --package leasehold-bench

mkdir -p "$results"
if [ ${#parts[@]} -eq 0 ]; then
    parts=("${all[@]}")
    rm -f "$results"/*.{json,svg}
fi
for part in "${parts[@]}"; do
    echo "== $part, after $((SECONDS / 60)) minutes" >&2
    measure
done
if [ ${#failed[@]} -gt 0 ]; then
    printf 'repeat the failed part %s\n' "${failed[@]}" >&2
    exit 1
fi

[ -e "$results/README.md" ] || cp tests/tools/bench/results/README.md "$results"
if are_standalone; then
    for part in "${parts[@]}"; do
        [ "$part" = compare ] || bench summarize --results "$results" --section "$part"
    done
else
    bench summarize --results "$results"
fi
