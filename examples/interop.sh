#!/usr/bin/env bash
# `leasehold run` and `etcdctl lock` share an etcd lock, and `leasehold who` shows the queue. Then
# the same command runs on Redis, and `leasehold doctor` lists the weaker guarantees. The script
# checks its results.
#
#     cargo build --package leasehold-cli
#     ci/with-servers.sh examples/interop.sh target/debug/leasehold
set -euo pipefail

leasehold=${1:?usage: examples/interop.sh LEASEHOLD, with LEASEHOLD_ETCD_URL and LEASEHOLD_REDIS_URL in the environment}
etcd=${LEASEHOLD_ETCD_URL:?a URL of etcd, as ci/with-servers.sh gives it}
redis=${LEASEHOLD_REDIS_URL:?a URL of Redis, as ci/with-servers.sh gives it}
command -v etcdctl >/dev/null || { echo "there is no etcdctl (Debian package etcd-client)" >&2; exit 1; }

# The timeout of each step, in seconds.
readonly step_timeout=30
path=/interop/$$
dir=$(mktemp -d)
groups=()

# Give each job its own process group, so that the cleanup also kills its children.
set -m
cleanup() {
    local group
    for group in "${groups[@]}"; do
        kill -KILL -- "-$group" 2>/dev/null || true
    done
    rm -rf "$dir"
}
trap cleanup EXIT

fail() {
    echo "interop: $*" >&2
    exit 1
}

# in_background COMMAND [ARGUMENT...]: starts the command and sets $!.
in_background() {
    timeout "$step_timeout" "$@" </dev/null &
    groups+=("$!")
}

# wait_until CONDITION...: waits for the condition, or fails on timeout.
wait_until() {
    local deadline=$((SECONDS + step_timeout))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || fail "timed out waiting for: $*"
        sleep 0.05
    done
}

ours() { timeout "$step_timeout" "$leasehold" --url "$etcd" "$@"; }
place=(--path "$path" --layout etcd-v3)
# etcdctl needs the endpoint without the scheme.
theirs=(etcdctl --endpoints "${etcd#etcd://}")
export ETCDCTL_API=3

# queue COUNT HOLDERS: succeeds if the queue has COUNT entries and HOLDERS holders.
queue() {
    local told
    told=$(ours who "${place[@]}" --json | tr '{' '\n')
    [ "$(grep -c '"place":' <<<"$told")" -eq "$1" ] && [ "$(grep -c '"holds":true' <<<"$told")" -eq "$2" ]
}

# The critical section. It logs the holder, and fails if another holder is inside.
cat >"$dir/turn" <<'TURN'
mkdir "$1/inside" || exit 9
echo "$2" >>"$1/log"
[ "$3" = - ] || until [ -e "$1/$3" ]; do sleep 0.05; done
sleep 0.1
rmdir "$1/inside"
TURN
turn() { printf '%s\n' sh "$dir/turn" "$dir" "$@"; }

echo "-- leasehold holds the lock $path of etcd, and etcdctl waits behind it"
mapfile -t held < <(turn leasehold go-1)
in_background "$leasehold" --url "$etcd" run "${place[@]}" -- "${held[@]}"
wait_until queue 1 1
mapfile -t held < <(turn etcdctl go-2)
in_background "${theirs[@]}" lock "$path" -- "${held[@]}"
wait_until queue 2 1
ours who "${place[@]}"

echo "-- etcdctl holds it, and leasehold waits"
touch "$dir/go-1"
wait_until grep -q etcdctl "$dir/log"
mapfile -t held < <(turn leasehold -)
in_background "$leasehold" --url "$etcd" run "${place[@]}" -- "${held[@]}"
wait_until queue 2 1
ours who "${place[@]}"
status=0
ours run "${place[@]}" --no-wait -- true 2>"$dir/told" || status=$?
[ "$status" -eq 75 ] || fail "a third client with --no-wait exits with $status, not 75"
echo "a third client with --no-wait exits with 75: $(cat "$dir/told")"

echo "-- both go on, three more turns each"
touch "$dir/go-2"
for _ in 1 2 3; do
    mapfile -t held < <(turn leasehold -)
    in_background "$leasehold" --url "$etcd" run "${place[@]}" -- "${held[@]}"
    mapfile -t held < <(turn etcdctl -)
    in_background "${theirs[@]}" lock "$path" -- "${held[@]}"
done
for group in "${groups[@]}"; do
    # A turn fails if it overlaps another turn.
    wait "$group" || fail "a turn ended with $?"
done
status=0
ours who "${place[@]}" >/dev/null || status=$?
[ "$status" -eq 1 ] || fail "leasehold who ends with $status, not 1: the lock is not free"
for who in leasehold etcdctl; do
    count=$(grep -c "^$who\$" "$dir/log" || true)
    echo "$who held the lock $count times, without overlap"
done
[ "$(head -3 "$dir/log" | tr '\n' ' ')" = 'leasehold etcdctl leasehold ' ] || fail "the turns were not in the order of the queue"
[ "$(wc -l <"$dir/log")" -eq 9 ] || fail "there were $(wc -l <"$dir/log") turns, not 9"

echo "-- the same command over Redis: another URL, and a name in the place of the path"
for url in "$etcd" "$redis"; do
    # shellcheck disable=SC2016 # the inner shell expands the variables
    timeout "$step_timeout" "$leasehold" --url "$url" run interop -- \
        sh -c 'echo "${1%%:*}: under the token $LEASEHOLD_TOKEN"' sh "$url"
done

# weaknesses URL: prints the missing guarantees that `doctor` reports.
weaknesses() {
    timeout "$step_timeout" "$leasehold" --url "$1" doctor --json |
        sed -n '/"check":"promises"/s/.*"what":"\([^"]*\)".*/\1/p'
}
weaknesses "$etcd" >"$dir/etcd"
weaknesses "$redis" >"$dir/redis"
[ ! -s "$dir/etcd" ] || fail "doctor reports missing guarantees for etcd: $(cat "$dir/etcd")"
[ -s "$dir/redis" ] || fail "doctor reports no missing guarantees for Redis"
echo "limits of Redis compared with etcd:"
sed 's/^/  /' "$dir/redis"
