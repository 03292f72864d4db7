#!/usr/bin/env bash
# Runs the commands from the guide's walkthrough. The test kills the first leader, pauses the second
# for longer than its TTL and sends SIGTERM to the third. It checks that the waiting process takes
# over each time, and that the database records every run of the job once and in order.
#
#     cargo build --all-features --example fenced_job --package leasehold-examples
#     tests/examples/walkthrough.sh target/debug/examples/fenced_job
set -euo pipefail

job=$(realpath "${1:?usage: tests/examples/walkthrough.sh FENCED_JOB}")
guide=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../../crates/leasehold/src/guide")
for program in openssl sqlite3 curl "${LEASEHOLD_ETCD_BIN:-etcd}"; do
    command -v "$program" >/dev/null || { echo "there is no $program (Debian packages openssl, sqlite3, curl, etcd-server)" >&2; exit 1; }
done

# The timeout for each step, in seconds.
readonly step_timeout=30
dir=$(mktemp -d)
cd "$dir"
children=()
cleanup() {
    local child
    for child in "${children[@]}"; do
        kill -KILL "$child" 2>/dev/null || true
        wait "$child" 2>/dev/null || true
    done
    rm -rf "$dir"
}
trap cleanup EXIT

fail() {
    echo "fenced_job: $*" >&2
    tail -n 20 ./*.log >&2
    exit 1
}

# wait_until CONDITION...: waits for the condition, or fails on timeout.
wait_until() {
    local deadline=$((SECONDS + step_timeout))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || fail "timed out waiting for: $*"
        sleep 0.05
    done
}

# Find unused ports to replace the ones in the walkthrough.
read -r client peer first second < <(python3 -c '
import socket
sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(4)]
print(*(s.getsockname()[1] for s in sockets))')

# commands HEADING N: prints the Nth shell block under HEADING, edited to use a shorter TTL.
commands() {
    local found
    found=$(awk -v heading="$1" -v wanted="$2" '
        !block && /^#/ { below = ($0 == heading) }
        block && /^```/ { block = 0 }
        block && below && seen == wanted
        !block && /^```sh/ { block = 1; if (below) seen++ }' "$guide/walkthrough.md") # this rule is last so the opening fence is skipped
    [ -n "$found" ] || fail "the page has no such commands: $1, $2"
    sed -e "s/12379/$client/g" -e "s/12380/$peer/g" -e "s/19001/$first/g" -e "s/19002/$second/g" -e 's/ttl=5s/ttl=2s/' \
        -e "s|target/debug/job|exec $job|" -e "s|^etcd |exec ${LEASEHOLD_ETCD_BIN:-etcd} |" <<<"$found"
}

# start NAME COMMANDS: runs the commands in the background and sets $!.
start() {
    : >>"$1.log"
    bash -euc "$2" </dev/null >>"$1.log" 2>&1 &
    children+=("$!")
}

says() { grep -q "$2" "$1.log"; }
runs() { sqlite3 -cmd '.timeout 5000' job.db "$@"; }
count() { runs 'SELECT count(*) FROM runs'; }
ran_since() { [ "$(count)" -gt "$1" ]; }
leads() { grep -qx "$2: leads, with token .*" "$1.log"; }
led_times() { [ "$(grep -c leads "$1.log")" -ge "$2" ]; }
metric() { curl -sf "localhost:$1/metrics" | grep -q "$2"; }

eval "$(commands '## Certificates' 1)" >certificates.log 2>&1
start etcd "$(commands '### etcd' 1)"
eval "$(commands '### etcd' 2)"
eval "$(commands '## A database with a fence' 1)"
wait_until grep -q 'ready to serve client requests' etcd.log

one="$(commands '## Running two processes' 1 | sed '/^cargo build$/d')"
two="$(commands '## Running two processes' 2)"
echo 'a client without a certificate is refused'
LEASEHOLD_URL=${LEASEHOLD_URL%%&tls_cert*} bash -c "$one" >refused.log 2>&1 && fail 'the job connected without a certificate'
says refused 'asks for a client certificate' || fail 'the job was refused for another reason'

start one "$one"
wait_until says one 'leads'
a=$!
start two "$two"
b=$!
wait_until says two connected
wait_until ran_since 0
wait_until metric "$first" 'leasehold_holds{backend="etcd",kind="elections"} 1'
echo 'killing the first leader'
# Hide the shell's "Killed" message.
{ kill -KILL "$a"; wait "$a" || true; } 2>/dev/null
wait_until leads two "$b"
wait_until ran_since "$(count)"
echo 'pausing the second leader'
start one "$one"
c=$!
wait_until says one "$c: connected"
kill -STOP "$b"
wait_until leads one "$c"
wait_until ran_since "$(count)"
kill -CONT "$b"
wait_until says two 'alert: the session on etcd was lost'
echo 'terminating the third leader'
kill -TERM "$c"
wait "$c" || fail 'the job failed after SIGTERM'
wait_until led_times two 2
wait_until ran_since "$(count)"
kill -TERM "$b"
wait "$b" || fail 'the job failed after SIGTERM'

wrong=$(runs "
    SELECT 'wrong interval between', before, due FROM (SELECT due, lag(due) OVER (ORDER BY due) AS before FROM runs) WHERE due <> before + 2;
    SELECT 'a token fell at', due FROM (SELECT due, token, lag(token) OVER (ORDER BY due) AS before FROM runs) WHERE token < before;")
[ -z "$wrong" ] || fail "$wrong"
[ "$(runs 'SELECT count(DISTINCT token) FROM runs')" -eq 4 ] || fail "$(runs 'SELECT * FROM runs')"
echo "$(count) runs of three processes in four leaderships: none missing, none twice, the tokens rising"
