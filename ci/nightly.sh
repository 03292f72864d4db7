#!/usr/bin/env bash
# Runs the ignored tests and the checks that are too slow for ci/verify.sh.
#
#     ci/nightly.sh --list           the steps, with the crates that they test
#     ci/nightly.sh --for CRATE...   the steps for a change in these crates: core, etcd, cli, ...
#     ci/nightly.sh STEP...          these steps
#     ci/nightly.sh                  all steps, which takes hours
#
# The script only writes to the target directory, with two exceptions. `versions` updates the
# guide's table of server versions, and proptest saves failing cases in `proptest-regressions`.
# Commit that file along with your fix so that ci/verify.sh reruns the case.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

. ci/lib/packages.sh
. ci/lib/steps.sh

list=
crates=()
case ${1:-} in
    --list) list=yes ;;
    --for)
        shift
        [ $# -gt 0 ] || { echo 'usage: ci/nightly.sh --for CRATE...' >&2; exit 2; }
        crates=("${@#leasehold-}")
        known=$(ci/nightly.sh --list | cut -c 21- | tr ' ' '\n')
        for crate in "${crates[@]}"; do
            grep -qxF -- "$crate" <<<"$known" || { echo "no step tests $crate; see ci/nightly.sh --list" >&2; exit 2; }
        done
        ;;
    *) choose "$@" ;;
esac

# nightly STEP 'CRATE...' COMMAND...: defines a step and the crates it tests. Nearly every step
# exercises the core, so only the four most relevant ones list it.
nightly() {
    local crate
    if [ -n "$list" ]; then
        printf '%-19s %s\n' "$1" "$2"
        return
    fi
    if [ ${#crates[@]} -eq 0 ]; then
        step "$1" "${@:3}"
        return
    fi
    for crate in "${crates[@]}"; do
        if [[ " $2 " == *" $crate "* ]]; then
            step "$1" "${@:3}"
            return
        fi
    done
}

# Most tests spend their time waiting, so they get more threads than there are cores.
test_threads=8

# all_tests ARGUMENT... -- [FILTER...]: runs the ignored tests too.
all_tests() {
    cargo test "${without_tools[@]}" --no-fail-fast "$@" --include-ignored --test-threads="$test_threads"
}

# tests_in FOLDER [OPTION...]: runs every test binary in a package.
tests_in() {
    local programs
    mapfile -t programs < <(test_binaries_in "$1")
    all_tests "${programs[@]/#/--test=}" -- "${@:2}"
}

# Also runs the engine tests with all seeds. The ignored engine tests run in `fleets`.
memory_tests() {
    local status=0
    tests_in crates/leasehold-memory || status=$?
    cargo test "${without_tools[@]}" --test engine || status=$?
    return "$status"
}

behind_a_session_pool() {
    LEASEHOLD_POOL_MODE=session all_tests --test conformance_postgres_pooled --
}

# The last three groups of tests are timing-sensitive, so they get the machine to themselves.
processes() {
    local status=0
    tests_in tests/system --skip={application,byte_sweep,data_sync,partition_traffic,recovery,minority_partition}:: \
        --skip=traffic_per_permit || status=$?
    cargo test "${without_tools[@]}" --test many_waiters -- traffic_per_permit --ignored --test-threads=1 || status=$?
    all_tests --test system -- recovery:: || status=$?
    all_tests --test system -- minority_partition:: || status=$?
    return "$status"
}

# Runs partitions with 100 members and prints the measurements.
fleets() {
    cargo test "${without_tools[@]}" --test={engine,system} -- --ignored --nocapture --test-threads=1 \
        partition::rebalancing:: work::partition_traffic::
}

# kubernetes VERSION
kubernetes() {
    # Each running case has its own API server, and eight of them on two cores make cases time out.
    local selected test_threads=4
    selected=$(ci/lib/servers.sh kubernetes "$1")
    export "${selected?}"
    cargo build "${without_tools[@]}" --example controller
    all_tests --test stored_data -- kubernetes::
    tests_in crates/leasehold-kubernetes
}

# Runs the CLI against servers that it must reject.
unsupported_servers() {
    local server selected
    for server in etcd:3.2.21 kine:0.17.6 zookeeper:3.5.10 postgres:11.5; do
        selected=$(ci/lib/servers.sh "${server%:*}" "${server#*:}")
        export "${selected?}"
    done
    all_tests --test cli -- unsupported_servers::
}

# Builds and runs a package outside the workspace, with its own dependency versions and crypto
# provider.
application() {
    local selected target manifest=$PWD/examples/application/Cargo.toml
    selected=$(ci/lib/servers.sh kubernetes 1.34.3)
    target=$(realpath "${CARGO_TARGET_DIR:-target}")/application
    cargo fmt --check --manifest-path "$manifest"
    # Inside the checkout, .cargo/config.toml would select a version of k8s-openapi.
    (cd / && cargo build --examples --manifest-path "$manifest" --target-dir "$target")
    export "${selected?}" LEASEHOLD_APPLICATION=$target/debug/examples/application
    all_tests --test security -- application::
}

# Tests the test tooling (servers, proxy, history checker, chaos harness and benchmark) and runs any
# ignored unit tests.
test_tools() {
    local programs
    mapfile -t programs < <(test_binaries_in crates/leasehold-testkit tests/{fixtures,history} tests/tools/{bench,chaos})
    cargo test "${workspace[@]}" --no-fail-fast --lib --bin leasehold-bench "${programs[@]/#/--test=}" -- --include-ignored
}

# Checks two tables against the results recorded by earlier steps: the guide's list of other
# clients, and ci/conformance.md. The latter is the output of the `--document` command below. A
# "yes" means that a test verifies the behaviour, and a number refers to the reason why none does.
tables() {
    cargo build "${without_tools[@]}" --example quickstart --bin leasehold-conformance-table --bin leasehold-interop-table
    local built=${CARGO_TARGET_DIR:-target}/debug
    "$built/leasehold-interop-table" "$LEASEHOLD_RECORD" crates/leasehold/src/guide/evidence.md
    "$built/leasehold-conformance-table" "$LEASEHOLD_RECORD" memory etcd zookeeper redis postgres sqlite kubernetes
    "$built/leasehold-conformance-table" --document memory etcd zookeeper postgres redis sqlite kubernetes |
        diff - ci/conformance.md
    echo 'the tables agree with the record'
}

# Feeds random bytes to the decoders, then lets libFuzzer search for inputs that reach new code.
fuzzing() {
    local host build=${CARGO_TARGET_DIR:-target}
    host=$(rustc -vV | sed -n 's/^host: //p')
    PROPTEST_CASES=100000 cargo test "${without_tools[@]}" --lib --test properties
    # With --target, cargo does not apply RUSTFLAGS to build scripts and procedural macros.
    RUSTFLAGS="--cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
        -Cllvm-args=-sanitizer-coverage-pc-table -Cllvm-args=-sanitizer-coverage-trace-compares" \
        cargo build --locked --profile release-assertions --package leasehold-fuzz --target "$host"
    mkdir -p target/fuzz/corpus
    "$build/$host/release-assertions/leasehold-fuzz" -max_total_time=600 -artifact_prefix=target/fuzz/ target/fuzz/corpus
}

byte_sweep() {
    cargo test "${without_tools[@]}" --test system -- byte_sweep:: --include-ignored --test-threads=1 --nocapture
}

# member SERVICE [VERSION]: checks that no lock is lost when a single cluster member fails.
member() {
    local selected=
    [ $# -eq 1 ] || selected=$(ci/lib/servers.sh "$@")
    env ${selected:+"$selected"} ci/chaos.sh --service "$1" --scenario member --minutes 5
}

# member_etcd VERSION: first tests a leader with a slow disk, because in a chaos run such a member
# rarely stays leader.
member_etcd() {
    local selected
    selected=$(ci/lib/servers.sh etcd "$1")
    env "$selected" cargo test "${without_tools[@]}" --test etcd_backend -- --ignored slow_disk
    member etcd "$1"
}

# Kills and pauses eight processes at random. A second run adds administrator faults.
chaos_sqlite() {
    ci/chaos.sh --service sqlite --fault pause+kill-worker --minutes 5.7
    ci/chaos.sh --service sqlite --minutes 2
}

# endurance SERVICE
endurance() {
    ci/chaos.sh --service "$1" --scenario load --minutes 4
    ci/chaos.sh --service "$1" --scenario endurance --minutes 20
}

# Makes the conformance suites run every case for every recipe, and some tests run more rounds.
export LEASEHOLD_NIGHTLY=1
export LEASEHOLD_RECORD=$PWD/target/conformance

if [ -z "$list" ]; then
    ci/install.sh >"$logs/install.log" 2>&1 || { cat "$logs/install.log"; exit 1; }
    . ci/lib/installed.sh
    # A full run discards previously recorded results.
    [ ${#chosen[@]} -gt 0 ] || [ ${#crates[@]} -gt 0 ] || rm -rf "$LEASEHOLD_RECORD"
fi

nightly memory 'core memory testkit' memory_tests
nightly etcd 'etcd tls testkit fixtures' tests_in crates/leasehold-etcd --skip={interop::,a_leader_with_a_slow_disk,cancelled_by_a_compaction}
nightly zookeeper 'zookeeper tls testkit fixtures' tests_in crates/leasehold-zookeeper --skip interop::
nightly redis 'redis tls testkit fixtures' tests_in crates/leasehold-redis --skip redis_py::
nightly postgres 'postgres testkit fixtures' tests_in crates/leasehold-postgres
nightly postgres-session 'postgres testkit fixtures' behind_a_session_pool
nightly sqlite 'sqlite testkit fixtures' tests_in crates/leasehold-sqlite
nightly kubernetes 'kubernetes testkit fixtures' kubernetes 1.34.3
nightly kubernetes-oldest 'kubernetes testkit fixtures' kubernetes 1.29.4
nightly clients 'etcd zookeeper redis' all_tests --test={etcd,zookeeper,redis}_backend -- interop:: redis_py::
nightly processes 'leasehold memory etcd zookeeper redis postgres' processes
nightly fleets 'etcd zookeeper' fleets
nightly tables '' tables
nightly cli 'leasehold etcd postgres sqlite kubernetes cli' tests_in crates/leasehold-cli --skip unsupported_servers::
nightly unfit-servers 'etcd zookeeper postgres cli' unsupported_servers
nightly tools 'testkit fixtures history bench chaos' test_tools
nightly examples 'leasehold memory postgres sqlite examples' ci/steps/examples.sh
nightly application 'leasehold tls etcd zookeeper redis postgres kubernetes examples' application
nightly mysql-example 'leasehold testkit examples' ci/steps/mysql-example.sh
nightly monitoring 'examples' ci/steps/monitoring.sh
nightly byte-sweep 'etcd zookeeper redis' byte_sweep
nightly simulation 'core memory history testkit simulation' ci/simulation.sh 200000
nightly fuzzing 'etcd zookeeper redis fuzz' fuzzing
nightly mutants 'core memory etcd zookeeper redis postgres testkit' ci/steps/mutants.sh
nightly costs 'core memory micro' ci/steps/engine-cost.sh
for service in etcd zookeeper redis; do
    nightly "chaos-$service" "$service testkit fixtures history chaos" ci/chaos.sh --service "$service" --each --minutes 0.6
    nightly "endurance-$service" "$service chaos" endurance "$service"
done
nightly chaos-postgres 'postgres testkit fixtures history chaos' ci/chaos.sh --service postgres --each --minutes 0.6
nightly chaos-sqlite 'sqlite testkit fixtures history chaos' chaos_sqlite
nightly chaos-kubernetes 'kubernetes testkit fixtures history chaos' ci/chaos.sh --service kubernetes --minutes 11
for service in etcd zookeeper redis postgres; do
    nightly "upgrade-$service" "$service" ci/steps/upgrade.sh --service "$service" --minutes 10
done
# These steps need newer servers. Debian's etcd 3.4 revokes renewed leases after a leader change.
# Debian's ZooKeeper 3.8.0 can log transactions of a partitioned leader but never serve them
# (compare ZOOKEEPER-4712). The checker then sees entries that never existed.
nightly member-etcd 'etcd chaos' member_etcd 3.6.17
nightly member-zookeeper 'zookeeper chaos' member zookeeper 3.9.6
nightly versions 'etcd zookeeper redis postgres' ci/steps/versions.sh
nightly features 'leasehold etcd zookeeper redis sqlite kubernetes' \
    ci/steps/features.sh '' memory blocking cron signal tracing metrics serde etcd etcd-tls zookeeper zookeeper-sasl zookeeper-tls redis redis-tls \
    postgres postgres-tls sqlite sqlite-bundled kubernetes redis-tls,ring redis-tls,aws-lc-rs
nightly packages 'leasehold memory tls etcd zookeeper redis testkit postgres sqlite kubernetes cli' ci/steps/release.sh --build
nightly platforms 'leasehold memory tls etcd zookeeper redis testkit postgres sqlite' ci/steps/platforms.sh
nightly lower-bounds 'leasehold memory tls etcd zookeeper redis testkit postgres sqlite kubernetes cli' ci/steps/lower-bounds.sh
nightly public-api 'leasehold memory tls etcd zookeeper redis testkit postgres sqlite kubernetes' ci/steps/public-api.sh
nightly dependencies 'dependencies' ci/lib/tool.sh cargo-deny --locked check licenses bans sources
# Fails if the advisory database cannot be fetched.
nightly advisories 'dependencies' ci/lib/tool.sh cargo-deny --locked check advisories
nightly workflows 'ci' ci/lib/tool.sh actionlint

[ -n "$list" ] || finish
