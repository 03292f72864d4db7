#!/usr/bin/env bash
# Installs missing Debian packages. Needs root and the network only if a package is missing, and
# leaves no server running.
#
#     ci/install.sh test    for ci/test.sh and ci/compare.sh
#     ci/install.sh gate    also for ci/verify.sh
#     ci/install.sh         also for ci/nightly.sh
set -euo pipefail

readonly level=${1:-nightly}
case $level in
    test) echo 'This needs a C compiler, protoc, tzdata, etcd, Java and ZooKeeper. Missing packages are installed with apt-get.' ;;
    gate | nightly) ;;
    *)
        echo 'usage: ci/install.sh [test|gate]' >&2
        exit 2
        ;;
esac
[ "$(uname)" = Linux ] || { echo 'starting the servers needs Linux; "cargo test" runs the tests without a server' >&2; exit 1; }
command -v cargo >/dev/null || { echo 'missing: cargo; see https://rustup.rs' >&2; exit 1; }

missing=()

# need PACKAGE TEST...: the package is missing if the test fails.
need() {
    local package=$1
    shift
    "$@" >/dev/null 2>&1 || missing+=("$package")
}

need protobuf-compiler command -v "${PROTOC:-protoc}"
need libprotobuf-dev "${PROTOC:-protoc}" ${PROTOC_INCLUDE:+"-I$PROTOC_INCLUDE"} -o /dev/null google/protobuf/descriptor.proto
need gcc command -v cc
need libc6-dev cc -E -include stdlib.h -x c /dev/null
need tzdata test -e /usr/share/zoneinfo/Europe/Berlin
need etcd-server command -v "${LEASEHOLD_ETCD_BIN:-etcd}"
need default-jre-headless command -v "${LEASEHOLD_JAVA_BIN:-java}"
if [ -z "${LEASEHOLD_ZOOKEEPER_CLASSPATH:-}" ]; then
    need zookeeper test -e /usr/share/java/zookeeper.jar
fi
if [ "$level" != test ]; then
    need shellcheck command -v shellcheck
    need python3 command -v python3
    need redis-server command -v "${LEASEHOLD_REDIS_BIN:-redis-server}"
    if [ -z "${LEASEHOLD_POSTGRES_BIN:-}" ]; then
        need postgresql compgen -G '/usr/lib/postgresql/*/bin/postgres'
    fi
    need openssl command -v openssl
    need pgbouncer command -v "${LEASEHOLD_PGBOUNCER_BIN:-/usr/sbin/pgbouncer}"
    need ca-certificates test -e /etc/ssl/certs/ca-certificates.crt
    need groff-base command -v groff
    need sqlite3 command -v sqlite3
fi
if [ "$level" = nightly ]; then
    need etcd-client command -v etcdctl
    need pgpool2 command -v "${LEASEHOLD_PGPOOL_BIN:-/usr/sbin/pgpool}"
    need nginx command -v "${LEASEHOLD_NGINX_BIN:-/usr/sbin/nginx}"
    need haproxy command -v "${LEASEHOLD_HAPROXY_BIN:-/usr/sbin/haproxy}"
    need golang-go command -v "${LEASEHOLD_GO_BIN:-go}"
    need npm command -v npm
    need curl command -v curl
    need g++ command -v c++
    need libssl-dev test -e /usr/include/openssl/ssl.h
    need pkg-config command -v pkg-config
    need iproute2 command -v ip
    need nftables command -v nft
    need valgrind command -v valgrind
    need strace command -v "${LEASEHOLD_STRACE_BIN:-strace}"
    need util-linux command -v nsenter
    need mount command -v mount
    need patch command -v patch
    need bindfs command -v bindfs
    need python3-venv "${LEASEHOLD_PYTHON_BIN:-python3}" -c "import ensurepip, venv"
    need default-jdk-headless command -v "${LEASEHOLD_JAVAC_BIN:-javac}"
    need prometheus command -v promtool
    need maven command -v mvn
    need libcurator-recipes-java test -e /usr/share/java/curator-recipes.jar
fi

if [ ${#missing[@]} -eq 0 ]; then
    echo "nothing to install"
    exit 0
fi

readonly elsewhere='to use existing programs, set the variables listed in tests/README.md'
if ! command -v apt-get >/dev/null; then
    echo "missing: the Debian packages ${missing[*]}; install their equivalents for this system" >&2
    echo "$elsewhere" >&2
    exit 1
fi

as_root=()
if [ "$(id -u)" -ne 0 ]; then
    if ! command -v sudo >/dev/null; then
        echo "missing: ${missing[*]}; run as root: apt-get install ${missing[*]}" >&2
        echo "$elsewhere" >&2
        exit 1
    fi
    as_root=(sudo)
fi

echo "installing ${missing[*]}${as_root:+, with sudo}"

# This policy stops Debian from starting servers during installation. Keep an existing policy.
policy=/usr/sbin/policy-rc.d
ours=
cleanup() {
    if [ -n "$ours" ]; then
        "${as_root[@]}" rm -f "$policy"
    fi
}
trap cleanup EXIT
if ! [ -e "$policy" ]; then
    ours=yes
    printf '#!/bin/sh\nexit 101\n' | "${as_root[@]}" install -m 755 /dev/stdin "$policy"
fi

# Stop PostgreSQL's package from creating a cluster. The tests create their own.
clusters=/etc/postgresql-common/createcluster.conf
if [[ " ${missing[*]} " == *" postgresql "* ]] && ! [ -e "$clusters" ]; then
    "${as_root[@]}" install -d "${clusters%/*}"
    echo 'create_main_cluster = false' | "${as_root[@]}" install -m 644 /dev/stdin "$clusters"
fi

"${as_root[@]}" apt-get update -qq
"${as_root[@]}" env DEBIAN_FRONTEND=noninteractive \
    apt-get install -qq --no-install-recommends "${missing[@]}" >/dev/null

# The policy covers only the installation, so also disable the servers for the next boot.
for service in etcd-server:etcd redis-server:redis-server postgresql:postgresql pgbouncer:pgbouncer \
    prometheus:prometheus nginx:nginx haproxy:haproxy; do
    if [[ " ${missing[*]} " == *" ${service%:*} "* ]] && command -v systemctl >/dev/null; then
        "${as_root[@]}" systemctl --quiet disable "${service#*:}.service" ||
            echo "note: ${service#*:}.service may start at the next boot" >&2
    fi
done
echo "installed ${missing[*]}"
