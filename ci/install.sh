#!/usr/bin/env bash
# Installs missing Debian packages: `ci/install.sh gate` for ci/verify.sh, `ci/install.sh` also for
# ci/nightly.sh. Uses the network only if a package is missing, and leaves no server running.
set -euo pipefail

missing=()

# need PACKAGE TEST...: the package is missing if the test fails.
need() {
    local package=$1
    shift
    "$@" >/dev/null || missing+=("$package")
}

need protobuf-compiler command -v protoc
need libprotobuf-dev test -e /usr/include/google/protobuf/descriptor.proto
need gcc command -v cc
need libc6-dev test -e /usr/include/stdlib.h
need shellcheck command -v shellcheck
need python3 command -v python3
need etcd-server command -v "${LEASEHOLD_ETCD_BIN:-etcd}"
need redis-server command -v "${LEASEHOLD_REDIS_BIN:-redis-server}"
need default-jre-headless command -v "${LEASEHOLD_JAVA_BIN:-java}"
if [ -z "${LEASEHOLD_ZOOKEEPER_CLASSPATH:-}" ]; then
    need zookeeper test -e /usr/share/java/zookeeper.jar
fi
if [ -z "${LEASEHOLD_POSTGRES_BIN:-}" ]; then
    need postgresql compgen -G '/usr/lib/postgresql/*/bin/postgres'
fi
if [ "${1:-}" != gate ]; then
    need etcd-client command -v etcdctl
    need golang-go command -v "${LEASEHOLD_GO_BIN:-go}"
    need npm command -v npm
    need curl command -v curl
    need g++ command -v c++
    need openssl command -v openssl
    need pgbouncer command -v "${LEASEHOLD_PGBOUNCER_BIN:-/usr/sbin/pgbouncer}"
    need libssl-dev test -e /usr/include/openssl/ssl.h
    need pkg-config command -v pkg-config
    need ca-certificates test -e /etc/ssl/certs/ca-certificates.crt
    need iproute2 command -v ip
    need nftables command -v nft
    need valgrind command -v valgrind
    need strace command -v "${LEASEHOLD_STRACE_BIN:-strace}"
    need util-linux command -v nsenter
    need mount command -v mount
    need patch command -v patch
    need groff-base command -v groff
    need sqlite3 command -v sqlite3
    need bindfs command -v bindfs
    need openssl command -v openssl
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

if ! command -v apt-get >/dev/null; then
    echo "missing: the Debian packages ${missing[*]}; install their equivalents for this system" >&2
    exit 1
fi

as_root=()
if [ "$(id -u)" -ne 0 ]; then
    if ! command -v sudo >/dev/null; then
        echo "missing: ${missing[*]}; run as root: apt-get install ${missing[*]}" >&2
        exit 1
    fi
    as_root=(sudo)
fi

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

echo "installing ${missing[*]}"
"${as_root[@]}" apt-get update -q
"${as_root[@]}" env DEBIAN_FRONTEND=noninteractive \
    apt-get install -q -y --no-install-recommends "${missing[@]}"

# The policy covers only the installation, so also disable the servers for the next boot.
for service in etcd-server:etcd redis-server:redis-server postgresql:postgresql pgbouncer:pgbouncer \
    prometheus:prometheus; do
    if [[ " ${missing[*]} " == *" ${service%:*} "* ]] && command -v systemctl >/dev/null; then
        "${as_root[@]}" systemctl --quiet disable "${service#*:}.service" ||
            echo "note: ${service#*:}.service may start at the next boot" >&2
    fi
done
echo "installed ${missing[*]}"
