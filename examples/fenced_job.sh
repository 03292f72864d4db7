#!/usr/bin/env bash
# The guide's page `starting`, as a reader carries it out: its certificates, its etcd, its database, and its job in two processes. One is killed, one
# stopped for longer than its TTL, one asked to end. It fails unless the other goes on each time, and the database has each run once and in order:
#
#     cargo build --all-features --example fenced_job --package leasehold-examples
#     examples/fenced_job.sh target/debug/examples/fenced_job
set -euo pipefail

job=$(realpath "${1:?usage: examples/fenced_job.sh FENCED_JOB}")
guide=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../crates/leasehold/src/guide")
for program in openssl sqlite3 curl "${LEASEHOLD_ETCD_BIN:-etcd}"; do
    command -v "$program" >/dev/null || { echo "there is no $program (Debian packages openssl, sqlite3, curl, etcd-server)" >&2; exit 1; }
done

# What any step may take, in seconds.
readonly patience=30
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

# until_so CONDITION...: fails if it never is.
until_so() {
    local deadline=$((SECONDS + patience))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || fail "it never came to this: $*"
        sleep 0.05
    done
}

# Ports that nobody has, and a TTL that is not waited for long.
read -r client peer first second < <(python3 -c '
import socket
sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(4)]
print(*(s.getsockname()[1] for s in sockets))')

# commands HEADING N: the Nth block of commands below a heading of the page.
commands() {
    local found
    found=$(cat "$guide"/starting{,_running}.md | awk -v heading="$1" -v wanted="$2" '
        !block && /^#/ { below = ($0 == heading) }
        block && /^```/ { block = 0 }
        block && below && seen == wanted
        !block && /^```sh/ { block = 1; if (below) seen++ }') # the line of the fence itself is none of them
    [ -n "$found" ] || fail "the page has no such commands: $1, $2"
    sed -e "s/12379/$client/g" -e "s/12380/$peer/g" -e "s/19001/$first/g" -e "s/19002/$second/g" -e 's/ttl=5s/ttl=2s/' \
        -e "s|target/debug/job|exec $job|" -e "s|^etcd |exec ${LEASEHOLD_ETCD_BIN:-etcd} |" <<<"$found"
}

# start NAME COMMANDS: in the background; its process id is in $!.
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

eval "$(commands '# Certificates' 1)" >certificates.log 2>&1
start etcd "$(commands '## etcd' 1)"
eval "$(commands '## etcd' 2)"
eval "$(commands '# A database with a fence' 1)"
until_so grep -q 'ready to serve client requests' etcd.log

one="$(commands '# Two of them' 1 | sed '/^cargo build$/d')"
two="$(commands '# Two of them' 2)"
echo 'who has no certificate is refused'
LEASEHOLD_URL=${LEASEHOLD_URL%%&tls_cert*} bash -c "$one" >refused.log 2>&1 && fail 'it was let in without a certificate'
says refused 'asks for a client certificate' || fail 'it was refused for another reason'

start one "$one"
until_so says one 'leads'
a=$!
start two "$two"
b=$!
until_so says two connected
until_so ran_since 0
until_so metric "$first" 'leasehold_holds{backend="etcd",kind="elections"} 1'
echo 'one leads, and is killed'
# The shell has a word on this itself.
{ kill -KILL "$a"; wait "$a" || true; } 2>/dev/null
until_so leads two "$b"
until_so ran_since "$(count)"
echo 'the other leads, and is stopped'
start one "$one"
c=$!
until_so says one "$c: connected"
kill -STOP "$b"
until_so leads one "$c"
until_so ran_since "$(count)"
kill -CONT "$b"
until_so says two 'alert: the session on etcd is lost'
echo 'its successor leads, and is asked to end'
kill -TERM "$c"
wait "$c" || fail 'it did not end well'
until_so led_times two 2
until_so ran_since "$(count)"
kill -TERM "$b"
wait "$b" || fail 'it did not end well'

wrong=$(runs "
    SELECT 'nothing was due between', before, due FROM (SELECT due, lag(due) OVER (ORDER BY due) AS before FROM runs) WHERE due <> before + 2;
    SELECT 'a token fell at', due FROM (SELECT due, token, lag(token) OVER (ORDER BY due) AS before FROM runs) WHERE token < before;")
[ -z "$wrong" ] || fail "$wrong"
[ "$(runs 'SELECT count(DISTINCT token) FROM runs')" -eq 4 ] || fail "$(runs 'SELECT * FROM runs')"
echo "$(count) runs of three processes in four leaderships: none missing, none twice, the tokens rising"
